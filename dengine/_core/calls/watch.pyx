"""Waiting for watch events in threads and asyncio tasks. store/watchers builds the events."""
from cpython.exc cimport PyErr_CheckSignals
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.calls.engine cimport LocalEngine, Mailbox
from dengine._core.calls.future cimport pending_future
from dengine._core.calls.store cimport LocalStore
from dengine._core.store.command cimport text
from dengine._core.store.watchers cimport Watcher

import threading
from contextlib import suppress

from dengine._model.interrupts import watch_timeout
from dengine.errors import RequestError, UnavailableError

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef enum:
    POLL_US = 1000000           # interval between checks for signals and a closed store
    MAX_TIMEOUT_S = 1000000000  # longer timeouts are clamped to this

cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF


cdef bytes bound(object x):
    return b"" if x is None else text(x)


cdef object future_revision_error(uint64_t since, uint64_t revision):
    return RequestError(f"revision {since} is in the future, the store is at {revision}; use the "
                        "revision of an earlier read or watch, or omit it to watch from now")


cdef object unavailable_error(str reason):
    error = UnavailableError(f"this node is unavailable because {reason}, so the watch may be "
                             "missing changes; retry later to resume where it stopped")
    error.outcome = "NO_LEADER"
    return error


cdef class ThreadWatcher(Watcher):
    cdef LocalStore store
    cdef uint64_t timeout_us    # per `next` call
    cdef list sleepers          # the lock that each waiting thread is blocked on

    def __cinit__(self):
        self.sleepers = []

    def __init__(self, LocalStore store not None, key, prefix, start, end, since, bint previous,
                 timeout):
        store.check()
        self.timeout_us = (FOREVER if timeout is None
                           else <uint64_t>(min(timeout, MAX_TIMEOUT_S) * 1e6))
        self.store = store
        self.begin(store.core.watchers, None if key is None else text(key), bound(prefix),
                   bound(start), bound(end), previous, since)
        if self.is_ahead():                             # a Store has no leader to catch up with
            raise future_revision_error(self.done, store.core.kv.revision)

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
            # Wake the other threads that wait on this watch, since events may be left for them.
            self.wake()

    cdef object next_event(self, uint64_t until_us):
        cdef object event
        while True:
            self.store.check()
            if self.registry is None:
                raise StopIteration
            event = self.take()
            if event is not None:
                return event
            if self.searching:
                with nogil:
                    sched_yield()
                PyErr_CheckSignals()
            elif self.wait() and not self.sleep(until_us):
                raise watch_timeout()

    cdef bint sleep(self, uint64_t until_us) except -1:
        """Block until woken, for at most POLL_US. Return False if the deadline has passed."""
        cdef uint64_t now = self.store.core.io.now_us(self.store.core.io.ctx)
        if now >= until_us:
            if not self.sleepers:
                self.stop_waiting()
            return False
        lock = threading.Lock()                     # looked up late: gevent may have patched it
        lock.acquire()
        self.sleepers.append(lock)
        try:
            # Do not block if the watch was woken before the lock was in `sleepers`.
            if self.is_waiting:
                lock.acquire(True, min(until_us - now, <uint64_t>POLL_US) / 1e6)
        finally:
            if lock in self.sleepers:
                self.sleepers.remove(lock)
            if not self.sleepers and self.registry is not None:
                self.stop_waiting()
        return True

    cdef int wake(self) except -1:
        while self.sleepers:
            self.sleepers.pop().release()
        return 0


cdef class TaskWatcher(Watcher):
    cdef LocalEngine engine
    cdef list waiters           # (mailbox, future) of each waiting task

    def __init__(self, LocalEngine engine not None, key, prefix, start, end, since, uint8_t detail):
        engine.check()
        self.engine = engine
        self.waiters = []
        self.begin(engine.core.watchers, None if key is None else text(key), bound(prefix),
                   bound(start), bound(end), detail, since)
        if engine.core.raft.announced > engine.core.raft.commit and not engine.core.raft.watched:
            # The new watch may be waiting for entries that this node has acknowledged, but does not
            # know to be committed. A step asks the leader for that commit.
            engine.driver.resume()

    @property
    def closed(self):
        return self.registry is None

    def close(self):
        cdef Mailbox box
        self.end()
        while self.waiters:
            box, future = self.waiters.pop(0)
            box.add(future, None)
            with suppress(RuntimeError):            # that loop is closed
                box.loop.call_soon_threadsafe(box.deliver)

    def is_pending(self):
        self.engine.check()
        return self.registry is not None and self.is_ahead()

    def skip_to(self, uint64_t revision):
        self.done = max(self.done, revision)

    def ahead_error(self):
        return future_revision_error(self.done, self.engine.core.kv.revision)

    def step(self):
        cdef Mailbox box
        cdef tuple waiter
        cdef object event = None
        self.engine.check()
        if self.registry is None:
            return None
        event = self.take()
        if event is not None or self.searching:
            return event
        if self.engine.core.unavailable is not None and (
                self.engine.can_fail_over or self.engine.driver.is_cut_off()):
            raise unavailable_error(self.engine.core.unavailable)
        box = self.engine.mailbox()
        waiter = (box, pending_future(box.loop_state))
        if self.engine.driver.on_results is None:
            self.engine.driver.on_results = self.engine.mailboxes.flush
        # Other threads may have run up to here and closed the engine or the watch, so check again.
        # None runs between this check and the registration of the waiter.
        self.engine.check()
        if self.registry is None or not self.wait():
            return None
        self.waiters.append(waiter)
        return waiter[1]

    def remove_waiter(self, future):
        self.waiters = [waiter for waiter in self.waiters if waiter[1] is not future]
        if not self.waiters and self.registry is not None:
            self.stop_waiting()

    cdef int wake(self) except -1:
        cdef Mailbox box
        while self.waiters:
            box, future = self.waiters.pop(0)
            box.add(future, None)
        return 0
