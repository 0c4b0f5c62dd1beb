# What the worker threads run: one job at a time, without the GIL. It knows nothing of threads, see
# worker.pxd.
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, Job, PAGE, Position, iovec
from dengine._core.base.histogram cimport Histogram

cdef enum:
    SEGMENT_DATA = 3 * PAGE     # header and two marks come before the first record

cdef extern from "native.h" nogil:
    uint64_t load_acquire(const uint64_t *at)
    void store_release(uint64_t *at, uint64_t x)
    int32_t add_acq_rel(int32_t *at, int32_t x)
    void fence_full()
    void copy_release(void *to, const void *from_, uint64_t n)
    void copy_acquire(void *to, const void *from_, uint64_t n)

cdef extern from "<pthread.h>" nogil:
    ctypedef struct pthread_mutex_t:
        pass
    int pthread_mutex_init(pthread_mutex_t *, void *)
    int pthread_mutex_destroy(pthread_mutex_t *)
    int pthread_mutex_lock(pthread_mutex_t *)
    int pthread_mutex_unlock(pthread_mutex_t *)

ctypedef struct Folder:
    # The directory of the segments, which all three workers sync. The kernel may tell only one of
    # them that a sync has failed. So they sync one at a time, and none does after a failure.
    const char *path
    pthread_mutex_t lock
    bint failed                 # under `lock`

ctypedef struct HardState:
    # What it takes to save doubt at once when a write or a sync fails. Owned by whoever runs the
    # jobs, but for `fd`, which stays as it is while the log is open.
    int fd                      # of the file `meta`
    bint told                   # doubt was saved, as far as that went
    char page[PAGE]             # the slot that was saved last
    void (*doubt)(char *page) noexcept nogil        # makes it the next slot, in doubt
    const char *notice          # a file on no disk, for when that cannot be saved either

ctypedef struct Marks:
    # Owned by whoever runs the jobs, except `written`.
    Position done               # last completed sync
    int fd                      # of the segment that `done` lies in
    # The directory of the segments is synced with the first sync of each whose epoch is above
    # `named`, which the turn writes with release.
    Folder *folder
    uint64_t named
    bint fresh                  # `done` stands in no mark yet
    # errno of a write or sync that failed, set with release by whoever sees it, the turn too:
    # nothing is tried after it
    uint64_t failed
    # errno of a write that found no room, where a file system needs some to write over what is
    # there: it and all behind it is to be done again, once the turn has set this to 0. That only
    # happens while no job waits.
    uint64_t stuck
    HardState *hard             # NULL: nobody is to know
    uint64_t sequence           # of the newest mark
    uint64_t syncs              # counters: written with release, read by the turn with acquire
    uint64_t sync_bytes         # of the pages that syncs had to bring to the device, marks too
    uint64_t longest_us
    Histogram took              # by each of these syncs: written and read like the counters
    # What is written, by the turn, for late syncs: a sequence lock (odd while it changes). Only the
    # turn may read `written` itself.
    uint64_t written_lock
    Position written

cdef void publish(Marks *m, const Position *p) noexcept nogil               # the turn
cdef void read_written(Marks *m, Position *to) noexcept nogil               # the flusher

# Does one job; its outcome is in job.error. A mark is written before the sync, of the sync before
# it.
cdef void run(Job *job, const Io *io) noexcept nogil
# Every byte of up to 4 parts; 0 or an errno. A short write goes on where it stopped.
cdef int write_all(const Io *io, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil
# Brings the mark up to date; nothing to do unless marks.fresh. Returns 0 or an errno.
cdef int refresh(Marks *m, const Io *io) noexcept nogil
# Returns whether the file has become shorter than `size`. The log reports that as ENODATA.
cdef bint is_truncated(const Io *io, int fd, uint64_t size) noexcept nogil
# Likewise, if a write up to `end` would give it its size back, so that no sync could tell.
cdef bint hides_truncation(const Io *io, int fd, uint64_t end, uint64_t size) noexcept nogil
# Does an errno say that the disk has no room? Nothing is lost by that.
cdef bint says_full(int error) noexcept nogil
# A write or a sync failed: what this node acknowledged may be gone, and its next start must know.
# `fail` may be called by any thread: no job does anything from then on but to save that. `lied` is
# for whoever runs the jobs, and saves it.
cdef void fail(Marks *m, const Io *io, int error) noexcept nogil
cdef void lied(HardState *h, const Io *io) noexcept nogil

cdef packed struct MarkPage:
    uint32_t magic
    uint32_t crc                # of what follows
    uint64_t sequence
    uint64_t epoch
    uint64_t offset
    uint64_t index
    uint64_t term
    uint64_t commit
    uint32_t record_crc
    uint32_t shared

# One mark as it lies on disk, and its check: 0 when p holds a valid mark.
cdef void mark_encode(char *page, const Position *p, uint64_t sequence) noexcept nogil
cdef int mark_decode(const char *page, Position *out, uint64_t *sequence) noexcept nogil
