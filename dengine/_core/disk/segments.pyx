"""The log's segment files and their record index. See segments.pxd."""
cimport cython
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memmove

from dengine._core.base.crc cimport crc32c
from dengine._core.base.fault cimport FORMAT
from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport JOB_UNMAP, MAP_NEVER, PAGE, Job, Mapping, likely
from dengine._core.base.invariant cimport invariant
from dengine._core.base.memory cimport grown
from dengine._core.base.stopwatch cimport coarse_us
from dengine._core.disk.jobs cimport SEGMENT_DATA
from dengine._core.disk.preallocation cimport segment_free
from dengine._core.disk.record cimport RECORD_OK, Record, record_check

from os import fsdecode

from dengine.errors import CorruptionError, InvariantError

cdef enum:
    HEADER_CRC_FROM = 16
    SLOTS = 16                  # job slots to keep free in the background worker
    SCRATCH = 1 << 20           # read-ahead in bytes when records are applied one by one
    SLICE_BUFFER = 8 << 20      # bytes; enough for two followers with nothing in flight

cdef uint64_t SEGMENT_MAGIC = 0x676573656E676E64    # "dngneseg"


@cython.final
cdef class Segments:
    def __dealloc__(self):
        cdef int i
        for i in range(self.count):
            segment_free(self.live[i])
        for i in range(self.dead_count):
            segment_free(self.dead[i])
        free(self.live)
        free(self.dead)
        free(self.scratch)
        free(self.slice_buffer)

    cdef int open(self, const Io *io, bytes directory, uint64_t cluster, uint64_t incarnation,
                  uint64_t segment_bytes, Worker background) except -1:
        self.io = io
        self.background = background
        self.cluster = cluster
        self.incarnation = incarnation
        self.prealloc = Preallocator()
        return self.prealloc.open(io, directory, segment_bytes, background)

    cdef int close(self) except -1:
        cdef Segment *s
        cdef int i
        for i in range(self.count + self.dead_count):
            s = self.live[i] if i < self.count else self.dead[i - self.count]
            if s.map.at != NULL:
                self.io.unmap(self.io.ctx, &s.map)
            if s.fd >= 0:
                self.io.close(self.io.ctx, s.fd)
                s.fd = -1
        return self.prealloc.close()

    # --------------------------------------------------------------------------------- mappings
    cdef void begin_mapping(self, int mode) noexcept:
        cdef Segment *s = self.active()
        self.map_mode = mode
        # A failure to map is ignored, since the log then falls back to system calls.
        if s != NULL and mode != MAP_NEVER:
            self.io.map(self.io.ctx, s.fd, s.size, mode, &s.map)

    cdef bint is_mapped(self) noexcept:
        return self.count != 0 and self.active().map.at != NULL

    cdef int unmap(self, Segment *s) except -1:
        """Unmap in the background worker, because munmap takes milliseconds. The same worker
        removes the file later."""
        cdef Mapping *m = NULL
        cdef Job *job
        if s.map.at == NULL:
            return 0
        if self.background.has_slots(2 * SLOTS):
            m = <Mapping *>malloc(sizeof(Mapping))
        if m == NULL:
            self.io.unmap(self.io.ctx, &s.map)
            return 0
        m[0] = s.map
        s.map.at = NULL
        job = self.background.slot()
        job.kind = JOB_UNMAP
        job.owned = m
        self.background.submit()
        return 0

    # ------------------------------------------------------------------------------------- roll
    cdef Segment *roll_to(self, size_t size, uint64_t last, uint64_t term,
                          uint32_t crc) except NULL:
        cdef Segment *s = self.prealloc.take(size, self.active())
        s.first = last + 1
        s.count = 0
        s.end = SEGMENT_DATA
        s.anchor_term = term
        s.anchor_crc = crc
        self.push(s)
        self.begin_mapping(self.map_mode)
        s.map.unwritten = s.size if self.prealloc.renaming else self.prealloc.zeroed
        if self.count > 2:
            self.unmap(self.live[self.count - 3])
        return s

    cdef int push(self, Segment *s) except -1:
        self.live = <Segment **>grown(self.live, self.count + 1, &self.capacity,
                                      sizeof(Segment *), 16)
        invariant(self.count == 0 or self.live[self.count - 1].epoch < s.epoch,
                  "the epochs of segments increase")
        invariant(self.count == 0
                  or s.first == (self.live[self.count - 1].first + self.live[self.count - 1].count),
                  "a segment starts where the previous one ends")
        self.live[self.count] = s
        self.count += 1
        # No follower has lagged recently, so the buffer for reading entries back is not needed.
        if self.slice_count == 0:
            free(self.slice_buffer)
            self.slice_buffer = NULL
        self.prealloc.grow(s.size)
        return 0

    cdef int truncate(self, uint64_t to) except -1:
        cdef Segment *s
        while self.count and self.live[self.count - 1].first > to + 1:
            self.drop_newest()
        if self.count:
            s = self.live[self.count - 1]
            if to + 1 - s.first < s.count:
                s.count = to + 1 - s.first
                s.end = offset_of(s, to + 1)
        self.scratch_first = 0
        return 0

    cdef int drop_newest(self) except -1:
        cdef Segment *s
        self.dead = <Segment **>grown(self.dead, self.dead_count + 1, &self.dead_capacity,
                                      sizeof(Segment *), 16)
        self.count -= 1
        s = self.live[self.count]
        s.count = 0
        self.dead[self.dead_count] = s
        self.dead_count += 1
        self.scratch_first = 0
        return self.unmap(s)

    cdef int drop_oldest(self) except -1:
        invariant(self.count > 1, "the active segment is never removed")
        self.remove(self.live[0])
        self.count -= 1
        memmove(self.live, self.live + 1, self.count * sizeof(Segment *))
        return 0

    cdef int remove_dead(self, uint64_t marked) except -1:
        cdef int i
        # Recovery follows the chain of segments up to the newest watermark, so no dead segment is
        # removed until that watermark is past them all.
        for i in range(self.dead_count):
            if self.dead[i].epoch >= marked:
                return 0
        assert all([self.dead[i].epoch < marked for i in range(self.dead_count)]), (
            "the newest watermark must not be in a removed file")
        while (self.dead_count and self.dead[self.dead_count - 1].epoch < marked
               and self.background.has_slots(SLOTS)):
            self.dead_count -= 1
            self.remove(self.dead[self.dead_count])
        return 0

    cdef Segment *active(self) noexcept:
        return self.live[self.count - 1] if self.count else NULL

    cdef int remove(self, Segment *s) except -1:
        self.unmap(s)
        # Do not recycle a file whose length another program has changed.
        if self.io.size(self.io.ctx, s.fd) != <int64_t>s.size or not self.prealloc.recycle(
                s, self.active()):
            self.background.remove(self.prealloc.path(s.epoch), s.fd)
        segment_free(s)
        self.scratch_first = 0
        return 0

    cdef bint rewrite_missing(self, uint64_t epoch) except -1:
        cdef Segment *s
        cdef int i
        if self.prealloc.renaming or self.prealloc.extending:
            return False
        self.prealloc.replace_missing()
        for i in range(self.count):
            s = self.live[i]
            if s.epoch < epoch or not self.prealloc.is_missing(s):
                continue
            if not self.prealloc.rewrite(s):
                return False
            self.unmap(s)                       # the mapping is of the deleted file
            if s == self.active():
                self.begin_mapping(self.map_mode)
                s.map.unwritten = s.size
        return True

    # ------------------------------------------------------------------------------------ reads
    cdef uint64_t bytes_after(self, uint64_t index) noexcept:
        cdef Segment *s
        cdef uint64_t bytes = 0
        cdef int i
        for i in range(self.count - 1, -1, -1):
            s = self.live[i]
            if s.count == 0:
                continue
            if s.first + s.count - 1 <= index:
                break
            bytes += s.end - offset_of(s, max(s.first, index + 1))
        return bytes

    cdef Segment *containing(self, uint64_t index) noexcept:
        cdef int low = 0, high = self.count - 1, middle
        cdef Segment *s
        if self.count == 0 or index < self.live[0].first:
            return NULL
        if index >= self.live[high].first:
            low = high
        while low < high:
            middle = (low + high + 1) >> 1
            if self.live[middle].first <= index:
                low = middle
            else:
                high = middle - 1
        s = self.live[low]
        return s if index - s.first < s.count else NULL

    cdef Segment *segment_of(self, uint64_t epoch) noexcept:
        cdef int i
        for i in range(self.count - 1, -1, -1):
            if self.live[i].epoch == epoch:
                return self.live[i]
        return NULL

    cdef uint64_t live_until(self, uint64_t epoch) noexcept:
        """Return the last live index in the segments up to `epoch`."""
        cdef int i
        for i in range(self.count - 1, -1, -1):
            if self.live[i].epoch <= epoch:
                return self.live[i].first + self.live[i].count - 1
        return self.live[0].first - 1 if self.count else 0

    cdef size_t locate(self, uint64_t first, uint64_t last, size_t max_bytes, int *fd,
                       int64_t *offset, uint64_t *count) noexcept:
        cdef Segment *s = self.containing(first)
        if s == NULL:
            return 0
        fd[0] = s.fd
        offset[0] = <int64_t>offset_of(s, first)
        return measure(s, first, last, max_bytes, count)

    # -------------------------------------------------------------------------------- from files
    cdef int plan(self) except -1:
        """Release all slices. The frames that referenced them have been sent by now."""
        self.slice_count = 0
        self.slice_bytes = 0
        if unlikely(self.scratch_capacity > SCRATCH):       # it was grown for a large record
            free(self.scratch)
            self.scratch = NULL
            self.scratch_capacity = self.scratch_first = 0
        return self.prealloc.plan(self.active())

    cdef bint is_recent(self, const Segment *s) noexcept:
        return s.epoch >= self.live[self.count - 2 if self.count > 1 else 0].epoch

    cdef char *find_slice(self, const Segment *s, uint64_t offset, size_t *left) noexcept:
        cdef Slice *piece
        cdef int i
        for i in range(self.slice_count - 1, -1, -1):
            piece = &self.slices[i]
            if (piece.epoch == s.epoch
                    and piece.offset <= offset < piece.offset + piece.size):
                left[0] = piece.offset + piece.size - offset
                return piece.at + (offset - piece.offset)
        return NULL

    cdef char *read_slice(self, const Segment *s, uint64_t first, size_t size) noexcept:
        cdef Slice *piece
        if self.slice_count == MAX_SLICES or self.slice_bytes + size > SLICE_BUFFER:
            return NULL
        if self.slice_buffer == NULL:
            self.slice_buffer = <char *>malloc(SLICE_BUFFER)
            if self.slice_buffer == NULL:
                return NULL
        piece = &self.slices[self.slice_count]
        piece.epoch = s.epoch
        piece.offset = offset_of(s, first)
        piece.size = size
        piece.at = self.slice_buffer + self.slice_bytes
        if self.read_back(s, first, piece.at, size):
            return NULL
        self.slice_count += 1
        self.slice_bytes += size
        return piece.at

    cdef const char *from_file(self, const Segment *s, uint64_t index,
                               uint64_t written) except NULL:
        cdef uint64_t count
        cdef size_t size
        cdef int fault
        if not self.scratch_first <= index <= self.scratch_last or self.scratch_first == 0:
            self.scratch_first = 0
            size = measure(s, index, max(index, written), SCRATCH, &count)
            self.scratch = <char *>grown(self.scratch, size, &self.scratch_capacity, 1, SCRATCH)
            fault = self.read_back(s, index, self.scratch, size)
            # The fault may be in a later record that was only read ahead, so read this one alone.
            if fault and count > 1:
                size = measure(s, index, index, 0, &count)
                fault = self.read_back(s, index, self.scratch, size)
            if fault:
                self.raise_read_error(s, index, fault)
            self.scratch_first = index
            self.scratch_last = index + count - 1
        return self.scratch + (offset_of(s, index) - offset_of(s, self.scratch_first))

    cdef int crc_in_file(self, const Segment *s, uint64_t index, uint32_t *crc) noexcept:
        cdef Record r
        cdef int fault
        if index < s.first:
            crc[0] = s.anchor_crc
            return 0
        if index != self.cached_index or s.epoch != self.cached_epoch:
            fault = self.read_bytes(s, <char *>&r, sizeof(Record), offset_of(s, index))
            if fault:
                return fault
            if r.index != index:
                return CHANGED
            self.cached_index = index
            self.cached_epoch = s.epoch
            self.cached_crc = r.crc
        crc[0] = self.cached_crc
        return 0

    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF:
        cdef Segment *s = self.containing(index)
        cdef uint32_t crc
        cdef int fault
        if self.count and index == self.live[0].first - 1:
            return self.live[0].anchor_crc
        if unlikely(s == NULL):
            raise InvariantError(f"entry {index} is in no segment of the log")
        fault = self.crc_in_file(s, index, &crc)
        if fault:
            self.raise_read_error(s, index, fault)
        return crc

    cdef int read_back(self, const Segment *s, uint64_t first, char *to, size_t size) noexcept:
        """Read whole records and verify them against disk corruption. Return 0 or a ReadFault.

        If the preceding record is unreadable, the first record's checksum is trusted.
        """
        cdef uint64_t index = first, from_us = coarse_us(self.io)
        cdef const Record *r
        cdef size_t at = 0
        cdef uint32_t crc
        cdef bint chained = self.crc_in_file(s, first - 1, &crc) == 0
        cdef int fault = self.read_bytes(s, to, size, offset_of(s, first))
        self.prealloc.blocked_us += coarse_us(self.io) - from_us
        while at < size and fault == 0:
            r = <const Record *>(to + at)
            if likely(record_check(to + at, size - at, index, 0, crc) == RECORD_OK if chained else
                      r.index == index and sizeof(Record) <= r.length <= size):
                crc = r.crc
                at += padded(r.length)
                index += 1
                chained = True
            else:
                fault = CHANGED
        if fault == 0:
            self.cached_index = index - 1
            self.cached_epoch = s.epoch
            self.cached_crc = crc
        return fault

    cdef int read_bytes(self, const Segment *s, char *to, size_t size, uint64_t offset) noexcept:
        """Return 0 or a ReadFault. A fault in the mapping has no errno, so fall back to pread."""
        cdef size_t at = 0
        cdef int64_t got
        if s.map.at != NULL and self.io.load(self.io.ctx, <Mapping *>&s.map, offset, to, size) == 0:
            return 0
        while at < size:
            got = self.io.pread(self.io.ctx, s.fd, to + at, size - at, offset + at)
            if got <= 0:
                return <int>-got if got < 0 else TRUNCATED
            at += got
        return 0

    cdef int raise_read_error(self, const Segment *s, uint64_t index, int fault) except -1:
        """Raise an error that stops the node. Recovery handles the damage at the next start."""
        if fault > 0:
            self.prealloc.check(fault, "read")
        raise CorruptionError(
            f"{fsdecode(self.prealloc.path(s.epoch))}, offset {offset_of(s, index)}: entry {index} "
            f"{'was lost: the file was truncated' if fault == TRUNCATED else 'was changed'} while "
            "this node had it open; the node stops; check the disk and whether another program "
            "writes to this directory, then restart the node to see what remains")


cdef size_t measure(const Segment *s, uint64_t first, uint64_t last, size_t max_bytes,
                    uint64_t *count) noexcept:
    """Return the size of the records in `s` from `first` that fit in max_bytes, at least one."""
    cdef uint64_t low = first - s.first, high, middle, start, limit
    if last > s.first + s.count - 1:
        last = s.first + s.count - 1
    high = last - s.first
    start = offset_of(s, first)
    limit = start + max_bytes
    while low < high:                           # the last record that ends within the limit
        middle = (low + high + 1) >> 1
        if record_end(s, middle) <= limit:
            low = middle
        else:
            high = middle - 1
    count[0] = low - (first - s.first) + 1
    return record_end(s, low) - start


cdef uint64_t count_read_ahead(Segments segments, const char *record, uint64_t last,
                               size_t max_bytes) noexcept:
    cdef uint64_t first = (<const Record *>record).index, count = 1
    if <size_t>record - <size_t>segments.scratch < segments.scratch_capacity:
        measure(segments.containing(first), first, min(last, segments.scratch_last), max_bytes,
                &count)
    return count


cdef inline uint64_t record_end(const Segment *s, uint64_t i) noexcept:
    return <uint64_t>s.offsets[i + 1] * UNIT if i + 1 < s.count else s.end


cdef void header_encode(char *page, const Segment *s, uint64_t cluster,
                        uint64_t incarnation) noexcept:
    cdef SegmentHeader *h = <SegmentHeader *>page
    h.magic = SEGMENT_MAGIC
    h.format = FORMAT(SEGMENT_FORMAT)
    h.size = s.size
    h.cluster = cluster
    h.incarnation = incarnation
    h.epoch = s.epoch
    h.anchor_index = s.first - 1
    h.anchor_term = s.anchor_term
    h.anchor_crc = s.anchor_crc
    h.crc = header_crc(page, h.format)


cdef inline uint32_t header_crc(const char *page, uint32_t format) noexcept nogil:
    """The format seeds the checksum, so a bit flip in it reads as damage, not a newer format."""
    return crc32c(page + HEADER_CRC_FROM, sizeof(SegmentHeader) - HEADER_CRC_FROM, format - 1)


cdef int header_decode(const char *page, SegmentHeader *out) noexcept:
    cdef int i
    memcpy(out, page, sizeof(SegmentHeader))
    for i in range(PAGE):
        if page[i] != 0:
            break
    else:
        return HEADER_BLANK
    if out.magic != SEGMENT_MAGIC or out.crc != header_crc(page, out.format):
        return HEADER_DAMAGED
    return HEADER_NEWER if out.format > FORMAT(SEGMENT_FORMAT) else 0


cdef uint32_t chain_start(uint64_t cluster) noexcept:
    return crc32c(&cluster, sizeof(cluster), 0)


cdef int segment_grow(Segment *s) except -1:
    s.offsets = <uint32_t *>grown(s.offsets, s.count + 1, &s.capacity, sizeof(uint32_t), 1024)
    return 0
