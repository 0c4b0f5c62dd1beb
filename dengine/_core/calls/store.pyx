"""The blocking store of one voter, in the calling thread.

It decides who runs the turn and who waits. What a write means and when it is durable is the core's.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport SIZE_MAX, uint32_t

from dengine._core.base.interfaces cimport CONFLICT, DISK_FIRST, OK, STOPPED, Outcome, unlikely
from dengine._core.store.batch cimport MADE
from dengine._core.store.command cimport (BATCH, DELETE, DELETE_IF, IS_REVISION, PUT, PUT_IF, RISE,
                                          TXN, encode_delete, encode_delete_if, encode_put,
                                          encode_put_if, encode_rise, only_deletes, revision_of,
                                          text)
from dengine._core.store.kv cimport value_of

import time

from dengine._core.base.interfaces import Entry, Status
from dengine._core.calls import writes
from dengine._core.calls.writes import told_of
from dengine.errors import ClosedError, NoSpaceError, forked
from dengine._model.outcomes import conflict, failure, told_by

cdef extern from "<semaphore.h>" nogil:
    int sem_init(sem_t *, int, unsigned int)
    int sem_destroy(sem_t *)
    int sem_post(sem_t *)
    int sem_timedwait(sem_t *, const timespec *)

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef extern from "<unistd.h>" nogil:
    int usleep(unsigned int us)

cdef extern from "<time.h>" nogil:
    struct timespec:
        long tv_sec
        long tv_nsec
    int clock_gettime(int clock, timespec *to)
    int CLOCK_REALTIME

cdef extern from "Python.h":
    Py_ssize_t Py_REFCNT(object)
    int PyErr_CheckSignals() except -1
    unsigned long PyThread_get_thread_ident()

cdef enum:
    WAIT_US = 100000            # then signals are looked at, Ctrl-C among them
    GLANCE_US = 1000            # between two looks at the flusher while another worker is awaited
    WRITE_US = 60000000         # the longest wait of a write, for a disk that does not respond
    FULL_US = 5000000           # likewise while the disk is full
    IDLE_TURNS = 4              # that change nothing, before the thread pauses

cdef double TICK_S = 0.02       # between two turns for a caller that waits for the next tick
cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF
cdef dict NAMES = told_by(Status.__members__)           # of the outcomes, by Status


cdef class Call(Waiter):
    def __cinit__(self):
        self.finished = False
        self.deadline_us = FOREVER
        sem_init(&self.told, 0, 0)

    def __dealloc__(self):
        sem_destroy(&self.told)

    cdef int done(self, const Outcome *outcome) except -1:
        self.outcome = outcome[0]
        self.finished = True
        self.command = None
        if self.sleeps:
            sem_post(&self.told)
        return 0


cdef class LocalStore:
    """Point reads, writes and scans of one node in this process. Keys: bytes, or str as UTF-8."""

    def __init__(self, Driver driver not None):
        """Takes over a started turn; returns when all that the log holds is applied."""
        cdef Worker worker
        cdef uint64_t begun_us = driver.core.io.now_us(driver.core.io.ctx)
        self.driver = driver
        self.core = driver.core
        # as many as there are threads
        driver.requests.waiting_writes = driver.requests.waiting_bytes = SIZE_MAX
        self.waiting = []
        self.usable = True
        self.syncs = driver.core.log.strategy == DISK_FIRST
        while not (driver.core.may_read(0) and driver.core.machine.applied == driver.core.raft.commit):
            driver.run()
            if driver.core.failed is not None:
                self.refuse()
            worker = driver.core.supply.awaited() or driver.core.flusher
            if not worker.idle():
                self.sleep_for(worker, WAIT_US)
            elif driver.core.supply.full and driver.core.machine.applied == driver.core.raft.commit:
                if driver.last_us > begun_us + FULL_US:
                    raise NoSpaceError("the disk is too full to open the store: nothing was "
                                       "changed; free some space and open it again")
                self.pause()

    cdef int pause(self) except -1:
        """Lets other threads and signal handlers run, where no worker can be waited for."""
        with nogil:
            usleep(GLANCE_US)
        return PyErr_CheckSignals()

    cdef int sleep_for(self, Worker worker, uint64_t for_us) except -1:
        """Until it has a finished job, or that time went by."""
        cdef uint64_t number = worker.ring.taken + 1
        with nogil:
            worker.wait(number, for_us)
        return PyErr_CheckSignals()

    # ------------------------------------------------------------------------------------ reads
    def get(self, key, default=None):
        """The value of `key` as bytes, or `default`."""
        cdef const Item *item
        self.find(key, &item)
        return default if item == NULL else value_of(item)

    def entry(self, key):
        """An Entry(value, mod_revision, revision), or None: what `if_revision` needs, in one."""
        cdef const Item *item
        self.find(key, &item)
        if item == NULL:
            return None
        return Entry(value_of(item), item.mod_revision, self.core.kv.revision)

    def __getitem__(self, key):
        cdef const Item *item
        self.find(key, &item)
        if item == NULL:
            raise KeyError(key)
        return value_of(item)

    def __contains__(self, key):
        cdef const Item *item
        self.find(key, &item)
        return item != NULL

    cdef int find(self, object key, const Item **item) except -1:
        """Borrowed until the next change; NULL: no such key."""
        cdef bytes k = text(key)
        see_that_it_answers(self)
        item[0] = self.core.kv.get(PyBytes_AS_STRING(k), <uint32_t>PyBytes_GET_SIZE(k))
        return 0

    def __len__(self):
        see_that_it_answers(self)
        return self.core.kv.count

    @property
    def revision(self):
        """The revision of the newest change; 0 in an empty store."""
        see_that_it_answers(self)
        return self.core.kv.revision

    def pin(self):
        """All keys and values as they are now, for whoever reads more than one."""
        see_that_it_answers(self)
        return self.core.kv.pin()

    # ----------------------------------------------------------------------------------- writes
    def put(self, key, value, *, if_revision=None, ttl=None, lease=None, fence=None):
        """Sets `key`; returns its revision once the write is durable by the strategy."""
        cdef bytes k = text(key)
        if ttl is not None or lease is not None or fence is not None:
            return self.commit(writes.put(key, value, if_revision, ttl, lease, fence))
        if if_revision is None:
            return set_key(self, k, text(value)).outcome.revision
        command = encode_put_if(k, text(value), IS_REVISION, revision_of(if_revision))
        return self.write_if(PUT_IF, command, k, if_revision).outcome.revision

    def delete(self, key, *, if_revision=None, fence=None):
        """Deletes `key`; True if it existed."""
        cdef bytes k = text(key)
        if fence is not None:
            return self.commit(writes.delete(key, if_revision, fence))
        if if_revision is None:
            return self.write(DELETE, encode_delete(k)).outcome.status == OK
        command = encode_delete_if(k, IS_REVISION, revision_of(if_revision))
        return self.write_if(DELETE_IF, command, k, if_revision).outcome.status == OK

    def __setitem__(self, key, value):
        set_key(self, text(key), text(value))

    def __delitem__(self, key):
        if not self.delete(key):
            raise KeyError(key)

    def batch(self, *, if_revisions=None, fence=None):
        """Many changes as one write: `with store.batch() as b: b[key] = value; del b[old]`.

        When the `with` ends all of them are as durable as a put, at one revision, `b.revision`; if
        its body raises, or the process dies, none is made. Of changes of one key the last counts;
        to delete what is not there is no error. A batch takes 10,000 changes and 16 MiB, then
        BatchFullError: what it has taken stays in it.

        It takes them inside its `with` only, from any thread, and is written once: anything else
        raises RuntimeError. Reads see nothing of it before it is written.
        """
        cdef Batch b = Batch.__new__(Batch)
        see_that_it_answers(self)
        b.store = self
        b.large = self.core.machine.level >= 3
        b.if_revisions = if_revisions
        b.fence = fence
        b.stage = MADE
        return b

    def commit(self, write):
        """Writes what calls/writes has made, and gives what that is to the caller."""
        cdef Call call = self.write(TXN, write.command)
        return write.result(told_of(call.outcome.status == OK, call.outcome.revision,
                                    call.outcome.number, call.results))

    cdef Call write(self, uint8_t op, bytes command):
        cdef Call call = next_call(self)
        call.op = op
        call.command = command
        see_that_it_answers(self)
        if unlikely(self.core.supply.full) and not only_deletes(command, len(command), True):
            self.look_for_room()
        self.driver.submit(call)
        self.core.flusher.quiet = self.syncs and self.syncer is None
        self.driver.run()
        if not call.finished:
            self.wait(call)
        elif self.syncs:
            self.core.flusher.kick()
        elif op != TXN:                         # whose results may be large
            self.last = call
        if unlikely(not self.ticking and self.needs_ticks()):
            self.keep_time()
        if unlikely(call.outcome.status > CONFLICT):
            self.failed(call)
        return call

    cdef int rest(self, Call call) except -1:
        self.driver.submit(call)
        self.tick()
        while not call.finished:
            time.sleep(TICK_S)                      # gevent switches here
            if unlikely(self.forked):
                self.refuse()
            self.tick()
        if call.outcome.status != OK:
            self.failed(call)
        return 0

    cdef bint needs_ticks(self) noexcept:
        """Returns whether turns are due without a call: keys expire, or the disk is full."""
        return ((self.core.machine.leases.count != 0 or self.core.supply.full)
                and self.usable and self.core.failed is None)

    def tick(self) -> bool:
        """Runs a turn because time goes on. Returns whether more are needed."""
        self.core.flusher.quiet = False
        self.driver.run()
        self.core.flusher.kick()
        if self.ticking and self.needs_ticks():
            return True
        self.ticking = False                    # with the last look: the next lease begins anew
        return False

    def keep_time(self):
        """Turns are needed. Its owner sets `ticking`, and calls `tick` every 100 ms while
        that says True."""

    cdef Call write_if(self, uint8_t op, bytes command, bytes key, object revision):
        cdef Call call = self.write(op, command)
        if call.outcome.status == CONFLICT:
            raise conflict(key, revision, call.outcome.revision)
        return call

    cdef int look_for_room(self) except -1:
        """Waits while space is being freed, so that a put right after a delete succeeds."""
        cdef Core core = self.core
        cdef uint64_t end_us = core.io.now_us(core.io.ctx) + FULL_US
        cdef int idle = 0
        while core.supply.full and idle < IDLE_TURNS and self.driver.last_us < end_us:
            core.supply.budget.due_us = 0
            self.driver.run()
            idle += 1
            if (core.checkpoint.writer is not None or not core.preparer.settled()
                    or not core.supply.maker.settled()):
                idle = 0
                self.pause()
            see_that_it_answers(self)
        return 0

    cdef int shorten_waits(self, Call call) except -1:
        """The disk is full: no write waits long for it."""
        cdef uint64_t end_us = self.driver.last_us + FULL_US
        cdef Call other
        for other in [call, *self.waiting]:
            other.deadline_us = min(other.deadline_us, end_us)
        return 0

    cdef int failed(self, Call call) except -1:
        cdef object stopped = self.core.failed
        if stopped is not None:
            self.usable = False
        if call.outcome.status == STOPPED or self.forked:
            self.refuse()
        raise failure(NAMES[call.outcome.status], stopped,
                      self.core.error_detail(call.outcome.status)) from stopped

    cdef int wait(self, Call call) except -1:
        """Until `call` is done: this thread drives the turn, or waits for the one that does."""
        cdef timespec until
        call.sleeps = True
        call.deadline_us = self.core.io.now_us(self.core.io.ctx) + WRITE_US
        try:
            while not call.finished:
                if self.syncer is None:
                    self.syncer = call
                    self.driving = PyThread_get_thread_ident()
                    try:
                        self.drive(call)
                    finally:
                        self.syncer = None
                    break
                if self.driving == PyThread_get_thread_ident():
                    self.drive(call)            # in a signal handler, while this thread drives
                    break
                self.waiting.append(call)
                clock_gettime(CLOCK_REALTIME, &until)
                until.tv_sec += 1
                with nogil:
                    sem_timedwait(&call.told, &until)
                self.waiting.remove(call)
                PyErr_CheckSignals()
        finally:
            self.core.flusher.kick()
            if self.syncer is None and self.waiting:
                sem_post(&(<Call>self.waiting[0]).told)
        return 0

    cdef int drive(self, Call call) except -1:
        cdef Worker worker
        cdef bint both
        cdef uint64_t applied = 0
        cdef int idle = 0
        while not call.finished:
            if unlikely(self.forked):           # by a signal handler: nobody flushes here
                self.refuse()
            worker = self.core.supply.awaited()
            both = worker is not None and not self.core.flusher.settled()
            idle += 1
            if not self.core.flusher.settled() or applied != self.core.machine.applied:
                applied, idle = self.core.machine.applied, 0
            if unlikely(self.core.supply.full):
                self.shorten_waits(call)
            if worker is None and not self.core.flusher.settled() and not self.flush_alone():
                worker = self.core.flusher
            if worker is not None:
                self.core.flusher.kick()
                self.sleep_for(worker, GLANCE_US if both else WAIT_US)
            elif unlikely(idle > IDLE_TURNS):
                self.pause()
            self.core.flusher.quiet = self.syncs and not self.waiting
            if unlikely(self.driver.in_step):     # of another thread, which needs the GIL to end it
                with nogil:
                    sched_yield()
            self.driver.run()
        return 0

    cdef bint flush_alone(self) except -1:
        """Where nobody else waits, the next job is done faster here than by a thread that wakes."""
        cdef bint mine
        if self.waiting or not self.core.flusher.started:
            return False
        with nogil:
            mine = self.core.flusher.run_here()
        PyErr_CheckSignals()
        return mine

    # ------------------------------------------------------------------------------------- life
    def shut(self):
        """No call is answered from now on."""
        self.usable = False

    def check(self):
        """Raises what a call would raise: ClosedError, ForkedError, what stopped the node."""
        see_that_it_answers(self)

    cdef int refuse(self) except -1:
        cdef object failed = self.core.failed
        if self.forked:
            raise forked("store")
        if failed is not None and not isinstance(failed, ClosedError):
            raise failed.again()
        raise ClosedError("the store is closed: nothing was written; open it again")

    def after_fork(self):
        """In a child of the process that opened the store: every call raises ForkedError."""
        self.usable = False
        self.forked = True


cdef inline Call set_key(LocalStore store, bytes key, bytes value):
    see_that_it_answers(store)
    store.core.kv.expect(key, PyBytes_GET_SIZE(value))
    return store.write(PUT, encode_put(key, value))


cdef inline Call next_call(LocalStore store):
    """To make and free one is a tenth of a put."""
    cdef Call call = store.last
    store.last = None
    if call is None or Py_REFCNT(call) > 1:
        return Call.__new__(Call)
    call.finished = call.sent = call.doubtful = False
    call.begun_us = call.sequence = 0
    return call


cdef inline int see_that_it_answers(LocalStore store) except -1:
    if unlikely(not store.usable or store.core.failed is not None or store.core.kv.torn):
        store.refuse()
    return 0


cdef class Batch(Changes):
    """Changes that a store writes together, at the end of the `with`: all of them, or none."""

    def __enter__(self):
        self.begin()
        return self

    def __exit__(self, kind, error, trace):
        cdef bytes command = self.end()
        if kind is not None or command is None:
            return
        if self.if_revisions is None and self.fence is None:
            self.revision = self.store.write(BATCH, command).outcome.revision
        else:
            self.revision = self.store.commit(writes.batch(command, self.if_revisions or {},
                                                           self.fence))


def rise(LocalStore store not None):
    """Raises the store to the highest level that this version knows."""
    store.write(RISE, encode_rise())


def as_bytes(x):
    """What a key or value is stored as: TypeError for anything but bytes and str."""
    return text(x)
