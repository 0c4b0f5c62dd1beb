# Disk jobs, which workers run one at a time without the GIL. For the threads, see worker.pxd.
#
# A sync watermark ("mark" in names) records the log position that the last completed sync reached.
# Each segment has two watermark pages, which are written alternately.
#
# A watermark is written with the next sync, so it is always true. After a segment's first sync, one
# also goes into the previous segment, or losing the newest file would erase all evidence of it. A
# watermark records whether other voters exist: the log of a cluster's founder begins with only
# itself as a member, so damage could otherwise make it lead a cluster of one.
#
# The thread that sees a failed write or sync first records that in the kernel (hard_state.pxd),
# which needs no disk. The flusher then saves it in `meta`, or failing that in a file in /dev/shm.
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t

from dengine._core.base.histogram cimport Histogram
from dengine._core.base.interfaces cimport PAGE, Io, Job, Position, iovec

cdef enum:
    SEGMENT_DATA = 3 * PAGE     # a header and two watermarks precede the first record

cdef extern from "<errno.h>" nogil:
    enum: ENOTRECOVERABLE

cdef extern from "<pthread.h>" nogil:
    ctypedef struct pthread_mutex_t:
        pass
    int pthread_mutex_init(pthread_mutex_t *, void *)
    int pthread_mutex_destroy(pthread_mutex_t *)
    int pthread_mutex_lock(pthread_mutex_t *)
    int pthread_mutex_unlock(pthread_mutex_t *)

ctypedef struct LogDirectory:
    # The segment directory, which all three workers sync. The kernel may report a failed sync to
    # only one of them, so they sync under a lock and never again after a failure.
    const char *path
    pthread_mutex_t lock
    bint failed                 # under `lock`

ctypedef struct HardState:
    # Everything needed to persist the recovering flag as soon as a write or sync fails. Owned by
    # the thread that runs the jobs, except `fd`, which is constant while the log is open.
    int fd                      # of the file `meta`
    bint failure_saved          # saving the recovering flag has been attempted
    char page[PAGE]             # the most recently saved slot
    void (*set_recovering)(char *page) noexcept nogil   # turns it into the next slot, flag set
    const char *marker          # in-memory file to create if the flag cannot be saved

ctypedef struct SyncState:
    # Owned by the thread that runs the jobs, except `written`.
    Position done               # last completed sync
    int fd                      # of the segment that contains `done`
    # The first sync of a segment whose epoch is above `dir_synced_epoch` also syncs the directory.
    # The driver writes `dir_synced_epoch` with release.
    LogDirectory *log_dir
    uint64_t dir_synced_epoch
    bint fresh                  # `done` is not yet recorded in a watermark
    # errno of a failed write or sync, set with release by any thread, including the driver. No
    # further I/O is attempted once it is set.
    uint64_t failed
    # After a violated invariant, `failed` is ENOTRECOVERABLE. If a job found it, this is its text.
    const char *violated
    # errno of an overwrite that ran out of space (on a copy-on-write file system). That write and
    # all later ones must be redone after the driver resets this to 0, which it only does while no
    # job is queued. EIDRM: the same, because a file was deleted.
    uint64_t stuck
    HardState *hard             # NULL: failures are not persisted
    uint64_t sequence           # of the newest watermark
    uint64_t syncs              # counters: written with release, read by the driver with acquire
    uint64_t sync_bytes         # bytes of the pages flushed by syncs, including watermarks
    uint64_t longest_us
    Histogram took              # sync durations, accessed like the counters
    # The written position, published by the driver for delayed syncs under a seqlock (odd during an
    # update). Only the driver may read `written` directly.
    uint64_t written_lock
    Position written

cdef void publish(SyncState *m, const Position *p) noexcept nogil           # called by the driver
cdef void read_written(SyncState *m, Position *to) noexcept nogil           # called by the flusher

# Run one job and set job.error. A sync first writes the watermark of the previous sync.
cdef void run(Job *job, const Io *io) noexcept nogil
# Write up to 4 buffers completely, continuing after short writes. Return 0 or an errno.
cdef int write_all(const Io *io, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil
# Write and sync the watermark if it is out of date (m.fresh). Return 0 or an errno.
cdef int refresh_mark(SyncState *m, const Io *io) noexcept nogil
# Return whether the file has become shorter than `size`. The log reports that as ENODATA.
cdef bint is_truncated(const Io *io, int fd, uint64_t size) noexcept nogil
# Return whether the file is truncated and a write up to `end` would hide that from the next sync.
cdef bint hides_truncation(const Io *io, int fd, uint64_t end, uint64_t size) noexcept nogil
# Return whether an errno means that the disk is full. Such an error loses no data.
cdef bint is_disk_full(int error) noexcept nogil
# After a failed write or sync, acknowledged entries may be lost and the next start must know.
# Any thread may call `fail`; later jobs then do nothing except persist the failure. Only the thread
# that runs the jobs may call `persist_failure`, which saves the recovering flag.
cdef void fail(SyncState *m, const Io *io, int error) noexcept nogil
cdef void persist_failure(HardState *h, const Io *io) noexcept nogil

cdef packed struct MarkPage:
    uint32_t magic
    uint32_t crc                # of the remaining fields
    uint64_t sequence
    uint64_t epoch
    uint64_t offset
    uint64_t index
    uint64_t term
    uint64_t commit
    uint32_t record_crc
    uint32_t shared

# Encode or decode a watermark page. mark_decode returns 0 if the page is valid.
cdef void mark_encode(char *page, const Position *p, uint64_t sequence) noexcept nogil
cdef int mark_decode(const char *page, Position *out, uint64_t *sequence) noexcept nogil
