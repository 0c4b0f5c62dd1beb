"""Recovery of the log: what is accepted is what the disk returns after a sync.

It decides which records live, which are a torn tail, and what is corruption by headers,
anchors and marks. It runs once, before the first message. It knows no consensus, and no log: that
opens from what is found here.
"""
import re
from os import fsdecode, fsencode

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset

from dengine._core.base.interfaces cimport MAX_RECORD, PAGE, Io, iovec
from dengine._core.base.fault cimport FAILPOINT, FORMAT
from dengine._core.base.fields cimport padded
from dengine._core.base.memory cimport grown
from dengine._core.disk.jobs cimport SEGMENT_DATA, lied, mark_decode, write_all
from dengine._core.disk.record cimport (ENTRY_CONFIG, RECORD_END, RECORD_KIND, RECORD_OK, Record,
                                        record_check)
from dengine._core.disk.segments cimport (SEGMENT_FORMAT, UNIT, SegmentHeader, chain_start,
                                          header_decode, header_encode, offset_of, segment_note)
from dengine._core.disk.preallocation cimport Segment, Supply, segment_free, segment_new

from dengine._core.disk.preallocation import segment_name
from dengine.errors import FormatError

cdef extern from "<fcntl.h>" nogil:
    int O_RDWR, O_CLOEXEC, O_NOFOLLOW

cdef enum:
    WINDOW = 4 << 20            # bytes read at once, or one record that is larger

EPOCH_MAX = 1 << 48             # a segment each millisecond for 8,000 years
FAULTS = {2: "is cut short", 3: "has an impossible length", 4: "does not match its checksum",
          5: "does not continue the log"}


cdef class Found:
    def __cinit__(self):
        self.terms = Terms()
        self.configs = []
        self.notes = []
        self.stale = []
        self.headless = set()
        memset(&self.mark, 0, sizeof(self.mark))


cdef Found recover(Segments segments, list names, const Base *base, uint64_t known,
                   HardState *hard, object progress):
    cdef Recovery recovery = Recovery(segments)
    recovery.base = base[0]
    recovery.hard = hard
    recovery.progress = progress
    try:
        recovery.run(names, known)
    except BaseException:                       # a directory that is refused is left closed
        segments.close()
        raise
    finally:
        for fd in recovery.loose:
            segments.io.close(segments.io.ctx, fd)
    return recovery.found


@cython.final
cdef class Recovery:
    """One pass over the segments of a log. It changes nothing."""
    cdef const Io *io
    cdef Found found                        # so far
    cdef Segments segments                  # those of `found`
    cdef Supply supply                      # of the segments
    cdef HardState *hard                    # told of a sync that fails
    cdef object progress                    # called with bytes as they are read; or None
    cdef Base base
    cdef char *window                       # bytes of a file
    cdef size_t capacity
    cdef uint64_t window_at                 # while records are read: their offset in the file
    cdef uint64_t window_size
    cdef set loose                          # open files that no segment owns
    cdef bint proved                        # the mark's segment was read up to the mark
    cdef str fault                          # the first bad or missing thing that a mark proves
    cdef str torn                           # the note about the torn tail of the segment before
    cdef str ended                          # where the segment before ended, and why

    def __cinit__(self, Segments segments not None):
        self.io = segments.io
        self.segments = segments
        self.supply = segments.supply
        self.found = Found()
        self.found.segments = segments
        self.found.last_crc = chain_start(segments.cluster)
        self.loose = set()
        self.window = <char *>grown(NULL, WINDOW, &self.capacity, 1, WINDOW)

    def __dealloc__(self):
        free(self.window)

    cdef int run(self, list names, uint64_t known) except -1:
        cdef list epochs = sorted(int(n.removesuffix('.seg'), 16) for n in names
                                  if re.fullmatch(r"[0-9a-f]{16}\.seg", n))
        if max(epochs, default=0) > EPOCH_MAX:
            raise FormatError(f"{self.name(max(epochs))} is none of this node's segments: nothing "
                              "was changed; move it out of the directory")
        cdef list opened = []
        self.found.stale = [n for n in names
                            if re.fullmatch(r"([0-9a-f]{16}\.seg|reserve)\.new", n)]
        for epoch in epochs:
            opened.append((epoch, self.open(epoch)))
        if opened:                              # a name may be in memory only, like the records
            self.synced(-self.io.sync_dir(self.io.ctx, self.supply.directory))
        for epoch, fd in opened:
            self.read_marks(epoch, fd)
        dead = self.dead(opened)
        cdef list notes = list(self.found.notes)
        for i, (epoch, fd) in enumerate(opened):
            if epoch in dead:
                self.leave(epoch)
            else:
                self.segment(epoch, fd, i == len(opened) - 1)
        if self.base.index and not self.holds_base():
            self.go_on([e for e in epochs if e not in dead], notes)
        return self.judge(known)

    cdef int go_on(self, list epochs, list notes) except -1:
        """The chain is broken before the end of the snapshot, which holds what is damaged. What
        came after the snapshot may be whole: it goes on at the entry behind that, if any file has
        it, and from there by headers as ever."""
        cdef SegmentHeader h
        cdef Segment *s
        cdef uint64_t offset = 0, last = self.found.last
        for i in range(len(epochs)):
            epoch = epochs[i]
            if self.supply.prepared != NULL and self.supply.prepared.epoch == epoch:
                continue
            fd = self.open(epoch)
            size = size_of(self.segments, fd)
            offset = self.successor(fd, size)
            if offset:
                break
        else:
            return 0
        self.restart(self.base.index, self.base.term, self.base.crc)
        read(self.segments, fd, self.window, PAGE, 0)
        if header_decode(self.window, &h):
            h.format, h.size = 0, size
        s = segment_new(epoch, h.size, fd)
        s.format = h.format
        s.first = self.base.index + 1
        s.anchor_term = self.base.term
        s.anchor_crc = self.base.crc
        s.end = offset
        self.segments.push(s)
        self.loose.discard(fd)
        self.found.stale = [n for n in self.found.stale if n != segment_name(epoch)]
        self.found.notes = notes + [
            f"{segment_name(epoch)} is damaged behind entry {last}: a snapshot holds all up to "
            f"entry {self.base.index}, and the log goes on from there"]
        self.fault = None
        self.records(s)
        for later in epochs[i + 1:]:
            if self.supply.prepared == NULL or self.supply.prepared.epoch != later:
                self.found.stale = [n for n in self.found.stale if n != segment_name(later)]
                self.segment(later, self.open(later), False)
        return 0

    cdef uint64_t successor(self, int fd, uint64_t size) except? 0:
        """Where the entry behind the snapshot lies in a segment; 0: not there."""
        cdef uint64_t at
        cdef const Record *r
        self.window_size = 0
        for at in range(SEGMENT_DATA, max(size, sizeof(Record)) - sizeof(Record) + 1, UNIT):
            r = <const Record *>self.bytes_at(fd, size, at, sizeof(Record))
            if r.index == self.base.index + 1 and self.check_record(
                    fd, size, at, r.index, self.base.term, self.base.crc) == RECORD_OK:
                return at
        return 0

    cdef const char *bytes_at(self, int fd, uint64_t size, uint64_t at, size_t n) except NULL:
        """Returns n bytes of a file of `size`, or all that it has from `at` on. Whoever begins with
        a file sets `window_size` to 0 first."""
        n = min(n, size - at)
        if at < self.window_at or at + n > self.window_at + self.window_size:
            self.window_at = at
            self.window_size = min(max(n, <size_t>WINDOW), size - at)
            self.window = <char *>grown(self.window, self.window_size, &self.capacity, 1, WINDOW)
            read(self.segments, fd, self.window, self.window_size, at)
            if self.progress is not None:
                self.progress(self.window_size)
        return self.window + (at - self.window_at)

    cdef int check_record(self, int fd, uint64_t size, uint64_t at, uint64_t index, uint64_t term,
                          uint32_t crc) except -1:
        """Returns the RecordFault of the record at this offset, which is in the window then."""
        cdef const char *p
        if at + sizeof(uint32_t) > size:
            return RECORD_END
        p = self.bytes_at(fd, size, at, sizeof(Record))
        if (<const Record *>p).length <= MAX_RECORD:
            p = self.bytes_at(fd, size, at, padded((<const Record *>p).length))
        return record_check(p, self.window_at + self.window_size - at, index, term, crc)

    cdef int judge(self, uint64_t known) except -1:
        """Is all there that a mark, the hard state or the name of a snapshot proves?"""
        cdef Position *mark = &self.found.mark
        cdef uint64_t end
        if self.base.index and not self.holds_base():
            if self.found.last:
                self.found.notes.append(
                    f"the log, which ends at entry {self.found.last}, does not lead to the "
                    f"snapshot of entry {self.base.index}: it starts anew behind that")
            self.restart(self.base.index, self.base.term, self.base.crc)
        assert self.base.index == 0 or self.crc_at(self.base.index) == self.base.crc, (
            "the log leads through the last entry of the snapshot")
        end = self.found.last
        assert end == self.found.terms.last, "each entry has a term"
        self.found.commit = min(self.found.mark.commit, end)
        # one of a lower term is of a log that the snapshot took the place of
        if not self.proved and mark.index > self.base.index and mark.term >= self.base.term:
            self.corrupt(self.fault or f"{self.name(mark.epoch)} is missing, but a completed sync "
                         f"proves entries up to {mark.index} in it")
        if end < known:
            self.corrupt(f"{fsdecode(self.supply.directory)} ends at entry {end}, but entry "
                         f"{known} was on this disk when the hard state was saved: a segment is "
                         "missing or cut short")
        if end < self.base.newest:
            self.corrupt(f"the snapshot of entry {self.base.newest} is damaged, and "
                         f"{fsdecode(self.supply.directory)} ends at entry {end}")
        assert self.found.corrupt or end >= max(known, self.base.newest), "what was here is missed"
        return 0

    cdef int suspect(self, str what) except -1:
        """Something that is proven is bad. It may still be that nothing of it counts."""
        if self.fault is None:
            self.fault = what
        return 0

    cdef int corrupt(self, str what) except -1:
        if not self.found.corrupt:
            self.found.fault = what
        self.found.corrupt = True
        return 0

    cdef str name(self, uint64_t epoch):
        return f"{fsdecode(self.supply.directory)}/{segment_name(epoch)}"

    cdef int open(self, uint64_t epoch) except -1:
        """Opens and syncs a segment: what is read afterwards is what the disk holds."""
        path = fsencode(self.name(epoch))
        cdef int fd = self.io.open(self.io.ctx, path, O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        self.supply.check(-fd if fd < 0 else 0, "opened")
        self.loose.add(fd)
        self.synced(-self.io.fdatasync(self.io.ctx, fd))
        if epoch >= self.supply.next_epoch:
            self.supply.next_epoch = epoch + 1
        return fd

    cdef int synced(self, int error) except -1:
        if error:
            lied(self.hard, self.io)
        return self.supply.check(error, "synced")

    cdef int read_marks(self, uint64_t epoch, int fd) except -1:
        cdef Position p
        cdef uint64_t sequence
        cdef int i
        for i in range(2):
            read(self.segments, fd, self.window, PAGE, PAGE * (1 + i))
            if mark_decode(self.window, &p, &sequence) == 0 and sequence > self.found.sequence:
                self.found.mark = p
                self.found.sequence = sequence
                if p.epoch >= self.supply.next_epoch:      # its file is gone, its name is used
                    self.supply.next_epoch = p.epoch + 1
        return 0

    cdef set dead(self, list opened):
        """Epochs of which a newer, proven anchor leaves nothing: they are not read."""
        cdef SegmentHeader h
        cdef uint64_t lowest = <uint64_t>-1
        cdef set dead = set()
        for epoch, fd in reversed(opened):
            read(self.segments, fd, self.window, PAGE, 0)
            if (epoch <= self.found.mark.epoch and header_decode(self.window, &h) == 0
                    and self.ours(&h, epoch)):
                if h.anchor_index >= lowest:
                    dead.add(epoch)
                lowest = min(lowest, h.anchor_index)
        return dead

    cdef bint ours(self, const SegmentHeader *h, uint64_t epoch) noexcept:
        return (h.cluster == self.segments.cluster and h.incarnation == self.segments.incarnation
                and h.epoch == epoch)

    cdef int leave(self, uint64_t epoch) except -1:
        """Nothing in this segment is live: it is removed at the end."""
        self.found.stale.append(segment_name(epoch))
        return 0

    cdef int segment(self, uint64_t epoch, int fd, bint newest) except -1:
        cdef SegmentHeader h
        cdef Segment *s
        cdef int fault
        cdef bint proven = epoch <= self.found.mark.epoch
        cdef uint64_t size = size_of(self.segments, fd)
        # not proven: from the disk, not from the cache
        if epoch >= self.found.mark.epoch:
            self.io.drop(self.io.ctx, fd, 0, size)
            self.io.no_readahead(self.io.ctx, fd)       # the log may go on in this file
        read(self.segments, fd, self.window, PAGE, 0)
        fault = header_decode(self.window, &h)
        if fault == 3:
            raise FormatError(f"{self.name(epoch)} is of a newer format: nothing was changed; use "
                              "the dengine version that wrote it, or a later one")
        if (fault == 1 and newest and size >= SEGMENT_DATA and size % PAGE == 0 and not proven
                and is_blank(self.segments, fd, 0, size)):      # else it may hold records
            self.supply.prepared = segment_new(epoch, size, fd)    # zeros, ready to be used
            self.supply.zeroed = size
            self.loose.discard(fd)
            return 0
        if fault == 0 and not self.ours(&h, epoch):
            raise FormatError(f"{self.name(epoch)} belongs to another node, cluster or place in "
                              "the log: nothing was changed; move it out of the directory")
        if fault and proven and self.tells(fd, size, &h):
            fault = 0
            self.found.headless.add(epoch)
            self.found.notes.append(f"{segment_name(epoch)}: its header is damaged, but its "
                                    f"records continue the log behind entry {h.anchor_index}: it "
                                    "is written again")
        if fault or not (self.reaches(&h) or self.starts_anew(&h)):
            # A blank one of a lower epoch was prepared and passed over: the next anchor tells.
            if proven and (fault != 1 or epoch == self.found.mark.epoch):
                self.suspect(self.gap(epoch, fault, h.anchor_index))
            elif fault != 1:
                self.found.notes.append(f"{segment_name(epoch)} was never synced and is left out")
            return self.leave(epoch)
        s = segment_new(epoch, h.size, fd)      # what others wrote behind it is no part of the log
        s.format = h.format
        s.first = h.anchor_index + 1
        s.anchor_term = h.anchor_term
        s.anchor_crc = h.anchor_crc
        self.keep_to(h.anchor_index, h.anchor_term, h.anchor_crc)
        self.segments.push(s)
        self.loose.discard(fd)
        return self.records(s)

    cdef bint tells(self, int fd, uint64_t size, SegmentHeader *h) except -1:
        """A header that cannot be read, made again: the first record is chained to one of the log,
        so it says all that the header said."""
        cdef const Record *r
        if size < SEGMENT_DATA + sizeof(Record):
            return False
        self.window_size = 0
        r = <const Record *>self.bytes_at(fd, size, SEGMENT_DATA, sizeof(Record))
        if r.index == 0 or not self.found.terms.base < r.index <= self.found.last + 1:
            return False
        memset(h, 0, sizeof(SegmentHeader))
        h.size = size
        h.anchor_index = r.index - 1
        h.anchor_term = self.found.terms.at(h.anchor_index)
        h.anchor_crc = self.crc_at(h.anchor_index)
        return self.check_record(fd, size, SEGMENT_DATA, r.index, h.anchor_term,
                                 h.anchor_crc) == RECORD_OK

    cdef str gap(self, uint64_t epoch, int fault, uint64_t anchor):
        """Why the chain does not go on in this segment, though a mark proves it."""
        proves = f"a completed sync proves entries up to {self.found.mark.index}"
        if fault:
            return f"{self.name(epoch)}: its header and its first record are damaged, but {proves}"
        if self.ended is not None and anchor > self.found.last:
            return (f"{self.ended}, but {segment_name(epoch)} goes on behind entry {anchor}, and "
                    f"{proves}")
        return f"{self.name(epoch)}: its header does not continue the log, but {proves}"

    cdef bint reaches(self, const SegmentHeader *h) except -1:
        """Does the chain hold the entry that this segment is anchored at?"""
        if h.anchor_index > self.found.last:
            return False
        if self.found.terms.at(h.anchor_index) != h.anchor_term:
            return False
        return self.crc_at(h.anchor_index) == h.anchor_crc

    cdef bint starts_anew(self, const SegmentHeader *h) except -1:
        """What is before it is not needed: the snapshot holds it, up to this anchor at least.
        Whether the chain that begins here is the snapshot's, `judge` sees."""
        if self.base.index == 0 or h.anchor_index > self.base.index or self.holds_base():
            return False
        self.restart(h.anchor_index, h.anchor_term, h.anchor_crc)
        return True

    cdef bint holds_base(self) except -1:
        """Does the chain lead through the last entry of the snapshot?"""
        return (self.found.last >= self.base.index
                and self.found.terms.at(self.base.index) == self.base.term
                and self.crc_at(self.base.index) == self.base.crc)

    cdef int restart(self, uint64_t index, uint64_t term, uint32_t crc) except -1:
        """The chain begins behind this entry."""
        while self.segments.count:
            self.drop()
        self.found.terms = Terms(index, term)
        self.found.configs = []
        self.found.last = index
        self.found.last_term = term
        self.found.last_crc = crc
        return 0

    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF:
        return (self.found.last_crc if index == self.found.last else
                self.segments.crc_at(index))

    cdef int drop(self) except -1:
        """The newest segment holds nothing live."""
        cdef Segment *s
        self.segments.count -= 1
        s = self.segments.live[self.segments.count]
        self.found.stale.append(segment_name(s.epoch))
        self.io.close(self.io.ctx, s.fd)
        segment_free(s)
        return 0

    cdef int keep_to(self, uint64_t index, uint64_t term, uint32_t crc) except -1:
        """Records above a newer anchor are dead."""
        cdef Segment *s
        assert self.found.terms.at(index) == term and self.crc_at(index) == crc, (
            "the log leads to the anchor")
        if index == self.found.last:
            return 0
        while self.segments.count and self.segments.live[self.segments.count - 1].first > index + 1:
            self.drop()
        if self.segments.count:
            s = self.segments.live[self.segments.count - 1]
            if index + 1 - s.first < s.count:
                s.count = index + 1 - s.first
                s.end = offset_of(s, index + 1)
        self.found.terms.cut(index)
        self.found.configs = [i for i in self.found.configs if i <= index]
        self.found.last = index
        self.found.last_term = term
        self.found.last_crc = crc
        return 0

    cdef int records(self, Segment *s) except -1:
        """Follows the chain through one segment, to its end or the first bad record."""
        cdef const Record *r
        cdef int fault
        self.window_size = 0
        while True:
            fault = self.check_record(s.fd, s.size, s.end, self.found.last + 1,
                                      self.found.last_term, self.found.last_crc)
            if fault != RECORD_OK:
                break
            r = <const Record *>(self.window + (s.end - self.window_at))
            segment_note(s, s.end)
            s.end += padded(r.length)
            self.found.terms.append(r.term, 1)
            if r.kind == ENTRY_CONFIG:
                self.found.configs.append(r.index)
            self.found.last += 1
            self.found.last_term = r.term
            self.found.last_crc = r.crc
        if fault == RECORD_KIND:
            raise FormatError(f"{self.name(s.epoch)}, offset {s.end}: entry {self.found.last + 1} "
                              "is of a kind that this version does not know: nothing was changed; "
                              "use the dengine version that wrote it, or a later one")
        if self.torn in self.found.notes:       # the log goes on: an earlier start has cut that one
            self.found.notes.remove(self.torn)
        self.ended = (f"{self.name(s.epoch)}, offset {s.end}: entry {self.found.last + 1} "
                      f"{self.missing(s, fault)}")
        if s.epoch == self.found.mark.epoch:
            self.proved = s.end >= self.found.mark.offset
        if s.epoch == self.found.mark.epoch and not self.proved:
            self.suspect(f"{self.ended}, but a completed sync proves entries up to "
                         f"{self.found.mark.index}")
        elif fault != RECORD_END:
            self.torn = (f"{segment_name(s.epoch)}, offset {s.end}: a torn tail after entry "
                         f"{self.found.last} is cut: it {FAULTS[fault]}")
            self.found.notes.append(self.torn)
        return 0

    cdef str missing(self, const Segment *s, int fault):
        """What became of the record behind the last good one."""
        size = size_of(self.segments, s.fd)
        if size < s.size and (fault != RECORD_END or s.end >= size):
            return f"is missing: the file was cut short, it has {size} bytes of {s.size}"
        return FAULTS.get(fault, "is missing")


# ------------------------------------------------------------------ what was found is made ready
cdef bint mend(Found found) except -1:
    cdef Segment *s = found.segments.active()
    cdef int i
    for i in range(found.segments.count):
        mend_segment(found, found.segments.live[i])
    # nothing readable is overwritten; and records of this version stand under its header
    return s != NULL and s.format == FORMAT(SEGMENT_FORMAT) and is_blank(
        found.segments, s.fd, s.end, s.size)


cdef int mend_segment(Found found, Segment *s) except -1:
    """A file that was cut short gets its length again: what is missing reads as zeros. And what the
    records said of a lost header is written into it."""
    cdef const Io *io = found.segments.io
    cdef uint64_t size = size_of(found.segments, s.fd)
    if size < s.size:
        found.notes.append(f"{segment_name(s.epoch)} was cut short, to {size} bytes of {s.size}: "
                           "it gets its length again")
        if io.allocate(io.ctx, s.fd, size, s.size - size) or io.fdatasync(io.ctx, s.fd):
            s.format = 0                        # no room: nothing is appended to it
    if s.epoch in found.headless:
        write_header(found.segments, s)
    return 0


cdef int write_header(Segments segments, Segment *s) except -1:
    cdef char page[PAGE]
    cdef iovec part
    memset(page, 0, PAGE)
    header_encode(page, s, segments.cluster, segments.incarnation)
    part.iov_base = page
    part.iov_len = PAGE
    segments.supply.check(write_all(segments.io, s.fd, &part, 1, 0), "written")
    segments.supply.check(-segments.io.fdatasync(segments.io.ctx, s.fd), "synced")
    s.format = FORMAT(SEGMENT_FORMAT)
    return 0


cdef int tidy(Found found) except -1:
    cdef const Io *io = found.segments.io
    cdef Supply supply = found.segments.supply
    FAILPOINT(b"recovery.tidy")
    for name in found.stale:
        path = supply.directory + b"/" + name.encode()
        if found.corrupt and not name.endswith(".new"):
            io.rename(io.ctx, path, path + b".corrupt")     # whoever wants to look
        else:
            io.unlink(io.ctx, path)
    return supply.check(-io.sync_dir(io.ctx, supply.directory), "synced")


# ----------------------------------------------------------------------------------------- files
cdef uint64_t size_of(Segments segments, int fd) except? 0:
    cdef int64_t size = segments.io.size(segments.io.ctx, fd)
    segments.supply.check(<int>-size if size < 0 else 0, "read")
    return size


cdef int read(Segments segments, int fd, char *to, size_t n, uint64_t offset) except -1:
    """n bytes at offset; zeros where the file ends before."""
    cdef int64_t got
    cdef size_t have = 0
    while have < n:
        got = segments.io.pread(segments.io.ctx, fd, to + have, n - have, offset + have)
        segments.supply.check(<int>-got if got < 0 else 0, "read")
        if got == 0:
            memset(to + have, 0, n - have)
            break
        have += got
    return 0


cdef bint is_blank(Segments segments, int fd, uint64_t at, uint64_t size) except -1:
    """Is the file zero from `at` to its end?"""
    cdef char *window = <char *>malloc(WINDOW)
    cdef size_t n, i
    if window == NULL:
        raise MemoryError
    try:
        while at < size:
            n = min(<uint64_t>WINDOW, size - at)
            read(segments, fd, window, n, at)
            for i in range(n):
                if window[i]:
                    return False
            at += n
    finally:
        free(window)
    return True
