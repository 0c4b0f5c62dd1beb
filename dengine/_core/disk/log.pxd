# The write-ahead log. Records are encoded once and written in batches: in MemFirst by copying into
# the mapped segment, otherwise with pwritev. Recent records are read from the in-memory tail, older
# ones from the mapping or the file.
#
# This module tracks which records are written and which are synced; segments.pxd tracks where they
# are stored. Only the driver uses it, with the GIL held. Jobs for the flusher are self-contained.
#
# DiskFirst never writes through the mapping, because each fsync would write-protect the page again.
# In MemFirst, a page that is not cached is written whole with pwrite, so that no page fault reads
# the disk during a step. Every fsync checks the file's length, as a store past the end need not
# fault.
#
# In MemFirst, the first unsynced write schedules a delayed fsync. The driver publishes its position
# and then checks whether the job has started. The flusher marks the job as started and then reads
# the position. Both need a full fence in between, or the last write of a burst could stay unsynced.
#
# A record can exceed the reserve, so `can_append` checks for space before every append, and keeps
# the last 64 KiB for the no-ops of later terms. Overwriting can need space too, if a reflink copy
# shares the blocks. That write and all jobs behind it are then retried every second.
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport (RECORD_HEADER, SPACE_NONE, DiskSpace, Io, Job, Position,
                                            likely)
from dengine._core.disk.jobs cimport SyncState
from dengine._core.disk.preallocation cimport Preallocator, Segment
from dengine._core.disk.recovery cimport RecoveredLog
from dengine._core.disk.segments cimport Segments
from dengine._core.disk.worker cimport Worker

cdef enum:
    SMALL = 512                 # records up to this size may use the space kept for no-ops

ctypedef struct Tail:
    # Buffer of a segment's unwritten or just written records. Appendable until it is in flight.
    Segment *segment
    uint64_t offset             # file offset of data[0]
    size_t size
    size_t written              # bytes of it already in the file
    size_t capacity
    char *data
    uint64_t last               # index of its last record; 0: none
    uint64_t term               # of that record
    uint32_t crc
    bint in_flight              # owned by a job, and therefore immutable
    char *page                  # header page to be written with it, or NULL
    Tail *next


cdef class Log:
    cdef const Io *io
    cdef readonly Segments segments
    cdef readonly Preallocator prealloc     # same as segments.prealloc
    # set by the caller
    cdef uint8_t strategy
    cdef uint64_t threshold                 # entries, MemFirst
    cdef uint64_t interval_us               # MemFirst; 0: sync at once
    cdef uint64_t max_unflushed_us
    cdef bint shared                        # the latest configuration has other voters

    cdef uint64_t last                      # newest index
    cdef uint64_t last_term
    cdef uint32_t last_crc
    cdef uint64_t written                   # last index written to the page cache
    cdef uint64_t synced                    # last index synced to disk
    # Index of the newest no-op or configuration entry. These are acknowledged only once synced.
    cdef uint64_t noop
    cdef uint64_t first_noop                # the oldest such entry that may be unsynced
    # Since when written or submitted data has been waiting for a sync, or 0.
    cdef uint64_t unsynced_us
    cdef uint64_t bytes_written
    cdef Tail *oldest
    cdef Tail *filling
    cdef Tail *spare
    cdef bint must_roll                     # do not append to the last segment
    cdef bint skipped                       # a sync was skipped for lack of space
    cdef uint64_t late                      # number of the newest delayed SYNC job, or 0
    cdef uint64_t late_epoch                # of its segment
    cdef uint64_t synced_epoch              # epoch of the segment covered by the newest sync
    cdef uint64_t marked_epoch              # the same for the previous sync, which has a watermark
    cdef SyncState sync_state

    # Open the recovered log for reading. No file is modified yet.
    cdef int open(self, RecoveredLog found) except -1
    # Make the log appendable and remove stale files. The caller must first set `shared` and, if
    # entries are missing, persist the recovering flag.
    cdef int activate(self, RecoveredLog found) except -1
    cdef int close(self) except -1          # after the flusher has stopped
    cdef uint64_t first(self) noexcept      # index of the oldest record

    # Modifications. All may raise StorageError.
    cdef uint64_t append(self, uint64_t term, uint8_t kind, const char *payload, size_t n) except 0
    # Append an already validated record received from the leader.
    cdef int append_record(self, const char *record) except -1
    cdef int truncate(self, uint64_t to) except -1
    # Drop the records that a full disk rejected, provided that recovery cannot find any of them.
    # Return whether they were dropped. No job may be in flight.
    cdef bint retract(self) except -1
    # Write the appended records, inline or through jobs. `commit` is recorded in the watermarks.
    cdef int write(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    # At startup, unshare the blocks that will be overwritten from any copy of this directory.
    cdef int unshare(self) except -1
    # Return whether log and hard state writes are suspended because one ran out of space, or a
    # file of the log was deleted. In that case, write it again as soon as the flusher is idle.
    cdef bint is_stuck(self, Worker flusher, uint64_t now_us) except -1
    # Discard all records because a snapshot replaced them. None may be in flight.
    cdef int restart(self, uint64_t index, uint64_t term, uint32_t crc) except -1
    # Remove whole segments up to entry `to`, which a snapshot covers, and return whether any were
    # removed. Up to `spare` bytes of entries after `needed` are kept for lagging peers.
    cdef bint compact(self, uint64_t to, uint64_t needed, uint64_t spare) except -1
    cdef int finished(self, const Job *job, uint64_t now_us) except -1      # handle a flusher job
    # Raise InvariantError if the flusher has stopped on a violated invariant. Call this before
    # taking any of its errors for a failure of the disk.
    cdef int check_flusher(self) except -1
    # Return whether `size` bytes of records can be appended, after a truncation if `cut`. True
    # guarantees space in the active segment, a prepared one or the reserve. May allocate a file.
    cdef bint can_append(self, size_t size, bint cut) except -1
    # The same for a full log and records that are needed to free space. These may use the space
    # reserved for the next snapshot.
    cdef bint can_append_urgent(self, size_t size, bint cut) except -1
    # Return the current DiskSpace. A full log accepts data again once everything is written and
    # both the next segment and the reserve exist.
    cdef DiskSpace update_disk_space(self) except? SPACE_NONE
    # Return the highest index that this node may acknowledge under its persistence strategy.
    cdef uint64_t durable(self, uint64_t now_us) except? 0

    # Find contiguous records from `first` up to `last` and about max_bytes, at least one. The two
    # newest segments may be read from disk. Return the size, or 0 if the background worker must
    # read them. The bytes are valid until the next modification or `plan`.
    cdef size_t span(self, uint64_t first, uint64_t last, size_t max_bytes, const char **at,
                     uint64_t *count) noexcept
    # Find the file range of written records from `first` up to `last` and about max_bytes, at least
    # one. Return its size, or 0 if the log does not contain `first`.
    cdef size_t locate(self, uint64_t first, uint64_t last, size_t max_bytes, int *fd,
                       int64_t *offset, uint64_t *count) except? 0
    cdef const char *record(self, uint64_t index) except NULL   # from memory or from its file
    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF

    # private
    cdef void end_of(self, const Segment *s, uint64_t commit, Position *to) noexcept
    cdef uint64_t term_of(self, uint64_t index) except? 0
    cdef char *in_memory(self, Segment *s, uint64_t offset, size_t *left) noexcept
    cdef const char *find_record(self, uint64_t index) except NULL
    cdef void track_noop(self) noexcept
    cdef char *reserve_record(self, size_t size) except NULL
    cdef int appended(self, size_t size, uint64_t term, uint32_t crc) except -1
    cdef int discard_after(self, uint64_t to) except -1
    cdef bint has_space_for(self, size_t size, bint cut) noexcept
    cdef int write_records(self, const Tail *t, uint64_t now_us) noexcept
    cdef int roll(self, size_t size) except -1
    cdef int open_tail(self, Segment *s) except -1
    # Return False if the disk is full.
    cdef bint write_inline(self, Tail *t, uint64_t commit, uint64_t now_us) except -1
    cdef int failed(self, int error) except -1
    cdef int submit(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    cdef int request_sync(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    cdef int sync_before_roll(self, Worker flusher, Tail *t, uint64_t commit,
                              uint64_t now_us) except -1
    cdef int sync_skipped(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    cdef void position(self, const Tail *t, uint64_t commit, Position *to) noexcept
    cdef void retire(self) noexcept


cdef inline bint fits_in_active(Log log, size_t size) noexcept:
    """Return whether a record of `size` bytes fits in the active segment."""
    cdef const Tail *t = log.filling
    return likely(t != NULL and not log.must_roll and t.segment.end + size <= t.segment.size)


cdef inline size_t space_for(size_t payload) noexcept:
    """Return the size to pass to `can_append` for a command, which may not use no-op space."""
    return max(padded(RECORD_HEADER + payload), <size_t>SMALL + 1)


cdef inline bint has_file_for(Log log, size_t payload) except -1:
    """Return False while the file for this entry is being created. Callers should wait if able."""
    cdef size_t size = padded(RECORD_HEADER + payload)
    return fits_in_active(log, size) or log.prealloc.is_ready(size, log.segments.active())
