"""The blocking interface of a single-node cluster, run in the calling thread.

Coordinates which thread runs the node's steps and which ones wait. The core defines the semantics
and durability of writes.
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.ref cimport Py_REFCNT
from libc.stdint cimport SIZE_MAX, uint32_t
from posix.time cimport CLOCK_REALTIME, clock_gettime, timespec
from posix.unistd cimport usleep

from dengine._core.base.interfaces cimport CONFLICT, DISK_FIRST, OK, STOPPED, Item, unlikely
from dengine._core.base.native cimport PyThread_get_thread_ident
from dengine._core.calls.arguments cimport check_read, microseconds
from dengine._core.calls.writes cimport check_fork
from dengine._core.store.command cimport DELETE, DELETE_IF, PUT, TXN, encode_put, only_deletes, text
from dengine._core.store.kv cimport value_of
from dengine._core.store.tree cimport is_trim_due
from dengine._core.store.txn cimport evaluate, is_read_only

import time

from dengine._core.base.interfaces import Status
from dengine._core.calls.writes import txn_result
from dengine._model.arguments import check_keys
from dengine._model.deferred import DEFERRED
from dengine._model.outcomes import conflict, failure, names_by_status
from dengine._model.types import Entry
from dengine._system.backend import PORTABLE
from dengine.errors import ClosedError, NoSpaceError, StorageError, forked, read_only

cdef extern from "Python.h":
    Py_ssize_t PyDict_GET_SIZE(object)

cdef extern from "system.h" nogil:
    int sem_init(sem_t *, int, unsigned int)
    int sem_destroy(sem_t *)
    int sem_post(sem_t *)
    int sem_timedwait(sem_t *, const timespec *)

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef enum:
    WAIT_US = 100000            # longest sleep between checks for signals such as Ctrl-C
    IDLE_WAIT_US = 1000000      # the same, for a call that another thread will wake
    POLL_US = 1000              # flusher polling interval while waiting for another worker
    WRITE_TIMEOUT_US = 60000000         # default wait of a write for an unresponsive disk
    DISK_FULL_TIMEOUT_US = 5000000  # longest wait while the disk is full
    CALLS_PER_POLL = 16         # without semaphores, this many waiting calls check every POLL_US
    DELETED_BYTES = 16 << 20    # after deleting this much, a store checks for unused memory
    MAX_IDLE_STEPS = 4          # steps without progress before the thread sleeps

cdef double TICK_S = 0.02       # interval between steps while a caller waits for a tick
cdef bint HAS_SEMAPHORES = not PORTABLE     # macOS has no unnamed semaphores
cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF
cdef dict OUTCOME_NAMES = names_by_status(Status.__members__)           # Status -> outcome name


cdef class Call(Waiter):
    def __cinit__(self):
        self.deadline_us = FOREVER
        sem_init(&self.wakeup, 0, 0)

    def __dealloc__(self):
        sem_destroy(&self.wakeup)

    cdef int done(self, const Outcome *outcome) except -1:
        self.outcome = outcome[0]
        self.finished = True
        self.command = None
        if self.sleeping:
            sem_post(&self.wakeup)
        return 0


cdef class LocalStore(WriteCalls):
    """Base class of Store with its key-value calls on a single in-process node."""

    def __cinit__(self):
        self._deferred = DEFERRED

    def __init__(self, Driver driver not None):
        """Take over a started driver, and block until the whole log is applied."""
        cdef Worker worker
        cdef uint64_t begun_us = driver.core.io.now_us(driver.core.io.ctx)
        self.driver = driver
        self.core = driver.core
        # The number of threads already bounds the waiting writes.
        driver.requests.waiting_writes = driver.requests.waiting_bytes = SIZE_MAX
        self.waiting = []
        self.usable = self.blocking = True
        self.syncs = driver.core.log.strategy == DISK_FIRST
        while not (driver.core.may_read(0)
                   and driver.core.state.applied == driver.core.raft.commit):
            driver.run()
            if driver.core.failed is not None:
                self.raise_unusable()
            worker = driver.core.prealloc.blocking_worker() or driver.core.flusher
            if not worker.idle():
                self.wait_for_worker(worker, WAIT_US)
            elif (driver.core.prealloc.full
                  and driver.core.state.applied == driver.core.raft.commit):
                if driver.last_us > begun_us + DISK_FULL_TIMEOUT_US:
                    raise (NoSpaceError("the disk is too full to open the store; free some space "
                                        "and try again") if self.core.prealloc.has_full_disk()
                           else StorageError("this process cannot open the store because "
                                             f"{self.core.prealloc.shortage()}"))
                self.pause()

    def _take_loaded(self, Driver driver not None):
        """In place of `__init__`, take over a driver from node/readonly."""
        self.driver = driver
        self.core = driver.core
        self.usable = self.blocking = self.is_read_only = True

    cdef int pause(self) except -1:
        """Sleep briefly so that other threads and signal handlers can run."""
        with nogil:
            usleep(POLL_US)
        return PyErr_CheckSignals()

    cdef int wait_for_worker(self, Worker worker, uint64_t for_us) except -1:
        """Block until `worker` has a finished job, for at most `for_us`."""
        cdef uint64_t number = worker.ring.taken + 1
        with nogil:
            worker.wait(number, for_us)
        return PyErr_CheckSignals()

    # ------------------------------------------------------------------------------------ reads
    def get(self, key, default=None, *, consistency=None, timeout=None):
        cdef const Item *item
        check_read(consistency, timeout)
        find(self, key, &item)
        return default if item == NULL else value_of(item)

    def entry(self, key, *, consistency=None, timeout=None):
        cdef const Item *item
        check_read(consistency, timeout)
        find(self, key, &item)
        if item == NULL:
            return None
        return Entry(value_of(item), item.mod_revision, self.core.kv.revision)

    def __getitem__(self, key):
        cdef const Item *item
        find(self, key, &item)
        if item == NULL:
            raise KeyError(key)
        return value_of(item)

    def __contains__(self, key):
        cdef const Item *item
        find(self, key, &item)
        return item != NULL

    def __len__(self):
        check_usable(self)
        return self.core.kv.count

    @property
    def revision(self):
        """The revision of the latest change, or 0 for a new store."""
        check_usable(self)
        return self.core.kv.revision

    def _get_many(self, keys, consistency, timeout):
        cdef list names = check_keys(keys)
        check_read(consistency, timeout)
        check_usable(self)
        return self.core.kv.values(names)

    def _pin(self, *, consistency=None, timeout=None):
        """Return an immutable view of the current keys and values, for multi-key reads."""
        check_read(consistency, timeout)
        check_usable(self)
        return self.core.kv.pin()

    # ----------------------------------------------------------------------------------- writes
    def __setitem__(self, key, value):
        set_key(self, text(key), text(value))

    def __delitem__(self, key):
        if not self.delete(key):
            raise KeyError(key)

    cdef object send_put(self, bytes key, bytes value, object timeout):
        if unlikely(timeout is not None):
            return self.send(PUT, encode_put(key, value), None, None, timeout)
        return set_key(self, key, value).outcome.revision

    cdef object send(self, uint8_t op, bytes command, bytes key, object revision, object timeout):
        cdef Call call = self.write(op, command, timeout)
        if call.outcome.status == CONFLICT:
            raise conflict(key, revision, call.outcome.revision)
        if op == DELETE or op == DELETE_IF:
            return call.outcome.status == OK
        return call.outcome.revision

    cdef int check_open(self) except -1:
        return check_usable(self)

    def _commit(self, write, timeout=None):
        """Apply a Write built by calls.writes, and return its result."""
        command, convert = <tuple>write         # the attributes of a NamedTuple are slow
        if is_read_only(command):
            check_read(None, timeout)
            check_usable(self)
            return convert(txn_result(*evaluate(self.core.kv, command)))
        cdef Call call = self.write(TXN, command, timeout)
        return convert(txn_result(call.outcome.status == OK, call.outcome.revision,
                                  call.outcome.number, call.results))

    cdef Call write(self, uint8_t op, bytes command, object timeout=None):
        return run_write(self, op, command, FOREVER if timeout is None else microseconds(timeout))

    cdef int wait_ticking(self, Call call) except -1:
        self.driver.submit(call)
        self._step()
        while not call.finished:
            # Sleep through Python, so that gevent can switch to another greenlet.
            time.sleep(TICK_S)
            if unlikely(self.forked):
                self.raise_unusable()
            self._step()
        if call.outcome.status != OK:
            self.raise_failure(call)
        return 0

    @cython.final
    cdef inline bint needs_ticks(self) noexcept:
        """Return whether steps must run without calls.

        They do while keys can expire, the disk is full, or files or memory are yet to be freed.
        """
        cdef Core core = self.core
        return ((core.state.leases.count != 0 or core.prealloc.full
                 or core.checkpoint.shrunk_due_us != 0 or core.checkpoint.writer is not None
                 # Unused memory is counted per process, and may be another store's.
                 or ((core.checkpoint.deleted > DELETED_BYTES or self._ticking) and is_trim_due())
                 or (self._ticking and not core.background.is_drained()))
                and self.usable and core.failed is None)

    def _step(self):
        """Run one step to advance time."""
        self.core.flusher.quiet = False
        self.driver.run()
        self.core.flusher.kick()

    def _tick(self) -> bool:
        """Run a step for the ticker thread. Return False if that thread must exit."""
        self._step()
        self._after_tick()
        # No other thread runs between the check and the assignment, so a new lease is not missed.
        self._ticking = self._ticking and self.needs_ticks()
        return self._ticking

    def _ensure_ticker(self):
        """Start a ticker thread if one is needed. From then on, only it clears `_ticking`."""
        cdef bint has_started = False
        if self._ticking or not self.needs_ticks():
            return
        self._ticking = True
        try:
            has_started = self._start_ticker()
        finally:
            if not has_started:
                self._ticking = False

    def _start_ticker(self) -> bool:
        """Hook: start a thread that calls `_tick` every 100 ms, and return whether that worked."""
        return False

    def _reopen(self) -> bool:
        """Hook: make a closed store usable again, and return whether that was done."""
        return False

    def _after_tick(self) -> None:
        """Hook: record the time and look for missing files, if that is due."""

    def _after_write(self, uint64_t idle_revision) -> float:
        """Hook: the same. Return the seconds after which a write is to call this again.

        From the end of those seconds until this write, the store had `idle_revision`.
        """
        return 3600.0

    cdef int wait_for_space(self, uint64_t timeout_us) except -1:
        """Wait while space is being freed, so that a put right after a delete succeeds."""
        cdef Core core = self.core
        cdef uint64_t end_us = core.io.now_us(core.io.ctx) + timeout_us
        cdef int idle = 0
        while core.prealloc.full and idle < MAX_IDLE_STEPS and self.driver.last_us < end_us:
            core.prealloc.budget.due_us = 0
            self.driver.run()
            idle += 1
            if (core.checkpoint.writer is not None or not core.background.is_drained()
                    or not core.prealloc.allocator.is_drained()):
                idle = 0
                self.pause()
            check_usable(self)
        return 0

    cdef int shorten_waits(self, Call call) except -1:
        """Shorten the deadlines of all waiting writes because the disk is full."""
        cdef uint64_t end_us = self.driver.last_us + DISK_FULL_TIMEOUT_US
        cdef Call other
        for other in [call, *self.waiting]:
            other.deadline_us = min(other.deadline_us, end_us)
        return 0

    cdef int raise_failure(self, Call call) except -1:
        cdef object stopped = self.core.failed
        if stopped is not None:
            self.usable = False
        if call.outcome.status == STOPPED or self.forked:
            self.raise_unusable()
        raise failure(OUTCOME_NAMES[call.outcome.status], stopped,
                      self.core.error_detail(call.outcome.status)) from stopped

    cdef int wait(self, Call call, uint64_t timeout_us) except -1:
        """Block until `call` finishes, driving the node unless another thread already does."""
        cdef timespec until
        cdef unsigned int pause_us
        call.sleeping = True
        call.deadline_us = self.core.io.now_us(self.core.io.ctx) + timeout_us
        try:
            while not call.finished:
                if self.active_call is None:
                    self.active_call = call
                    self.active_thread = PyThread_get_thread_ident()
                    try:
                        self.drive(call)
                    finally:
                        self.active_call = None
                    break
                if self.active_thread == PyThread_get_thread_ident():
                    self.drive(call)            # re-entered from a signal handler while driving
                    break
                self.waiting.append(call)
                clock_gettime(CLOCK_REALTIME, &until)
                until.tv_nsec += 1000 * (WAIT_US if call.has_timeout else IDLE_WAIT_US)
                until.tv_sec += until.tv_nsec // 1000000000
                until.tv_nsec %= 1000000000
                pause_us = POLL_US * (1 + len(self.waiting) // CALLS_PER_POLL)
                with nogil:
                    if HAS_SEMAPHORES:
                        sem_timedwait(&call.wakeup, &until)
                    else:
                        usleep(pause_us)
                self.waiting.remove(call)
                PyErr_CheckSignals()
                if (call.has_timeout and not call.finished and self.usable
                        and self.core.io.now_us(self.core.io.ctx) >= call.deadline_us):
                    # The driving thread may be blocked in an fsync, so run the step that expires
                    # this call here.
                    self._step()
        finally:
            self.core.flusher.kick()
            if self.active_call is None and self.waiting:
                sem_post(&(<Call>self.waiting[0]).wakeup)
        return 0

    cdef int drive(self, Call call) except -1:
        cdef Worker worker
        cdef bint flusher_busy
        cdef uint64_t applied = 0
        cdef int idle = 0
        while not call.finished:
            # A signal handler may have forked, and the child has no flusher thread to wait for.
            if unlikely(self.forked):
                self.raise_unusable()
            worker = self.core.prealloc.blocking_worker()
            flusher_busy = worker is not None and not self.core.flusher.is_drained()
            idle += 1
            if not self.core.flusher.is_drained() or applied != self.core.state.applied:
                applied = self.core.state.applied
                idle = 0
            if unlikely(self.core.prealloc.full):
                self.shorten_waits(call)
            if (worker is None and not self.core.flusher.is_drained()
                    and (call.has_timeout or not self.flush_inline())):
                worker = self.core.flusher
            if worker is not None:
                self.core.flusher.kick()
                self.wait_for_worker(worker, POLL_US if flusher_busy else WAIT_US)
            elif unlikely(idle > MAX_IDLE_STEPS):
                self.pause()
            self.core.flusher.quiet = self.syncs and not self.waiting
            if unlikely(self.driver.in_step):   # another thread needs the GIL to finish its step
                with nogil:
                    sched_yield()
            self.driver.run()
        return 0

    cdef bint flush_inline(self) except -1:
        """Run the flusher's next job in this thread if no other waits. Return whether it ran.

        This is faster than waking the flusher thread.
        """
        cdef bint flushed
        if self.waiting or not self.core.flusher.started:
            return False
        with nogil:
            flushed = self.core.flusher.run_here()
        PyErr_CheckSignals()
        return flushed

    # -------------------------------------------------------------------------------- lifecycle
    @property
    def _driver(self):
        return self.driver

    def _disable(self):
        """Reject all later calls."""
        self.usable = False

    def check(self):
        """Raise ClosedError, ForkedError or the node's fatal error if the store is unusable."""
        check_usable(self)

    cdef int raise_unusable(self) except -1:
        cdef object failed = self.core.failed
        if self.forked:
            raise forked("store")
        if failed is not None and not isinstance(failed, ClosedError):
            raise failed.again()
        raise ClosedError("the store is closed")

    def _after_fork(self):
        """Make every call raise ForkedError. Called in the child process after a fork."""
        self.usable = False
        self.forked = True


cdef inline int find(LocalStore store, object key, const Item **item) except -1:
    """Set `item` to the key's item (borrowed until the next change), or to NULL."""
    # A key that is already bytes needs no conversion, and so no new reference.
    if type(key) is bytes:
        return find_bytes(store, <bytes>key, item)
    return find_bytes(store, text(key), item)


cdef inline int find_bytes(LocalStore store, bytes key, const Item **item) except -1:
    check_usable(store)
    item[0] = store.core.kv.get(PyBytes_AS_STRING(key), <uint32_t>PyBytes_GET_SIZE(key))
    return 0


cdef inline Call set_key(LocalStore store, bytes key, bytes value):
    cdef Call call = next_call(store)
    # Check last, so that no Python code can close the store between the check and the write.
    check_usable(store)
    store.core.kv.hint(key, PyBytes_GET_SIZE(value))
    run_call(store, call, PUT, encode_put(key, value), FOREVER)
    return call


cdef inline Call run_write(LocalStore store, uint8_t op, bytes command, uint64_t timeout_us):
    """Write and wait. A `timeout_us` of FOREVER stands for the default."""
    cdef Call call = next_call(store)
    check_usable(store)
    run_call(store, call, op, command, timeout_us)
    return call


cdef inline int run_call(LocalStore store, Call call, uint8_t op, bytes command,
                         uint64_t timeout_us) except -1:
    call.op = op
    call.command = command
    if unlikely(store.is_read_only):
        raise read_only()
    if unlikely(store.core.prealloc.full) and not only_deletes(command, len(command), True):
        store.wait_for_space(min(timeout_us, <uint64_t>DISK_FULL_TIMEOUT_US))
    store.driver.submit(call)
    store.core.flusher.quiet = store.syncs and store.active_call is None
    store.driver.run()
    if not call.finished:
        if unlikely(store.driver.last_us >= store.check_due_us) and store.idle_revision is None:
            store.idle_revision = store.core.kv.revision
        call.has_timeout = timeout_us != FOREVER
        store.wait(call, timeout_us if call.has_timeout else WRITE_TIMEOUT_US)
    elif store.syncs:
        store.core.flusher.kick()
    elif op != TXN:                         # do not retain a transaction's large results
        store.last = call
    if unlikely(not store._ticking and store.needs_ticks()):
        store._ensure_ticker()
    if unlikely(store.driver.last_us >= store.check_due_us):
        after_write(store, call)
    if unlikely(call.outcome.status > CONFLICT):
        store.raise_failure(call)
    return 0


cdef int after_write(LocalStore store, Call call) except -1:
    revision, store.idle_revision = store.idle_revision, None
    if revision is None:
        revision = call.changed_at - 1 if call.changed_at else store.core.kv.revision
    store.check_due_us = store.driver.last_us + <uint64_t>(store._after_write(revision) * 1e6)
    return 0


cdef inline Call next_call(LocalStore store):
    """Return a Call, reusing the last one if possible: allocation is a tenth of a put's cost."""
    cdef Call call = store.last
    store.last = None
    if call is None or Py_REFCNT(call) > 1:
        return Call.__new__(Call)
    call.finished = call.sent = call.sent_earlier = False
    call.begun_us = call.sequence = call.changed_at = 0
    return call


cdef inline int check_usable(LocalStore store) except -1:
    if unlikely(PyDict_GET_SIZE(store._deferred)):
        store._write_deferred()
    check_fork()
    if unlikely(not store.usable or store.core.failed is not None or store.core.kv.torn):
        if not store._reopen():
            store.raise_unusable()
    return 0
