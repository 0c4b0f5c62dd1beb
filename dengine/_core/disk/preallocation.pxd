# Preallocation of log segments.
#
# Chooses the size of the next segment and when to create it. Calls from the driver never sync or
# wait for a worker:
#
#   - The allocator thread creates the next file early, without a sync. The log may use it from then
#     on. Its name and length are durable after the flusher's first sync of it at the latest.
#   - The background worker zero-fills it in parts as the log grows, which makes later syncs
#     cheaper. It stops as soon as the log takes the file.
#   - A write that can wait does so while the file is being created (`is_ready`). Otherwise the
#     driver allocates a file itself.
#
# log/<epoch, 16 hex digits>.seg.new is a file being created. log/reserve is a zero-filled file that
# becomes the next segment when the disk is full. It takes deletes and the no-ops of later terms,
# and grows with the segment size.
#
# Invariants:
# - No record enters a file until all its blocks are allocated, so an append cannot run out of
#   space.
# - A file's name is durable before any sync of it counts. The kernel may report a failed sync of
#   the directory to only one thread, so the workers sync it under a lock, and a failure is final
#   for all.
# - The reserve's rename is synced before a record is written, as recovery assumes that it is empty.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, Job, Mapping
from dengine._core.disk.budget cimport Budget
from dengine._core.disk.jobs cimport LogDirectory
from dengine._core.disk.worker cimport Worker

cdef enum:
    FULL_RETRY_US = 1000000     # retry interval while the disk is full

ctypedef struct Segment:
    uint64_t epoch
    uint64_t size               # file size in bytes
    int fd
    uint64_t first              # index of its first record
    uint64_t count              # live records
    uint64_t end                # offset after the last record
    uint64_t anchor_term
    uint32_t anchor_crc
    uint32_t format             # set for segments found by recovery
    uint32_t *offsets           # of each record, in units of 8 bytes
    size_t capacity
    Mapping map                 # only the two newest segments are mapped, if any


cdef class Preallocator:
    cdef const Io *io
    cdef bytes directory
    cdef LogDirectory log_dir               # the same directory, as shared by the workers
    cdef Budget budget
    cdef Worker allocator                   # dedicated, so that no slow job delays an allocation
    cdef Worker background
    cdef uint64_t segment_bytes             # maximum segment size
    cdef uint64_t part                      # bytes zero-filled at a time
    cdef Segment *prepared                  # the next segment, or NULL
    cdef uint64_t zeroed                    # bytes of it that are zero-filled or being filled
    cdef uint64_t zeroed_from               # end of the active segment when it was requested
    cdef uint64_t zeroed_at                 # end of the active segment at the last zero-fill job
    cdef uint64_t dir_synced_epoch          # files up to this epoch have durable names
    cdef Job *zeroing                       # job in flight, tagged with the epoch, or NULL
    cdef Job *creating                      # likewise
    cdef uint64_t creating_size             # size of that file; the allocator owns the job itself
    # Nothing may be written to the log while either of these is set:
    cdef bint overwriting                   # zeros are being written to the active segment
    cdef bint renaming                      # the active segment is still named "reserve"
    cdef uint64_t next_epoch
    cdef uint64_t next_size
    cdef Segment *reserve                   # its epoch is 0 until it is taken
    cdef bint extending                     # the allocator is extending the reserve
    cdef bint dropping_reserve              # the background worker may still be removing it
    # The next segment or the reserve could not be created, so only existing files can be used.
    cdef bint full
    cdef int full_errno                     # the errno that set `full`
    cdef int error                          # errno of the latest StorageError raised by `check`
    cdef uint64_t retry_us                  # no retry before this time; 0 after a success
    cdef bint needs_zeros                   # the file system does not support fallocate
    cdef uint64_t full_count                # times that the log became full
    cdef uint64_t stalls                    # times that the log had to wait for a segment
    cdef uint64_t stall_us                  # total duration of those stalls
    cdef uint64_t stalled_us                # since when a write has waited for a file, or 0
    cdef uint64_t recycled                  # segments created by reusing old files
    cdef uint64_t blocked_us                # time that the driver spent in blocking system calls
    # Called in a step, before deleted files are written again. It creates their directory, or
    # returns False if the node's whole directory was deleted.
    cdef object may_rewrite

    cdef int open(self, const Io *io, bytes directory, uint64_t segment_bytes,
                  Worker background) except -1
    cdef int close(self) except -1          # after its workers have stopped
    cdef int check(self, int error, str what) except -1         # raises StorageError
    cdef bint has_full_disk(self) noexcept  # it is full, and not for lack of descriptors or memory
    cdef str shortage(self)                 # why it is full, as in "this node stops because ..."
    # At startup, open or create the reserve. If that fails, the log is full.
    cdef int open_reserve(self) except -1
    # In the methods below, `active` is the log's last segment, or NULL.
    # Return False while the file for a record of `size` bytes is being created; retry after `reap`.
    cdef bint is_ready(self, size_t size, const Segment *active) except -1
    # Prepare a file for `size` bytes of records now if none is ready. Return False if full.
    cdef bint ensure_prepared(self, size_t size, const Segment *active) except -1
    # Return whether the budget allows a file for a large record. A refusal does not mark the log
    # full, because the leader would step down and its successor would face the same record.
    cdef bint can_afford(self, size_t size, const Segment *active) noexcept
    # Prepare a small file for a full log, using space reserved for the next snapshot. The log
    # stays full.
    cdef int overdraw(self, size_t size) except -1
    # Return the next segment, with space for a record of `size` bytes. The caller takes ownership.
    cdef Segment *take(self, size_t size, const Segment *active) except NULL
    cdef int plan(self, const Segment *active) except -1        # every step: submit due jobs
    cdef int reap(self) except -1                               # collect the allocator's jobs
    cdef int on_zeroed(self, const Job *job) except -1          # handle a finished ZEROS job
    cdef Worker blocking_worker(self)       # the worker that writes are waiting for, or None
    cdef void grow(self, uint64_t size) noexcept
    cdef uint64_t due_size(self) noexcept   # size of the next segment given the current free space
    # Try to reuse the obsolete segment `s` as the next file. If False, the caller still owns it.
    cdef bint recycle(self, const Segment *s, const Segment *active) except -1
    # Remove the reserve of a full log so that a snapshot fits. It is recreated afterwards.
    cdef int drop_reserve(self) except -1
    cdef bytes path(self, uint64_t epoch)

    # For files that another program has deleted. These block, and may raise StorageError.
    cdef bint is_missing(self, const Segment *s) except -1
    cdef int replace_missing(self) except -1        # the directory, next segment and reserve
    # Copy the open file to its old name, keeping its descriptor. Return False after a shortage.
    cdef bint rewrite(self, const Segment *s) except -1

    # Handle a resource shortage: mark the log full and schedule a retry. `needed` means that the
    # file is required now. Raise StorageError for any other errno.
    cdef int on_shortage(self, int error, str what, bint needed) except -1

    # private
    cdef int request_file(self, uint64_t min_size, const Segment *active) except -1
    cdef int init_create_job(self, Job *job, uint64_t epoch, uint64_t size, bytes old) except -1
    cdef int on_created(self, const Job *job) except -1
    cdef int zero_more(self, const Segment *active) except -1
    cdef bint stop_zeros(self) noexcept
    cdef bint fits(self, size_t size) except -1
    cdef int discard(self, uint64_t epoch, int fd) except -1
    cdef int discard_prepared(self) except -1
    cdef Segment *create_inline(self, uint64_t epoch, uint64_t size, uint64_t min_size,
                                int *error) except? NULL
    cdef int prepare_inline(self, uint64_t min_size, const Segment *active) except -1
    cdef uint64_t reserve_size(self) noexcept
    cdef int extend_reserve(self) except -1
    cdef int on_extended(self, const Job *job) except -1
    cdef Segment *take_reserve(self, uint64_t min_size) except NULL


cdef Segment *segment_new(uint64_t epoch, uint64_t size, int fd) except NULL
cdef void segment_free(Segment *s) noexcept
# Return whether an errno is a shortage of space, descriptors or memory, which loses no data.
cdef bint is_shortage(int error) noexcept
