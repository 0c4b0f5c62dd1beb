# The log's segment files, and the index from entries to file offsets.
#
# The segments of a directory hold one chain of records. Each header has an anchor: the index, term
# and checksum of the entry before the segment's first record. preallocation.pxd provides new files,
# and log.pxd handles buffering and syncing.
#
# Layout of log/<epoch, 16 hex digits>.seg: page 0 is the header, pages 1 and 2 are the sync
# watermarks, and the records follow.
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, unlikely
from dengine._core.disk.preallocation cimport Preallocator, Segment
from dengine._core.disk.worker cimport Worker

cdef enum:
    UNIT = 8                    # record alignment, and the unit of stored offsets
    SEGMENT_FORMAT = 1
    MAX_SLICES = 64             # slices that can be held at once

cdef enum ReadFault:            # errors when reading records back; positive values are errnos
    TRUNCATED = -1              # the file ends before the records
    CHANGED = -2                # the records differ from what was written

cdef enum HeaderFault:
    HEADER_BLANK = 1            # the segment was never used
    HEADER_DAMAGED = 2
    HEADER_NEWER = 3            # it has a newer format

cdef packed struct SegmentHeader:
    uint64_t magic
    uint32_t format
    uint32_t crc                # of the remaining fields
    uint64_t size               # file size in bytes
    uint64_t cluster
    uint64_t incarnation        # of the data directory that it belongs to
    uint64_t epoch
    uint64_t anchor_index       # the entry before the first record
    uint64_t anchor_term
    uint32_t anchor_crc
    uint32_t zero


ctypedef struct Slice:
    # Records read from a file to be sent or applied. Valid until the next `plan`.
    uint64_t epoch              # of their segment
    uint64_t offset             # file offset of at[0]
    size_t size
    char *at


cdef class Segments:
    cdef const Io *io
    cdef Worker background
    cdef readonly Preallocator prealloc
    cdef uint64_t cluster
    cdef uint64_t incarnation
    cdef int map_mode                       # MapMode; nothing is mapped before `begin_mapping`
    cdef Segment **live                     # ordered by epoch
    cdef int count
    cdef size_t capacity
    cdef Segment **dead                     # truncated away; their files await removal
    cdef int dead_count
    cdef size_t dead_capacity
    cdef char *scratch                      # records read from a file
    cdef size_t scratch_capacity
    cdef uint64_t scratch_first             # index of the first one; 0: empty
    cdef uint64_t scratch_last
    cdef char *slice_buffer                 # backs `slices`; NULL if not used recently
    cdef size_t slice_bytes                 # bytes of it that are in use
    cdef Slice slices[MAX_SLICES]
    cdef int slice_count
    cdef uint64_t cached_index              # the last entry read from a file, or 0
    cdef uint64_t cached_epoch              # of its segment
    cdef uint32_t cached_crc

    cdef int open(self, const Io *io, bytes directory, uint64_t cluster, uint64_t incarnation,
                  uint64_t segment_bytes, Worker background) except -1
    cdef int close(self) except -1          # after the flusher has stopped

    # Map the two newest segments from now on, if `mode` and the kernel allow it.
    cdef void begin_mapping(self, int mode) noexcept
    cdef bint is_mapped(self) noexcept      # whether the active segment is mapped

    # Modifications
    # Add a segment anchored at entry `last`, with space for a record of `size` bytes.
    cdef Segment *roll_to(self, size_t size, uint64_t last, uint64_t term,
                          uint32_t crc) except NULL
    cdef int push(self, Segment *s) except -1
    cdef int truncate(self, uint64_t to) except -1              # discard entries after `to`
    cdef int drop_oldest(self) except -1                        # remove a compacted segment
    cdef int drop_newest(self) except -1                        # move it to `dead`
    # Remove the dead segments once the newest watermark on disk (epoch `marked`) is past them all.
    cdef int remove_dead(self, uint64_t marked) except -1
    # Free an unlisted, obsolete segment. Its file is recycled or deleted in the background.
    cdef int remove(self, Segment *s) except -1
    # Write the segments from `epoch` on again if their files were deleted, and replace deleted
    # spare files. No job may be writing. Return False if that must be retried.
    cdef bint rewrite_missing(self, uint64_t epoch) except -1

    cdef int plan(self) except -1           # every step: release slices and run preallocation
    cdef Segment *active(self) noexcept     # the last segment, or NULL

    # Reads
    cdef uint64_t bytes_after(self, uint64_t index) noexcept    # size of the records after `index`
    cdef Segment *containing(self, uint64_t index) noexcept     # NULL if there is no such record
    cdef Segment *segment_of(self, uint64_t epoch) noexcept
    cdef uint64_t live_until(self, uint64_t epoch) noexcept
    # Find the file range of records from `first` up to `last` and about max_bytes, at least one.
    # Return its size, or 0 if no segment contains `first`.
    cdef size_t locate(self, uint64_t first, uint64_t last, size_t max_bytes, int *fd,
                       int64_t *offset, uint64_t *count) noexcept
    # Return a record of `s`, reading ahead up to `written`. Valid until the next call. May raise
    # StorageError.
    cdef const char *from_file(self, const Segment *s, uint64_t index,
                               uint64_t written) except NULL
    # Return whether `s` is one of the two newest segments. These are usually in the page cache, so
    # the driver reads them itself.
    cdef bint is_recent(self, const Segment *s) noexcept
    # Read `size` bytes of records from `first`, valid until the next `plan`. Return NULL on a read
    # error or if the slice buffer is full; callers that can wait then use the background worker.
    cdef char *read_slice(self, const Segment *s, uint64_t first, size_t size) noexcept
    # Return the bytes at `offset` from an existing slice and set `left`, or return NULL.
    cdef char *find_slice(self, const Segment *s, uint64_t offset, size_t *left) noexcept
    # Read the checksum of a written record. Return 0 or a ReadFault.
    cdef int crc_in_file(self, const Segment *s, uint64_t index, uint32_t *crc) noexcept
    # Return the checksum of a record or of the log's anchor. May raise StorageError.
    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF

    # private
    cdef int unmap(self, Segment *s) except -1
    cdef int read_bytes(self, const Segment *s, char *to, size_t size, uint64_t offset) noexcept
    cdef int read_back(self, const Segment *s, uint64_t first, char *to, size_t size) noexcept
    cdef int raise_read_error(self, const Segment *s, uint64_t index, int fault) except -1


cdef size_t measure(const Segment *s, uint64_t first, uint64_t last, size_t max_bytes,
                    uint64_t *count) noexcept
# Return how many records lie back to back from `record`, up to entry `last` and about max_bytes.
# That is 1 unless the latest call of `from_file` returned it.
cdef uint64_t count_read_ahead(Segments segments, const char *record, uint64_t last,
                               size_t max_bytes) noexcept

# Encode or decode a segment header. header_decode returns 0 or a HeaderFault.
cdef void header_encode(char *page, const Segment *s, uint64_t cluster,
                        uint64_t incarnation) noexcept
cdef int header_decode(const char *page, SegmentHeader *out) noexcept

cdef int segment_grow(Segment *s) except -1

# Return the checksum that seeds the first record of a cluster's log.
cdef uint32_t chain_start(uint64_t cluster) noexcept

cdef inline uint64_t offset_of(const Segment *s, uint64_t index) noexcept:
    """Return the file offset of record `index`."""
    return <uint64_t>s.offsets[index - s.first] * UNIT

cdef inline int segment_add_record(Segment *s, uint64_t offset) except -1:
    """Add the record at `offset` to the segment's index."""
    if unlikely(s.count == s.capacity):
        segment_grow(s)
    s.offsets[s.count] = <uint32_t>(offset // UNIT)
    s.count += 1
    return 0
