"""The newest changes of this node: what is kept of them, and what goes. See history.pxd.

It knows no commands, and nobody who reads it.
"""
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset

from dengine._core.base.interfaces cimport MAX_COMMAND, unlikely


cdef class Follower:
    cdef uint64_t needs(self) noexcept:
        return 0

    cdef int lose(self, uint64_t revision, bytes key) except -1:
        raise NotImplementedError


@cython.final
cdef class History:
    def __cinit__(self):
        self.first = self.next = 1                  # a Spot that is zero is in a piece that went

    def __dealloc__(self):
        self.begin_anew(0)

    cdef int open(self, size_t limit, uint64_t revision) except -1:
        self.limit = limit
        self.extra_limit = min(4 * limit, <size_t>(4 * MAX_COMMAND))
        self.begin_anew(revision)
        return 0

    cdef void begin_anew(self, uint64_t revision) noexcept:
        self.drop_all(revision)
        self.gap = revision

    cdef void drop_all(self, uint64_t revision) noexcept:
        while self.first < self.next:
            free(self.piece[self.first % PIECES])
            self.first += 1
        self.bytes = self.extra = 0
        self.at = self.end = NULL
        self.base = self.last = revision

    cdef void add(self, uint64_t revision, const Item *before, const char *key, uint32_t key_size,
                  const char *value, int32_t value_size, uint64_t lease) noexcept:
        cdef size_t known = key_size + (before.value_size if before != NULL else 0)
        cdef size_t new = value_size if value_size > 0 else 0
        cdef size_t n = (sizeof(Edit) + known + new + 7) & ~<size_t>7
        cdef Edit *e
        if unlikely(n > <size_t>(self.end - self.at)) and not self.make_room(revision, n):
            self.report_key(revision, key, key_size)
            return
        e = <Edit *>self.at
        self.at += n
        self.last = e.revision = revision
        e.size = <uint32_t>n
        e.key_size = key_size
        e.value_size = value_size
        e.lease = lease
        if before != NULL:
            e.before_size = before.value_size
            # in one piece: its revisions, version and lease, the key, the value
            memcpy(&e.create_revision, &before.create_revision,
                   e.data - <char *>&e.create_revision + known)
        else:
            e.before_size = NONE
            memset(&e.create_revision, 0, e.data - <char *>&e.create_revision)
            memcpy(e.data, key, key_size)
        memcpy(e.data + known, value, new)

    cdef bint make_room(self, uint64_t revision, size_t n) noexcept:
        """A new piece for so many bytes. False: nothing of this revision is kept."""
        cdef size_t size = max(max(self.limit // PARTS, <size_t>PIECE_LEAST), sizeof(Piece) + n)
        cdef size_t extra = 0
        cdef Piece *newest
        cdef Piece *oldest
        cdef Piece *unused = NULL
        cdef uint64_t number
        if revision <= self.base:                   # what came before in it did not fit
            return False
        if revision != self.taking:
            self.taking, self.taken = revision, 0
        if self.taken + n > LARGE:
            extra = size = max(size, <size_t>LARGE)
        self.taken += size
        if self.first < self.next:
            newest = self.piece[(self.next - 1) % PIECES]
            newest.used = self.at - newest.data
            newest.last = self.last
        while self.first < self.next and not self.fits(size, extra):
            oldest = self.piece[self.first % PIECES]
            if oldest.last == revision:             # its own first changes would go
                break
            self.report(oldest)
            self.first += 1
            self.bytes -= oldest.size
            self.extra -= oldest.extra
            self.base = oldest.last
            if oldest.size == size and unused == NULL:
                unused = oldest
            else:
                free(oldest)
        if not self.fits(size, extra):
            free(unused)
            unused = NULL
        elif unused == NULL:
            unused = <Piece *>malloc(size)
        if unused == NULL:
            for number in range(self.first, self.next):
                self.report(self.piece[number % PIECES])
            self.drop_all(revision)
            return False
        unused.size = size
        unused.extra = extra
        self.extra += extra
        self.piece[self.next % PIECES] = unused
        self.next += 1
        self.bytes += size
        self.at = unused.data
        self.end = <char *>unused + size
        return True

    cdef void report(self, const Piece *piece) noexcept:
        """Tells the follower of the changes in a piece that is about to be dropped."""
        cdef const Edit *e
        cdef size_t offset = 0
        if self.follower == NULL or piece.last <= (<Follower>self.follower).needs():
            return
        while offset < piece.used:
            e = <const Edit *>(piece.data + offset)
            self.report_key(e.revision, e.data, e.key_size)
            offset += e.size

    cdef void report_key(self, uint64_t revision, const char *key, uint32_t key_size) noexcept:
        if self.follower != NULL:
            try:
                (<Follower>self.follower).lose(revision, key[:key_size])
            except MemoryError:
                self.gap = revision

    cdef bint fits(self, size_t size, size_t extra) noexcept:
        return self.bytes + size <= self.limit + min(self.extra + extra, self.extra_limit)

    # ------------------------------------------------------------------------------------ reading
    cdef bint has(self, const Spot *at) noexcept:
        return at.piece >= self.first

    cdef const Edit *read(self, Spot *at) noexcept:
        cdef const Piece *piece
        while at.piece < self.next:
            piece = self.piece[at.piece % PIECES]
            if at.piece + 1 == self.next:
                return <const Edit *>(piece.data + at.offset) if (
                    piece.data + at.offset < self.at) else NULL
            if at.offset < piece.used:
                return <const Edit *>(piece.data + at.offset)
            at.piece += 1
            at.offset = 0
        return NULL

    cdef void seek(self, uint64_t revision, Spot *to) noexcept:
        cdef const Edit *e
        to.piece = self.first
        to.offset = 0
        while to.piece + 1 < self.next and self.piece[to.piece % PIECES].last <= revision:
            to.piece += 1
        while True:
            e = self.read(to)
            if e == NULL or e.revision > revision:
                return
            to.offset += e.size

    cdef void seek_end(self, Spot *to) noexcept:
        to.piece = self.next
        to.offset = 0
        if self.first < self.next:
            to.piece -= 1
            to.offset = self.at - self.piece[to.piece % PIECES].data


# ---------------------------------------------------------------------------------------- as rows
cdef tuple row_before(const Edit *e):
    if e.before_size < 0:
        return None
    return (PyBytes_FromStringAndSize(e.data, e.key_size),
            PyBytes_FromStringAndSize(value_before(e), e.before_size),
            e.mod_revision, e.create_revision, e.version, e.before_lease)


cdef tuple row_after(const Edit *e):
    if e.value_size < 0:
        return None
    return (PyBytes_FromStringAndSize(e.data, e.key_size),
            PyBytes_FromStringAndSize(value_after(e), e.value_size), e.revision,
            e.revision if e.before_size < 0 else e.create_revision,
            1 if e.before_size < 0 else e.version + 1, e.lease)
