"""How a thread, or a task, waits for changes. What it is given is decided in store/watchers."""
from libc.stdint cimport uint8_t

from dengine._core.calls.engine cimport Mailbox
from dengine._core.calls.future cimport expected
from dengine._core.store.command cimport text

import threading

from dengine.errors import RequestError, UnavailableError

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef extern from "Python.h":
    int PyErr_CheckSignals() except -1

cdef enum:
    LOOK_US = 1000000           # then signals are looked at, and whether the store is still there
    LONGEST_S = 1000000000      # a longer timeout counts as this

cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF


cdef bytes bound(object x):
    return b"" if x is None else text(x)


cdef object refusal(uint64_t since, uint64_t revision):
    return RequestError(f"revision {since} is still to come, the store is at {revision}: nothing "
                        "was changed; watch since the revision of a read or of a watch, or from "
                        "now on")


def cut_off():
    error = UnavailableError("this node has lost contact with the leader, so the watch may be "
                             "missing changes; retry later, it resumes where it stopped")
    error.outcome = "NO_LEADER"
    return error


cdef class ThreadWatcher(Watcher):
    def __cinit__(self):
        self.sleepers = []

    def __init__(self, LocalStore store not None, key, prefix, start, end, since, bint previous,
                 timeout):
        store.check()
        self.timeout_us = FOREVER if timeout is None else <uint64_t>(min(timeout, LONGEST_S) * 1e6)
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
            self.wake()                             # there may be more, for another thread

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
        if now >= until_us:
            if not self.sleepers:
                self.give_up()
            return False
        lock = threading.Lock()                     # looked up now: gevent may have replaced it
        lock.acquire()
        self.sleepers.append(lock)
        try:
            if self.waits:                          # else it was woken meanwhile
                lock.acquire(True, min(until_us - now, <uint64_t>LOOK_US) / 1e6)
        finally:
            if lock in self.sleepers:
                self.sleepers.remove(lock)
            if not self.sleepers and self.all is not None:
                self.give_up()
        return True

    cdef int wake(self) except -1:
        while self.sleepers:
            self.sleepers.pop().release()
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

    def skip_to(self, uint64_t revision):
        self.done = max(self.done, revision)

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
        if self.gate.driver.is_cut_off():
            raise cut_off()
        box = self.gate.mailbox()
        waiter = (box, expected(box.common))
        if self.gate.driver.on_results is None:
            self.gate.driver.on_results = self.gate.post.flush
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
