# Segments: where records lie.
#
# Files of one directory, each with a header and an anchor, hold the records of one chain. Where a
# record is found again is decided here. Which file is next is supply's; it knows no tail, no sync
# and no strategy: log.pxd does.
#
# Segment file log/<epoch, 16 hex digits>.seg: page 0 the header, pages 1 and 2 the marks, then
# records.
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, unlikely
from dengine._core.disk.preallocation cimport Segment, Supply
from dengine._core.disk.worker cimport Worker

cdef enum:
    UNIT = 8                    # records are aligned to it; offsets are kept in it
    SEGMENT_FORMAT = 1
    LENT = 64                   # pieces of files that are lent at once

cdef enum ReadFault:            # of records that are read back; above 0: an errno
    CUT_SHORT = -1              # the file ends before them
    CHANGED = -2                # they are not what was written

cdef packed struct SegmentHeader:
    uint64_t magic
    uint32_t format
    uint32_t crc                # of what follows
    uint64_t size               # bytes of the file
    uint64_t cluster
    uint64_t incarnation        # of the data directory that it belongs to
    uint64_t epoch
    uint64_t anchor_index       # the entry before the first record
    uint64_t anchor_term
    uint32_t anchor_crc
    uint32_t zero


ctypedef struct Lent:
    # Records read from a file, for whoever sends or applies them: there until the next `plan`.
    uint64_t epoch              # of their segment
    uint64_t offset             # in its file, of at[0]
    size_t size
    char *at


cdef class Segments:
    cdef const Io *io
    cdef Worker preparer
    cdef readonly Supply supply
    cdef uint64_t cluster
    cdef uint64_t incarnation
    cdef int map_mode                       # MapMode; none is mapped before `begin_mapping`
    cdef Segment **live                     # by epoch
    cdef int count
    cdef size_t capacity
    cdef Segment **dead                     # cut off; their files go at the next start
    cdef int dead_count
    cdef size_t dead_capacity
    cdef char *scratch                      # records read from a file
    cdef size_t scratch_capacity
    cdef uint64_t scratch_first             # index of the first one; 0: empty
    cdef uint64_t scratch_last
    cdef char *shelf                        # what is lent; NULL: nothing was for a while
    cdef size_t shelf_size                  # bytes of it that are in use
    cdef Lent lent[LENT]
    cdef int lent_count
    cdef uint64_t seen                      # the last entry that was read back; 0: none
    cdef uint64_t seen_epoch                # of its segment
    cdef uint32_t seen_crc

    cdef int open(self, const Io *io, bytes directory, uint64_t cluster, uint64_t incarnation,
                  uint64_t segment_bytes, Worker preparer) except -1
    cdef int close(self) except -1          # after the flusher has stopped

    # From now on the two newest segments are mapped, where `mode` and the kernel allow it.
    cdef void begin_mapping(self, int mode) noexcept
    cdef bint is_mapped(self) noexcept      # the segment that the log ends in

    # Changes
    # A segment with room for one record of `size` bytes, anchored at entry `last`.
    cdef Segment *roll_to(self, size_t size, uint64_t last, uint64_t term,
                          uint32_t crc) except NULL
    cdef int push(self, Segment *s) except -1
    cdef int keep(self, uint64_t to) except -1                  # what is above `to` is dead
    cdef int drop_oldest(self) except -1                        # nothing needs it any more
    cdef int cut_off(self) except -1                            # the newest segment is dead
    # A segment that nothing needs any more and no list holds: its file goes, in the preparer.
    # Files of dead segments go, once the newest mark on the disk, `marked`, is in none of them.
    cdef int bury(self, uint64_t marked) except -1
    cdef int remove(self, Segment *s) except -1

    cdef int plan(self) except -1           # each turn: what was lent is taken back
    cdef Segment *active(self) noexcept     # that the log ends in; NULL: none

    # Reads
    cdef uint64_t bytes_behind(self, uint64_t index) noexcept   # of the records behind that one
    cdef Segment *holder(self, uint64_t index) noexcept         # NULL: none has that record
    cdef Segment *segment_of(self, uint64_t epoch) noexcept
    cdef uint64_t live_until(self, uint64_t epoch) noexcept
    # Where records from `first` lie in their file, up to `last` and about max_bytes, at least one.
    # Returns bytes, 0: none is there.
    cdef size_t place(self, uint64_t first, uint64_t last, size_t max_bytes, int *fd,
                      int64_t *offset, uint64_t *count) noexcept
    # A record of `s`, and those behind it up to `written`. Valid until the next call. Raises
    # StorageError.
    cdef const char *from_file(self, const Segment *s, uint64_t index,
                               uint64_t written) except NULL
    # Is a turn to read it itself? One of the two newest: the kernel has it in memory, mostly.
    cdef bint recent(self, const Segment *s) noexcept
    # `size` bytes of records from `first`, until the next `plan`. NULL: they cannot be read, or too
    # much is lent; who can wait asks the preparer.
    cdef char *lend(self, const Segment *s, uint64_t first, size_t size) noexcept
    # What is lent and holds this place, and how many bytes of it; NULL: nothing.
    cdef char *lent_at(self, const Segment *s, uint64_t offset, size_t *left) noexcept
    # The checksum of a written record. 0, or a ReadFault.
    cdef int crc_in_file(self, const Segment *s, uint64_t index, uint32_t *crc) noexcept
    # The same, also of the entry before the first record. Raises StorageError.
    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF

    # private
    cdef int unmap(self, Segment *s) except -1
    cdef int read_bytes(self, const Segment *s, char *to, size_t size, uint64_t offset) noexcept
    cdef int read_back(self, const Segment *s, uint64_t first, char *to, size_t size) noexcept
    cdef int complain(self, const Segment *s, uint64_t index, int fault) except -1


cdef size_t measure(const Segment *s, uint64_t first, uint64_t last, size_t max_bytes,
                    uint64_t *count) noexcept

# Pages of a segment <-> structs. header_decode: 0; 1: blank, never opened; 2: damaged; 3: a newer
# format.
cdef void header_encode(char *page, const Segment *s, uint64_t cluster,
                        uint64_t incarnation) noexcept
cdef int header_decode(const char *page, SegmentHeader *out) noexcept

cdef int segment_grow(Segment *s) except -1

# What the first record of a cluster's log is chained to.
cdef uint32_t chain_start(uint64_t cluster) noexcept

cdef inline uint64_t offset_of(const Segment *s, uint64_t index) noexcept:
    """Where its record `index` starts in the file."""
    return <uint64_t>s.offsets[index - s.first] * UNIT

cdef inline int segment_note(Segment *s, uint64_t offset) except -1:
    """One more record, at `offset`."""
    if unlikely(s.count == s.capacity):
        segment_grow(s)
    s.offsets[s.count] = <uint32_t>(offset // UNIT)
    s.count += 1
    return 0
