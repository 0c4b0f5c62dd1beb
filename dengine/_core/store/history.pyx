"""Stores and evicts this node's recent changes. See history.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset

from dengine._core.base.interfaces cimport MAX_COMMAND, unlikely


cdef class EvictionListener:
    cdef uint64_t seen_revision(self) noexcept:
        return 0

    cdef int on_evict(self, uint64_t revision, bytes key, const Edit *e) except -1:
        raise NotImplementedError


cdef class Observer:
    cdef void on_change(self, uint64_t revision, const Item *before, const char *key,
                        uint32_t key_size, const char *value, int32_t value_size) noexcept:
        """Take one change. `before` is NULL for a new key, and a delete has a negative size."""


@cython.final
cdef class History:
    def __cinit__(self):
        # Chunks are numbered from 1, so that a zeroed Position counts as evicted.
        self.first = self.next = 1

    def __dealloc__(self):
        self.reset(0)

    cdef int open(self, size_t limit, uint64_t revision) except -1:
        self.limit = limit
        self.extra_limit = min(4 * limit, <size_t>(4 * MAX_COMMAND))
        self.reset(revision)
        return 0

    cdef void reset(self, uint64_t revision) noexcept:
        self.drop_all(revision)
        self.gap = revision

    cdef void drop_all(self, uint64_t revision) noexcept:
        while self.first < self.next:
            free(self.chunk[self.first % MAX_CHUNKS])
            self.first += 1
        self.bytes = self.extra = 0
        self.at = self.end = NULL
        self.base = self.last = revision

    def trim(self, uint64_t revision, size_t keep_bytes):
        """Evict the chunks that end at or before `revision`, while `keep_bytes` remain."""
        cdef Chunk *oldest
        while self.first + 1 < self.next:
            oldest = self.chunk[self.first % MAX_CHUNKS]
            if (oldest.last > revision
                    or self.bytes - <size_t>(self.end - self.at) - oldest.size < keep_bytes):
                break
            evict(self, oldest)
            free(oldest)

    cdef void add(self, uint64_t revision, const Item *before, const char *key, uint32_t key_size,
                  const char *value, int32_t value_size, uint64_t lease) noexcept:
        cdef size_t old_bytes = key_size + (before.value_size if before != NULL else 0)
        cdef size_t new = value_size if value_size > 0 else 0
        cdef size_t n = (sizeof(Edit) + old_bytes + new + 7) & ~<size_t>7
        cdef Edit *e
        if unlikely(n > <size_t>(self.end - self.at)):
            if self.observer != NULL:
                (<Observer>self.observer).on_change(revision, before, key, key_size, value,
                                                    value_size)
                return
            if not self.add_chunk(revision, n):
                self.report_key(revision, key, key_size, NULL)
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
            # One copy covers the revisions, version, lease, key and value.
            memcpy(&e.create_revision, &before.create_revision,
                   e.data - <char *>&e.create_revision + old_bytes)
        else:
            e.before_size = NONE
            memset(&e.create_revision, 0, e.data - <char *>&e.create_revision)
            memcpy(e.data, key, key_size)
        memcpy(e.data + old_bytes, value, new)

    cdef bint add_chunk(self, uint64_t revision, size_t n) noexcept:
        """Add a chunk with space for `n` bytes. Return False if this revision cannot be kept."""
        cdef size_t limit = min(self.limit, self.ceiling or self.limit)
        cdef size_t size = max(max(limit // CHUNKS_PER_LIMIT, <size_t>MIN_CHUNK_BYTES),
                               sizeof(Chunk) + n)
        cdef size_t extra = 0
        cdef Chunk *newest
        cdef Chunk *oldest
        cdef Chunk *unused = NULL
        cdef uint64_t number
        if revision <= self.base:                   # an earlier change of this revision did not fit
            return False
        if revision != self.current_revision:
            self.current_revision = revision
            self.current_bytes = 0
        if self.current_bytes + n > LARGE:
            extra = size = max(size, <size_t>LARGE)
        self.current_bytes += size
        if self.first < self.next:
            newest = self.chunk[(self.next - 1) % MAX_CHUNKS]
            newest.used = self.at - newest.data
            newest.last = self.last
        while self.first < self.next and not self.fits(size, extra):
            oldest = self.chunk[self.first % MAX_CHUNKS]
            if oldest.last == revision:             # never evict part of the current revision
                break
            evict(self, oldest)
            if oldest.size == size and unused == NULL:
                unused = oldest
            else:
                free(oldest)
        if not self.fits(size, extra):
            free(unused)
            unused = NULL
        elif unused == NULL:
            unused = <Chunk *>malloc(size)
        if unused == NULL:
            for number in range(self.first, self.next):
                self.report(self.chunk[number % MAX_CHUNKS])
            self.drop_all(revision)
            return False
        unused.size = size
        unused.extra = extra
        self.extra += extra
        self.chunk[self.next % MAX_CHUNKS] = unused
        self.next += 1
        self.bytes += size
        self.at = unused.data
        self.end = <char *>unused + size
        return True

    cdef void report(self, const Chunk *chunk) noexcept:
        """Notify the listener of the changes in a chunk that is about to be evicted."""
        cdef const Edit *e
        cdef size_t offset = 0
        if self.listener == NULL or chunk.last <= (<EvictionListener>self.listener).seen_revision():
            return
        while offset < chunk.used:
            e = <const Edit *>(chunk.data + offset)
            self.report_key(e.revision, e.data, e.key_size, e)
            offset += e.size

    cdef void report_key(self, uint64_t revision, const char *key, uint32_t key_size,
                         const Edit *e) noexcept:
        if self.listener != NULL:
            try:
                (<EvictionListener>self.listener).on_evict(revision, key[:key_size], e)
            except MemoryError:
                self.gap = revision

    cdef bint fits(self, size_t size, size_t extra) noexcept:
        if 0 < self.ceiling < self.bytes + size or self.next - self.first == MAX_CHUNKS:
            return False
        return self.bytes + size <= self.limit + min(self.extra + extra, self.extra_limit)

    # ------------------------------------------------------------------------------------ reading
    cdef bint has(self, const Position *at) noexcept:
        return at.chunk >= self.first

    cdef const Edit *read(self, Position *at) noexcept:
        cdef const Chunk *chunk
        while at.chunk < self.next:
            chunk = self.chunk[at.chunk % MAX_CHUNKS]
            if at.chunk + 1 == self.next:
                return <const Edit *>(chunk.data + at.offset) if (
                    chunk.data + at.offset < self.at) else NULL
            if at.offset < chunk.used:
                return <const Edit *>(chunk.data + at.offset)
            at.chunk += 1
            at.offset = 0
        return NULL

    cdef void seek(self, uint64_t revision, Position *to) noexcept:
        cdef const Edit *e
        if revision >= self.last:
            self.seek_end(to)
            return
        to.chunk = self.first
        to.offset = 0
        while to.chunk + 1 < self.next and self.chunk[to.chunk % MAX_CHUNKS].last <= revision:
            to.chunk += 1
        while True:
            e = self.read(to)
            if e == NULL or e.revision > revision:
                return
            to.offset += e.size

    cdef void seek_end(self, Position *to) noexcept:
        to.chunk = self.next
        to.offset = 0
        if self.first < self.next:
            to.chunk -= 1
            to.offset = self.at - self.chunk[to.chunk % MAX_CHUNKS].data


cdef void evict(History self, const Chunk *oldest) noexcept:
    """Remove the oldest chunk from the history. The caller frees or reuses it."""
    self.report(oldest)
    self.first += 1
    self.bytes -= oldest.size
    self.extra -= oldest.extra
    self.base = oldest.last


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
