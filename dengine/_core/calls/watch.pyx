"""How a thread, or a task, waits for changes. What it is given is decided in store/watchers."""
from libc.stdint cimport uint8_t
from posix.time cimport CLOCK_REALTIME, clock_gettime, timespec

from dengine._core.calls.engine cimport Mailbox
from dengine._core.calls.future cimport expected
from dengine._core.store.command cimport text

from dengine.errors import RequestError

cdef extern from "<semaphore.h>" nogil:
    int sem_init(sem_t *, int, unsigned int)
    int sem_destroy(sem_t *)
    int sem_post(sem_t *)
    int sem_timedwait(sem_t *, const timespec *)

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef extern from "Python.h":
    int PyErr_CheckSignals() except -1

cdef enum:
    LOOK_US = 1000000           # then signals are looked at, and whether the store is still there
    LONGEST_S = 1000000         # longest timeout, seconds

cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF


cdef bytes bound(object x):
    return b"" if x is None else text(x)


cdef object refusal(uint64_t since, uint64_t revision):
    return RequestError(f"revision {since} is still to come, the store is at {revision}: nothing "
                        "was changed; watch since the revision of a read or of a watch, or from "
                        "now on")


cdef class ThreadWatcher(Watcher):
    def __cinit__(self):
        sem_init(&self.told, 0, 0)

    def __dealloc__(self):
        sem_destroy(&self.told)

    def __init__(self, LocalStore store not None, key, prefix, start, end, since, bint previous,
                 timeout):
        store.check()
        if timeout is not None and not 0 <= timeout < LONGEST_S:
            raise ValueError(f"timeout is a number of seconds from 0 to {LONGEST_S}, or None, not "
                             f"{timeout!r}")
        self.timeout_us = FOREVER if timeout is None else <uint64_t>(timeout * 1e6)
        self.store = store
        self.begin(store.core.watchers, None if key is None else text(key), bound(prefix),
                   bound(start), bound(end), previous, since)
        if self.ahead():                            # only its own writes change a store
            raise refusal(self.done, store.core.kv.revision)

    @property
    def revision(self):
        return self.all.seen if self.waits and self.all.seen > self.done else self.done

    def close(self):
        self.end()
        self.wake()

    def __iter__(self):
        return self

    def __next__(self):
        cdef uint64_t now = self.store.core.io.now_us(self.store.core.io.ctx)
        try:
            return self.next_event(FOREVER if self.timeout_us == FOREVER
                                   else now + self.timeout_us)
        finally:
            if self.sleepers:                       # there may be more, for another thread
                sem_post(&self.told)

    cdef object next_event(self, uint64_t until_us):
        cdef object event
        while True:
            self.store.check()
            if self.all is None:
                raise StopIteration
            event = self.take()
            if event is not None:
                return event
            if self.searching:
                with nogil:
                    sched_yield()
                PyErr_CheckSignals()
            elif self.wait() and not self.sleep(until_us):
                raise TimeoutError("nothing that this watch is for was changed in its time; it "
                                   "goes on with the next call")

    cdef bint sleep(self, uint64_t until_us) except -1:
        """Until something may be there, or for a while. False: the time is over."""
        cdef uint64_t now = self.store.core.io.now_us(self.store.core.io.ctx)
        cdef uint64_t us, ns
        cdef timespec until
        if now >= until_us:
            if self.sleepers == 0:
                self.give_up()
            return False
        us = min(until_us - now, <uint64_t>LOOK_US)
        clock_gettime(CLOCK_REALTIME, &until)
        ns = <uint64_t>until.tv_nsec + 1000 * us
        until.tv_sec += <long>(ns // 1000000000)
        until.tv_nsec = <long>(ns % 1000000000)
        self.sleepers += 1
        try:
            with nogil:
                sem_timedwait(&self.told, &until)
            PyErr_CheckSignals()
        finally:
            self.sleepers -= 1
            if self.sleepers == 0 and self.all is not None:
                self.give_up()
        return True

    cdef int wake(self) except -1:
        cdef int _
        for _ in range(self.sleepers):
            sem_post(&self.told)
        return 0


cdef class TaskWatcher(Watcher):
    def __init__(self, Gate gate not None, key, prefix, start, end, since, uint8_t gives):
        gate.check()
        self.gate = gate
        self.waiters = []
        self.begin(gate.core.watchers, None if key is None else text(key), bound(prefix),
                   bound(start), bound(end), gives, since)

    @property
    def revision(self):
        return self.all.seen if self.waits and self.all.seen > self.done else self.done

    @property
    def closed(self):
        return self.all is None

    def close(self):
        cdef list waiters = self.waiters
        cdef Mailbox box
        self.end()
        self.waiters = []
        for box, future in waiters:
            box.add(future, None)
            box.loop.call_soon_threadsafe(box.deliver)

    def to_come(self):
        self.gate.check()
        return self.all is not None and self.ahead()

    def refused(self):
        return refusal(self.done, self.gate.core.kv.revision)

    def step(self):
        cdef Mailbox box
        cdef tuple waiter
        cdef object event = None
        self.gate.check()
        if self.all is None:
            return None
        event = self.take()
        if event is not None or self.searching:
            return event
        box = self.gate.mailbox()
        waiter = (box, expected(box.common))
        if self.gate.turn.on_results is None:
            self.gate.turn.on_results = self.gate.post.flush
        self.waiters.append(waiter)                 # first: another thread may run the turn
        if self.all is not None and self.wait():
            return waiter[1]
        self.waiters.remove(waiter)
        return None

    def forget(self, future):
        self.waiters = [waiter for waiter in self.waiters if waiter[1] is not future]
        if not self.waiters and self.all is not None:
            self.give_up()

    cdef int wake(self) except -1:
        cdef list waiters = self.waiters
        cdef Mailbox box
        self.waiters = []
        for box, future in waiters:
            box.add(future, None)
        return 0
