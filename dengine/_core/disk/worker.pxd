# A thread that runs jobs in submission order, and the ring buffer that it shares with the driver.
#
# Each node has three: the flusher (log writes, syncs, hard state), the allocator (creates the next
# segment) and the background worker (zero-fills segments, reads old ones, frees files and stores).
# The simulator runs the jobs itself.
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Io, Job
from dengine._core.base.native cimport load_acquire
from dengine._core.disk.jobs cimport SyncState, pthread_mutex_t

cdef enum:
    JOBS = 64                   # capacity of the ring

cdef extern from "<pthread.h>" nogil:
    ctypedef struct pthread_t:
        pass
    ctypedef struct pthread_cond_t:
        pass

cdef struct Ring:
    # Single producer (the driver) and one consumer at a time: the thread that set `busy`, usually
    # the worker. Job i is in slot i % JOBS.
    Job jobs[JOBS]
    uint64_t head               # jobs submitted; written by the driver with release
    uint64_t started            # jobs started; written by the worker, sequentially consistent
    uint64_t done               # jobs finished; written by the consumer with release
    bint busy                   # under `lock`: a thread is running a job or writing the watermark
    bint sleeps                 # under `lock`: the worker is waiting without a timeout
    uint64_t taken              # jobs collected; private to the driver
    uint64_t hurry              # run a delayed job now; set by the driver, cleared by the worker
    uint64_t stop
    uint64_t failed             # errno of an idle watermark refresh; written by the worker
    int event_fd                # signaled after each job, or -1
    uint64_t idle_us            # refresh the watermark after this much idle time; 0: never
    const Io *io
    SyncState *sync_state
    pthread_mutex_t lock        # protects `work`, `finished`, `busy` and `sleeps`
    pthread_cond_t work         # signaled when a job is submitted
    pthread_cond_t finished     # signaled when a job finishes; a Store call may wait on it
    pthread_t thread


cdef class Worker:
    cdef Ring *ring
    cdef readonly bint started
    cdef bint quiet                         # submit does not wake the thread; use run_here or kick

    cdef int open(self, const Io *io, SyncState *sync_state, uint64_t idle_us) except -1
    cdef int start(self, str name, int event_fd) except -1
    # Finish the submitted jobs and join the thread.
    cdef int stop(self) except -1
    # Return the next free slot, zeroed. `submit` publishes it.
    cdef Job *slot(self) except NULL
    cdef uint64_t submit(self) noexcept                 # returns the job's number, from 1
    # Submit a job that unlinks `path` and closes `fd` (or -1), that only closes `fd` (freeing a
    # large file is slow), or that releases `owner`.
    cdef int remove(self, bytes path, int fd) except -1
    cdef int close(self, int fd) except -1
    cdef int release(self, void *owner, void (*release)(void *) noexcept nogil) except -1
    # If this returns False, the job will see everything published before the call.
    cdef bint has_started(self, uint64_t number) noexcept
    cdef bint has_slots(self, int n) noexcept
    cdef bint idle(self) noexcept                       # all submitted jobs have finished
    cdef bint is_drained(self) noexcept                 # all submitted jobs have been collected
    cdef void hurry(self) noexcept
    cdef Job *take(self) noexcept                       # the oldest finished job, or NULL
    cdef void free_slot(self) noexcept                  # after `take`: free the job and its data
    # Wait for job `number`. Return 0, or non-zero after `for_us`. Release the GIL if possible.
    cdef int wait(self, uint64_t number, uint64_t for_us) noexcept nogil
    # Run the oldest job in the calling thread, which saves two wake-ups. Return False if there is
    # none or another thread is busy. Call without the GIL.
    cdef bint run_here(self) noexcept nogil
    cdef void kick(self) noexcept                       # wake the worker for the remaining jobs
    # For the simulator and for a Worker without a thread.
    cdef int run_one(self) except -1                    # returns 1 if a job was run, else 0
    cdef int run_inline(self) except -1


cdef inline bint has_finished_job(const Ring *r) noexcept:
    """Return whether a finished job is waiting to be collected. Usually there is none."""
    return r.taken != load_acquire(&r.done)
