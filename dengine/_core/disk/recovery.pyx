"""Log recovery. Trusts only what the disk returns after a sync.

Uses segment headers, anchors and sync watermarks to distinguish live records, a torn tail and
corruption. It runs once, before the node sends any message. See recovery.pxd.
"""
import re
from os import fsdecode, fsencode

cimport cython
from libc.stdint cimport int64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memset

from dengine._core.base.fault cimport FAILPOINT, FORMAT
from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport (MAX_RECORD, O_CLOEXEC, O_NOFOLLOW, O_RDWR, PAGE, Io,
                                            iovec)
from dengine._core.base.invariant cimport invariant
from dengine._core.base.memory cimport grown
from dengine._core.disk.jobs cimport SEGMENT_DATA, mark_decode, persist_failure, write_all
from dengine._core.disk.preallocation cimport Preallocator, Segment, segment_free, segment_new
from dengine._core.disk.record cimport (ENTRY_CONFIG, RECORD_END, RECORD_KIND, RECORD_OK, Record,
                                        record_check)
from dengine._core.disk.segments cimport (HEADER_BLANK, HEADER_NEWER, SEGMENT_FORMAT, UNIT,
                                          SegmentHeader, chain_start, header_decode, header_encode,
                                          offset_of, segment_add_record)

from dengine._core.disk.preallocation import segment_name
from dengine.errors import FormatError

cdef enum:
    WINDOW = 1 << 20            # bytes read at once, or one record that is larger

EPOCH_MAX = 1 << 48             # enough for one segment per millisecond for 8,000 years
FAULTS = {2: "is truncated", 3: "has an invalid length", 4: "does not match its checksum",
          5: "does not continue the log"}


cdef class RecoveredLog:
    def __cinit__(self):
        self.terms = Terms()
        self.configs = []
        self.warnings = []
        self.stale = []
        self.headless = set()


cdef RecoveredLog recover(Segments segments, list names, const Base *base, uint64_t known,
                          HardState *hard, object progress):
    cdef Recovery recovery = Recovery(segments)
    recovery.base = base[0]
    recovery.hard = hard
    recovery.progress = progress
    try:
        recovery.run(names, known)
    except BaseException:                       # leave no file open on failure
        segments.close()
        raise
    finally:
        for fd in recovery.unowned_fds:
            segments.io.close(segments.io.ctx, fd)
    return recovery.found


@cython.final
cdef class Recovery:
    """A single read-only pass over the segments of a log."""
    cdef const Io *io
    cdef RecoveredLog found                 # the result so far
    cdef Segments segments                  # same as found.segments
    cdef Preallocator prealloc              # same as segments.prealloc
    cdef HardState *hard                    # persists a failed sync
    cdef object progress                    # called with each number of bytes read, or None
    cdef Base base
    cdef char *window                       # read buffer
    cdef size_t capacity
    cdef uint64_t window_at                 # its file offset, while records are read
    cdef uint64_t window_size
    cdef set unowned_fds                    # open files that no segment owns
    cdef bint reached_mark                  # the watermark's segment was read up to the watermark
    cdef str fault                          # the first problem found in synced data
    cdef str torn                           # the warning about the previous segment's torn tail
    cdef str ended                          # where and why the previous segment ended

    def __cinit__(self, Segments segments not None):
        self.io = segments.io
        self.segments = segments
        self.prealloc = segments.prealloc
        self.found = RecoveredLog()
        self.found.segments = segments
        self.found.last_crc = chain_start(segments.cluster)
        self.unowned_fds = set()
        self.window = <char *>grown(NULL, WINDOW, &self.capacity, 1, WINDOW)

    def __dealloc__(self):
        free(self.window)

    cdef int run(self, list names, uint64_t known) except -1:
        cdef list epochs = sorted(int(n.removesuffix('.seg'), 16) for n in names
                                  if re.fullmatch(r"[0-9a-f]{16}\.seg", n))
        if max(epochs, default=0) > EPOCH_MAX:
            raise FormatError(f"{self.name(max(epochs))} is not a segment of this node; move it "
                              "out of the directory")
        cdef list opened = []
        self.found.stale = [n for n in names
                            if re.fullmatch(r"([0-9a-f]{16}\.seg|reserve)\.new", n)]
        for epoch in epochs:
            opened.append((epoch, self.open(epoch)))
        # The previous run may have left the names of the files unsynced, as well as their data.
        if opened:
            self.check_sync(-self.io.sync_dir(self.io.ctx, self.prealloc.directory))
        for epoch, fd in opened:
            self.read_marks(epoch, fd)
        dead = self.find_dead(opened)
        cdef list warnings = list(self.found.warnings)
        for i, (epoch, fd) in enumerate(opened):
            if epoch in dead:
                self.mark_stale(epoch)
            else:
                self.load_segment(epoch, fd, i == len(opened) - 1)
        if self.base.index and not self.contains_base():
            self.resume_after_snapshot([e for e in epochs if e not in dead], warnings)
        return self.verify_complete(known)

    cdef int resume_after_snapshot(self, list epochs, list warnings) except -1:
        """Skip damage that the snapshot covers.

        If a file contains the entry after the snapshot, restart the chain there and follow the
        later segments as usual.
        """
        cdef SegmentHeader h
        cdef Segment *s
        cdef uint64_t offset = 0, last = self.found.last
        for i in range(len(epochs)):
            epoch = epochs[i]
            if self.prealloc.prepared != NULL and self.prealloc.prepared.epoch == epoch:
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
            h.format = 0
            h.size = size
        s = segment_new(epoch, h.size, fd)
        s.format = h.format
        s.first = self.base.index + 1
        s.anchor_term = self.base.term
        s.anchor_crc = self.base.crc
        s.end = offset
        self.segments.push(s)
        self.unowned_fds.discard(fd)
        self.found.stale = [n for n in self.found.stale if n != segment_name(epoch)]
        self.found.warnings = warnings + [
            f"{segment_name(epoch)} is damaged after entry {last}, but a snapshot covers entries "
            f"up to {self.base.index}; the log continues from there"]
        self.fault = None
        self.read_records(s)
        for later in epochs[i + 1:]:
            if self.prealloc.prepared == NULL or self.prealloc.prepared.epoch != later:
                self.found.stale = [n for n in self.found.stale if n != segment_name(later)]
                self.load_segment(later, self.open(later), False)
        return 0

    cdef uint64_t successor(self, int fd, uint64_t size) except? 0:
        """Return the offset of the entry after the snapshot in this segment, or 0 if absent."""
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
        """Return n bytes at offset `at`, or as many as a file of `size` bytes has.

        Set `window_size` to 0 before switching to another file.
        """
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
        """Load the record at this offset into the window and return its RecordFault."""
        cdef const char *p
        if at + sizeof(uint32_t) > size:
            return RECORD_END
        p = self.bytes_at(fd, size, at, sizeof(Record))
        if (<const Record *>p).length <= MAX_RECORD:
            p = self.bytes_at(fd, size, at, padded((<const Record *>p).length))
        return record_check(p, self.window_at + self.window_size - at, index, term, crc)

    cdef int verify_complete(self, uint64_t known) except -1:
        """Check that the log reaches the watermark, the hard state and the newest snapshot."""
        cdef Position *mark = &self.found.mark
        cdef uint64_t end
        if self.base.index and not self.contains_base():
            if self.found.last:
                self.found.warnings.append(
                    f"the log ends at entry {self.found.last} and does not lead to the snapshot "
                    f"at entry {self.base.index}; it restarts after the snapshot")
            self.restart(self.base.index, self.base.term, self.base.crc)
        assert self.base.index == 0 or self.crc_at(self.base.index) == self.base.crc, (
            "the log must contain the snapshot's last entry")
        end = self.found.last
        invariant(end == self.found.terms.last, "every recovered entry has a term")
        self.found.commit = min(self.found.mark.commit, end)
        # A watermark with a lower term belongs to a log that the snapshot replaced.
        if not self.reached_mark and mark.index > self.base.index and mark.term >= self.base.term:
            self.corrupt(self.fault or f"{self.name(mark.epoch)} is missing, but entries up to "
                         f"{mark.index} were synced to it")
        if end < known:
            self.corrupt(f"{fsdecode(self.prealloc.directory)} ends at entry {end}, but entry "
                         f"{known} was on this disk when the hard state was saved: a segment is "
                         "missing or truncated")
        if end < self.base.newest:
            self.corrupt(f"the snapshot at entry {self.base.newest} is damaged, and "
                         f"{fsdecode(self.prealloc.directory)} ends at entry {end}")
        invariant(self.found.corrupt or end >= max(known, self.base.newest),
                  "recovery reports every loss of synced entries")
        return 0

    cdef int suspect(self, str what) except -1:
        """Record the first problem in synced data. It may turn out to be harmless."""
        if self.fault is None:
            self.fault = what
        return 0

    cdef int corrupt(self, str what) except -1:
        if not self.found.corrupt:
            self.found.fault = what
        self.found.corrupt = True
        return 0

    cdef str name(self, uint64_t epoch):
        return f"{fsdecode(self.prealloc.directory)}/{segment_name(epoch)}"

    cdef int open(self, uint64_t epoch) except -1:
        """Open and sync a segment, so that later reads return what is on disk."""
        path = fsencode(self.name(epoch))
        cdef int fd = self.io.open(self.io.ctx, path, O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        self.prealloc.check(-fd if fd < 0 else 0, "opened")
        self.unowned_fds.add(fd)
        self.check_sync(-self.io.fdatasync(self.io.ctx, fd))
        if epoch >= self.prealloc.next_epoch:
            self.prealloc.next_epoch = epoch + 1
        return fd

    cdef int check_sync(self, int error) except -1:
        if error:
            persist_failure(self.hard, self.io)
        return self.prealloc.check(error, "synced")

    cdef int read_marks(self, uint64_t epoch, int fd) except -1:
        cdef Position p
        cdef uint64_t sequence
        cdef int i
        for i in range(2):
            read(self.segments, fd, self.window, PAGE, PAGE * (1 + i))
            if mark_decode(self.window, &p, &sequence) == 0 and sequence > self.found.sequence:
                self.found.mark = p
                self.found.sequence = sequence
                # The watermark may name a file that is lost. Its epoch must never be used again.
                if p.epoch >= self.prealloc.next_epoch:
                    self.prealloc.next_epoch = p.epoch + 1
        return 0

    cdef set find_dead(self, list opened):
        """Return the epochs that a newer, synced anchor fully supersedes. They are not read."""
        cdef SegmentHeader h
        cdef uint64_t lowest = <uint64_t>-1
        cdef set dead = set()
        for epoch, fd in reversed(opened):
            read(self.segments, fd, self.window, PAGE, 0)
            if (epoch <= self.found.mark.epoch and header_decode(self.window, &h) == 0
                    and self.is_ours(&h, epoch)):
                if h.anchor_index >= lowest:
                    dead.add(epoch)
                lowest = min(lowest, h.anchor_index)
        return dead

    cdef bint is_ours(self, const SegmentHeader *h, uint64_t epoch) noexcept:
        return (h.cluster == self.segments.cluster and h.incarnation == self.segments.incarnation
                and h.epoch == epoch)

    cdef int mark_stale(self, uint64_t epoch) except -1:
        """Schedule a segment without live records for removal."""
        self.found.stale.append(segment_name(epoch))
        return 0

    cdef int load_segment(self, uint64_t epoch, int fd, bint newest) except -1:
        cdef SegmentHeader h
        cdef Segment *s
        cdef int fault
        cdef bint was_synced = epoch <= self.found.mark.epoch
        cdef uint64_t size = size_of(self.segments, fd)
        # Read possibly unsynced data from the disk, not from the page cache.
        if epoch >= self.found.mark.epoch:
            self.io.drop(self.io.ctx, fd, 0, size)
            self.io.no_readahead(self.io.ctx, fd)       # the log may append to this file
        read(self.segments, fd, self.window, PAGE, 0)
        fault = header_decode(self.window, &h)
        if fault == HEADER_NEWER:
            raise FormatError(f"{self.name(epoch)} has a newer format; nothing was changed; use "
                              "the dengine version that wrote it, or a later one")
        # A newest file that has only zeros was prepared and never used, and becomes the next
        # segment. A blank header alone does not show that, since records may follow it.
        if (fault == HEADER_BLANK and newest and size >= SEGMENT_DATA and size % PAGE == 0
                and not was_synced
                and is_blank(self.segments, fd, 0, size)):
            self.prealloc.prepared = segment_new(epoch, size, fd)
            self.prealloc.zeroed = size
            self.unowned_fds.discard(fd)
            return 0
        if fault == 0 and not self.is_ours(&h, epoch):
            raise FormatError(f"{self.name(epoch)} belongs to another node, cluster or log "
                              "position; move it out of the directory")
        if fault and was_synced and self.rebuild_header(fd, size, &h):
            fault = 0
            self.found.headless.add(epoch)
            self.found.warnings.append(f"{segment_name(epoch)}: its header is damaged, but its "
                                       f"records continue the log after entry {h.anchor_index}; "
                                       "rewriting the header")
        if fault or not (self.contains_anchor(&h) or self.restart_at_anchor(&h)):
            # A blank segment with a lower epoch may just be unused; the next anchor will show.
            if was_synced and (fault != HEADER_BLANK or epoch == self.found.mark.epoch):
                self.suspect(self.describe_gap(epoch, fault, h.anchor_index))
            elif fault != HEADER_BLANK:
                self.found.warnings.append(f"{segment_name(epoch)} was never synced and is ignored")
            return self.mark_stale(epoch)
        # The size comes from the header, so that bytes appended by other programs are ignored.
        s = segment_new(epoch, h.size, fd)
        s.format = h.format
        s.first = h.anchor_index + 1
        s.anchor_term = h.anchor_term
        s.anchor_crc = h.anchor_crc
        self.truncate_to(h.anchor_index, h.anchor_term, h.anchor_crc)
        self.segments.push(s)
        self.unowned_fds.discard(fd)
        return self.read_records(s)

    cdef bint rebuild_header(self, int fd, uint64_t size, SegmentHeader *h) except -1:
        """Rebuild a damaged header from the first record, whose checksum chains it to the log.

        Return whether that succeeded.
        """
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

    cdef str describe_gap(self, uint64_t epoch, int fault, uint64_t anchor):
        """Describe why this synced segment does not continue the chain."""
        evidence = f"entries up to {self.found.mark.index} were synced"
        if fault:
            return f"{self.name(epoch)}: its header and first record are damaged, but {evidence}"
        if self.ended is not None and anchor > self.found.last:
            return (f"{self.ended}, but {segment_name(epoch)} continues after entry {anchor}, and "
                    f"{evidence}")
        return f"{self.name(epoch)}: its header does not continue the log, but {evidence}"

    cdef bint contains_anchor(self, const SegmentHeader *h) except -1:
        """Return whether the chain contains this segment's anchor entry."""
        if h.anchor_index > self.found.last:
            return False
        if self.found.terms.at(h.anchor_index) != h.anchor_term:
            return False
        return self.crc_at(h.anchor_index) == h.anchor_crc

    cdef bint restart_at_anchor(self, const SegmentHeader *h) except -1:
        """Restart the chain at this anchor if the snapshot covers everything before it.

        `verify_complete` later checks that the new chain matches the snapshot.
        """
        if self.base.index == 0 or h.anchor_index > self.base.index or self.contains_base():
            return False
        self.restart(h.anchor_index, h.anchor_term, h.anchor_crc)
        return True

    cdef bint contains_base(self) except -1:
        """Return whether the chain contains the snapshot's last entry."""
        return (self.found.last >= self.base.index
                and self.found.terms.at(self.base.index) == self.base.term
                and self.crc_at(self.base.index) == self.base.crc)

    cdef int restart(self, uint64_t index, uint64_t term, uint32_t crc) except -1:
        """Discard the chain and start a new one after this entry."""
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
        """Remove the newest segment from the chain and mark it stale."""
        cdef Segment *s
        self.segments.count -= 1
        s = self.segments.live[self.segments.count]
        self.found.stale.append(segment_name(s.epoch))
        self.io.close(self.io.ctx, s.fd)
        segment_free(s)
        return 0

    cdef int truncate_to(self, uint64_t index, uint64_t term, uint32_t crc) except -1:
        """Discard the records after `index`, which a newer anchor supersedes."""
        cdef Segment *s
        assert self.found.terms.at(index) == term and self.crc_at(index) == crc, (
            "the log must contain the anchor")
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

    cdef int read_records(self, Segment *s) except -1:
        """Follow the chain through one segment, up to its end or the first bad record."""
        cdef const Record *r
        cdef int fault
        self.window_size = 0
        while True:
            fault = self.check_record(s.fd, s.size, s.end, self.found.last + 1,
                                      self.found.last_term, self.found.last_crc)
            if fault != RECORD_OK:
                break
            r = <const Record *>(self.window + (s.end - self.window_at))
            segment_add_record(s, s.end)
            s.end += padded(r.length)
            self.found.terms.append(r.term, 1)
            if r.kind == ENTRY_CONFIG:
                self.found.configs.append(r.index)
            self.found.last += 1
            self.found.last_term = r.term
            self.found.last_crc = r.crc
        if fault == RECORD_KIND:
            raise FormatError(f"{self.name(s.epoch)}, offset {s.end}: entry {self.found.last + 1} "
                              "has a type unknown to this version; nothing was changed; use the "
                              "dengine version that wrote it, or a later one")
        # The chain continues in this segment, so an earlier start has already discarded the torn
        # tail of the previous one. It need not be reported again.
        if self.torn in self.found.warnings:
            self.found.warnings.remove(self.torn)
        self.ended = (f"{self.name(s.epoch)}, offset {s.end}: entry {self.found.last + 1} "
                      f"{self.describe_fault(s, fault)}")
        if s.epoch == self.found.mark.epoch:
            self.reached_mark = s.end >= self.found.mark.offset
        if s.epoch == self.found.mark.epoch and not self.reached_mark:
            self.suspect(f"{self.ended}, but entries up to {self.found.mark.index} were synced")
        elif fault != RECORD_END:
            self.torn = (f"{segment_name(s.epoch)}, offset {s.end}: discarding a torn tail after "
                         f"entry {self.found.last}: it {FAULTS[fault]}")
            self.found.warnings.append(self.torn)
        return 0

    cdef str describe_fault(self, const Segment *s, int fault):
        """Describe what is wrong with the record after the last valid one."""
        size = size_of(self.segments, s.fd)
        if size < s.size and (fault != RECORD_END or s.end >= size):
            return f"is missing: the file was truncated to {size} of {s.size} bytes"
        return FAULTS.get(fault, "is missing")


# ---------------------------------------------------------------------------------------- repair
cdef bint repair(RecoveredLog found) except -1:
    cdef Segment *s = found.segments.active()
    cdef int i
    for i in range(found.segments.count):
        repair_segment(found, found.segments.live[i])
    # Never overwrite existing data, and never append records under a header of an older format.
    return s != NULL and s.format == FORMAT(SEGMENT_FORMAT) and is_blank(
        found.segments, s.fd, s.end, s.size)


cdef int repair_segment(RecoveredLog found, Segment *s) except -1:
    """Extend a truncated file with zeros to its original length, and rewrite a rebuilt header."""
    cdef const Io *io = found.segments.io
    cdef uint64_t size = size_of(found.segments, s.fd)
    if size < s.size:
        found.warnings.append(f"{segment_name(s.epoch)} was truncated to {size} of {s.size} bytes; "
                              "restoring its length")
        if io.allocate(io.ctx, s.fd, size, s.size - size) or io.fdatasync(io.ctx, s.fd):
            # The length could not be restored. Format 0 keeps the log from appending to this file.
            s.format = 0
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
    segments.prealloc.check(write_all(segments.io, s.fd, &part, 1, 0), "written")
    segments.prealloc.check(-segments.io.fdatasync(segments.io.ctx, s.fd), "synced")
    s.format = FORMAT(SEGMENT_FORMAT)
    return 0


cdef int remove_stale(RecoveredLog found) except -1:
    cdef const Io *io = found.segments.io
    cdef Preallocator prealloc = found.segments.prealloc
    FAILPOINT(b"recovery.tidy")
    for name in found.stale:
        path = prealloc.directory + b"/" + name.encode()
        if found.corrupt and not name.endswith(".new"):
            io.rename(io.ctx, path, path + b".corrupt")     # keep it for inspection
        else:
            io.unlink(io.ctx, path)
    return prealloc.check(-io.sync_dir(io.ctx, prealloc.directory), "synced") if found.stale else 0


# ----------------------------------------------------------------------------------------- files
cdef uint64_t size_of(Segments segments, int fd) except? 0:
    cdef int64_t size = segments.io.size(segments.io.ctx, fd)
    segments.prealloc.check(<int>-size if size < 0 else 0, "read")
    return size


cdef int read(Segments segments, int fd, char *to, size_t n, uint64_t offset) except -1:
    """Read n bytes at `offset`, padding with zeros past the end of the file."""
    cdef int64_t got
    cdef size_t have = 0
    while have < n:
        got = segments.io.pread(segments.io.ctx, fd, to + have, n - have, offset + have)
        segments.prealloc.check(<int>-got if got < 0 else 0, "read")
        if got == 0:
            memset(to + have, 0, n - have)
            break
        have += got
    return 0


cdef bint is_blank(Segments segments, int fd, uint64_t at, uint64_t size) except -1:
    """Return whether the file contains only zeros from `at` to its end."""
    cdef char *window = <char *>malloc(WINDOW)
    cdef size_t n
    if window == NULL:
        raise MemoryError
    try:
        while at < size:
            n = min(<uint64_t>WINDOW, size - at)
            read(segments, fd, window, n, at)
            # The window is blank if its first byte is zero and each byte equals the next.
            if window[0] or memcmp(window, window + 1, n - 1):
                return False
            at += n
    finally:
        free(window)
    return True
