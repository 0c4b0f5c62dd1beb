"""Worker threads that run disk jobs and notify the driver. See worker.pxd."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset
from posix.time cimport clock_gettime, timespec
from posix.unistd cimport write

from dengine._core.base.interfaces cimport JOB_FREE, JOB_REMOVE, unlikely
from dengine._core.base.native cimport fence_full, store_release
from dengine._core.disk.jobs cimport (pthread_mutex_destroy, pthread_mutex_init, pthread_mutex_lock,
                                      pthread_mutex_unlock, refresh_mark, run)

from dengine.errors import InvariantError, StorageError

cdef extern from "system.h" nogil:
    int CONDITION_CLOCK

cdef extern from "<signal.h>" nogil:
    ctypedef struct sigset_t:
        pass
    int sigfillset(sigset_t *)
    int pthread_sigmask(int how, const sigset_t *new, sigset_t *old)
    int SIG_SETMASK

cdef extern from "<pthread.h>" nogil:
    ctypedef struct pthread_condattr_t:
        pass
    int pthread_create(pthread_t *, void *, void *(*)(void *) noexcept nogil, void *)
    int pthread_join(pthread_t, void **)
    int pthread_condattr_init(pthread_condattr_t *)
    int pthread_condattr_setclock(pthread_condattr_t *, int)
    int pthread_cond_init(pthread_cond_t *, pthread_condattr_t *)
    int pthread_cond_destroy(pthread_cond_t *)
    int pthread_cond_wait(pthread_cond_t *, pthread_mutex_t *)
    int pthread_cond_timedwait(pthread_cond_t *, pthread_mutex_t *, const timespec *)
    int pthread_cond_signal(pthread_cond_t *)
    int pthread_cond_broadcast(pthread_cond_t *)


cdef void deadline_after(timespec *to, uint64_t us) noexcept nogil:
    """Set `to` to `us` microseconds from now on the condition variables' clock."""
    clock_gettime(CONDITION_CLOCK, to)
    to.tv_sec += us // 1000000
    to.tv_nsec += (us % 1000000) * 1000
    if to.tv_nsec >= 1000000000:
        to.tv_sec += 1
        to.tv_nsec -= 1000000000


cdef void refresh_idle_mark(Ring *r) noexcept nogil:
    """Refresh the watermark. A failed sync is fatal, because the kernel reports it only once."""
    cdef int error = refresh_mark(r.sync_state, r.io)
    cdef uint64_t one = 1
    r.sync_state.fresh = False
    if error:
        store_release(&r.failed, error)
        if r.event_fd >= 0:
            write(r.event_fd, &one, sizeof(one))


cdef bint await_work(Ring *r) noexcept nogil:
    """Wait until the next job may run and set `busy`. Return False if the worker should stop.

    Refreshes the watermark after a period of idleness.
    """
    cdef uint64_t done
    cdef timespec deadline
    cdef Job *job
    cdef uint64_t now
    cdef bint ready = False, running = True
    pthread_mutex_lock(&r.lock)
    while running and not ready:
        done = r.done
        if r.busy:
            pthread_cond_wait(&r.finished, &r.lock)
        elif load_acquire(&r.head) > done:
            job = &r.jobs[done % JOBS]
            now = r.io.now_us(r.io.ctx)
            if (not job.late or now >= job.not_before_us or load_acquire(&r.hurry)
                    or load_acquire(&r.head) > done + 1 or load_acquire(&r.stop)):
                ready = True
            else:
                deadline_after(&deadline, job.not_before_us - now)
                pthread_cond_timedwait(&r.work, &r.lock, &deadline)
        elif load_acquire(&r.stop):
            running = False
        elif r.idle_us and r.sync_state.fresh and r.sync_state.fd >= 0:
            deadline_after(&deadline, r.idle_us)
            if (pthread_cond_timedwait(&r.work, &r.lock, &deadline)
                    and load_acquire(&r.head) == done == r.done and not r.busy):
                r.busy = True
                pthread_mutex_unlock(&r.lock)
                refresh_idle_mark(r)
                pthread_mutex_lock(&r.lock)
                r.busy = False
        else:
            r.sleeps = True
            pthread_cond_wait(&r.work, &r.lock)
            r.sleeps = False
    r.busy = ready
    pthread_mutex_unlock(&r.lock)
    return running


cdef void do_next(Ring *r) noexcept nogil:
    """Run the next job. The calling thread must have set `busy`."""
    cdef uint64_t done = r.done, one = 1
    cdef Job *job = &r.jobs[done % JOBS]
    if job.late:
        store_release(&r.hurry, 0)
    store_release(&r.started, done + 1)
    fence_full()                                    # pairs with the fence in has_started
    run(job, r.io)
    pthread_mutex_lock(&r.lock)
    store_release(&r.done, done + 1)
    r.busy = False
    if r.sleeps and r.idle_us:                      # let the worker refresh the watermark
        pthread_cond_signal(&r.work)
    pthread_cond_broadcast(&r.finished)
    pthread_mutex_unlock(&r.lock)
    if r.event_fd >= 0:
        write(r.event_fd, &one, sizeof(one))


cdef void *loop(void *argument) noexcept nogil:
    cdef Ring *r = <Ring *>argument
    while await_work(r):
        do_next(r)
    if r.idle_us:
        refresh_idle_mark(r)
    return NULL


cdef class Worker:
    def __cinit__(self):
        cdef pthread_condattr_t attributes
        self.ring = <Ring *>calloc(1, sizeof(Ring))
        if self.ring == NULL:
            raise MemoryError
        self.ring.event_fd = -1
        pthread_mutex_init(&self.ring.lock, NULL)
        pthread_condattr_init(&attributes)
        pthread_condattr_setclock(&attributes, CONDITION_CLOCK)
        pthread_cond_init(&self.ring.work, &attributes)
        pthread_cond_init(&self.ring.finished, &attributes)

    def __dealloc__(self):
        if self.started:
            # The thread is still running and uses the ring, so the ring is leaked, not freed.
            return
        while self.ring.taken != self.ring.head:    # uncollected jobs
            self.free_slot()
        pthread_cond_destroy(&self.ring.work)
        pthread_cond_destroy(&self.ring.finished)
        pthread_mutex_destroy(&self.ring.lock)
        free(self.ring)

    cdef int open(self, const Io *io, SyncState *sync_state, uint64_t idle_us) except -1:
        self.ring.io = io
        self.ring.sync_state = sync_state
        self.ring.idle_us = idle_us
        return 0

    cdef int start(self, str name, int event_fd) except -1:
        cdef sigset_t every, before
        self.ring.event_fd = event_fd
        # The thread inherits this mask. It blocks all signals, which are the application's.
        sigfillset(&every)
        pthread_sigmask(SIG_SETMASK, &every, &before)
        cdef int error = pthread_create(&self.ring.thread, NULL, loop, self.ring)
        pthread_sigmask(SIG_SETMASK, &before, NULL)
        if error:
            raise StorageError(f"the {name} thread could not be started (errno {error})")
        self.started = True
        return 0

    cdef int stop(self) except -1:
        if not self.started:
            # There is no thread, so do here what it would have done when it exits.
            if self.ring.idle_us:
                self.run_inline()
                refresh_idle_mark(self.ring)
            return 0
        with nogil:
            pthread_mutex_lock(&self.ring.lock)
            store_release(&self.ring.stop, 1)
            pthread_cond_signal(&self.ring.work)
            pthread_mutex_unlock(&self.ring.lock)
            pthread_join(self.ring.thread, NULL)
        self.started = False
        return 0

    cdef bint has_slots(self, int n) noexcept:
        return self.ring.head + n - self.ring.taken <= JOBS

    cdef bint idle(self) noexcept:
        return self.ring.head == load_acquire(&self.ring.done)

    cdef bint is_drained(self) noexcept:
        return self.ring.head == self.ring.taken

    cdef Job *slot(self) except NULL:
        if unlikely(not self.has_slots(1)):
            raise InvariantError("the job ring is full")
        cdef Job *job = &self.ring.jobs[self.ring.head % JOBS]
        memset(job, 0, sizeof(Job))
        job.state = self.ring.sync_state
        return job

    cdef uint64_t submit(self) noexcept:
        if not self.started or self.quiet:
            store_release(&self.ring.head, self.ring.head + 1)
            return self.ring.head
        pthread_mutex_lock(&self.ring.lock)
        store_release(&self.ring.head, self.ring.head + 1)
        pthread_cond_signal(&self.ring.work)
        pthread_mutex_unlock(&self.ring.lock)
        return self.ring.head

    cdef int remove(self, bytes path, int fd) except -1:
        cdef size_t n = PyBytes_GET_SIZE(path) + 1
        cdef char *owned = <char *>malloc(n)
        cdef Job *job
        if owned == NULL:
            raise MemoryError
        memcpy(owned, PyBytes_AS_STRING(path), n)
        job = self.slot()
        job.kind = JOB_REMOVE
        job.fd = fd
        job.path = owned
        job.owned = owned
        self.submit()
        return 0

    cdef int close(self, int fd) except -1:
        cdef Job *job = self.slot()
        job.kind = JOB_REMOVE
        job.fd = fd
        self.submit()
        return 0

    cdef int release(self, void *owner, void (*release)(void *) noexcept nogil) except -1:
        cdef Job *job = self.slot()
        job.kind = JOB_FREE
        job.owner = owner
        job.release = release
        self.submit()
        return 0

    cdef bint has_started(self, uint64_t number) noexcept:
        fence_full()
        return load_acquire(&self.ring.started) >= number

    cdef void hurry(self) noexcept:
        if load_acquire(&self.ring.hurry):
            return
        store_release(&self.ring.hurry, 1)
        pthread_mutex_lock(&self.ring.lock)
        pthread_cond_signal(&self.ring.work)
        pthread_mutex_unlock(&self.ring.lock)

    cdef Job *take(self) noexcept:
        if not has_finished_job(self.ring):
            return NULL
        return &self.ring.jobs[self.ring.taken % JOBS]

    cdef void free_slot(self) noexcept:
        cdef Job *job = &self.ring.jobs[self.ring.taken % JOBS]
        free(job.owned)
        # A job that still has its release function was never run, so its owner is released here.
        if job.release != NULL:
            job.release(job.owner)
        self.ring.taken += 1

    cdef int wait(self, uint64_t number, uint64_t for_us) noexcept nogil:
        cdef timespec deadline
        cdef int late = 0
        deadline_after(&deadline, for_us)
        pthread_mutex_lock(&self.ring.lock)
        while load_acquire(&self.ring.done) < number and late == 0:
            late = pthread_cond_timedwait(&self.ring.finished, &self.ring.lock, &deadline)
        pthread_mutex_unlock(&self.ring.lock)
        return late

    cdef void kick(self) noexcept:
        self.quiet = False
        if self.started and self.ring.head != load_acquire(&self.ring.done):
            pthread_mutex_lock(&self.ring.lock)
            pthread_cond_signal(&self.ring.work)
            pthread_mutex_unlock(&self.ring.lock)

    cdef bint run_here(self) noexcept nogil:
        cdef Ring *r = self.ring
        cdef bint mine
        pthread_mutex_lock(&r.lock)
        mine = (not r.busy and load_acquire(&r.head) > r.done
                and not r.jobs[r.done % JOBS].late)
        r.busy |= mine
        pthread_mutex_unlock(&r.lock)
        if mine:
            do_next(r)
        return mine

    cdef int run_one(self) except -1:
        """Run the oldest pending job in the calling thread. Return 1, or 0 if there is none."""
        if self.started:
            raise InvariantError("run_one called while the worker thread is running")
        if self.ring.done == self.ring.head:
            return 0
        self.ring.started = self.ring.done + 1
        run(&self.ring.jobs[self.ring.done % JOBS], self.ring.io)
        self.ring.done += 1
        return 1

    cdef int run_inline(self) except -1:
        while self.run_one():
            pass
        return 0
