"""Gives one class of work a share of each iteration of the event loop.

Without a limit, a burst of requests could keep a leader from sending heartbeats. With one limit for
all work, a steady load of one class would starve the others. So each class has a queue.

New work starts at once, for `share_s` from the first in an iteration, unless work of its kind (such
as its route) is waiting. The rest waits. A queue runs its waiters itself, one after the other, so
it measures only their time, wakes none in vain, and loses nothing by one that was cancelled. The
kinds take turns by slices of that time, and the waiters of one kind run in order.

The waiters have a share of their own. It is short, so that other clients wait little, but it grows
with the rest of the iteration, so that work outside the queue cannot crowd them out.
"""
from asyncio import get_running_loop
from collections import deque
from contextvars import Context

cimport cython

from dengine._core.base.clock cimport now_us
from dengine._core.base.sizes cimport BUFFERED, SMALL, TINY
from dengine._core.calls.future cimport LoopState, PendingFuture, pending_future

TINY_BYTES, SMALL_BYTES, BUFFERED_BYTES = TINY, SMALL, BUFFERED

# As multiples of `share_s`: the waiters' shortest and longest share, and the slice of one kind.
cdef double SHORTEST = 0.25, LONGEST = 2.5, SLICE = 0.0625


cdef inline double now_s() noexcept:
    return now_us() / 1e6


@cython.final
cdef class Queue:
    cdef public double share_s
    cdef readonly size_t waiting        # futures in `waiters`, including cancelled ones
    cdef dict waiters                   # by kind, a deque of PendingFutures; none is empty
    cdef object kinds                   # a deque of its keys, in the order of their slices
    cdef LoopState loop_state           # None without waiters, since it keeps the loop alive
    cdef object context                 # empty, so that `serve` keeps no request alive
    cdef double ends_s                  # when the current share is used up; 0 until it begins
    cdef double served_s                # when `serve` last left waiters behind, or else 0
    cdef double slice_s                 # what the first of `kinds` has used of its slice
    cdef bint is_scheduled              # a call of `serve` is scheduled
    cdef bint is_serving                # `serve` is running a waiter, which has its turn

    def __cinit__(self, double share_s=0.004):
        self.share_s = share_s
        self.waiters = {}
        self.kinds = deque()
        self.context = Context()

    def turn(self, kind=None):
        if (not self.waiting or self.is_serving or kind not in self.waiters) and self.has_time():
            return None
        return self.next_turn(kind)

    cpdef PendingFuture next_turn(self, kind=None):
        self.schedule()
        if self.loop_state is None:
            self.loop_state = LoopState(get_running_loop())
        cdef PendingFuture waiter = pending_future(self.loop_state)
        if (waiters := self.waiters.get(kind)) is None:
            waiters = self.waiters[kind] = deque()
            self.kinds.append(kind)
        waiters.append(waiter)
        self.waiting += 1
        return waiter

    cpdef bint has_time(self) except -1:
        cdef double now = now_s()
        if not self.ends_s:
            self.schedule()
            self.ends_s = now + self.share_s
        return now < self.ends_s

    def charge(self, double seconds):
        self.has_time()
        self.ends_s -= seconds

    cdef int schedule(self) except -1:
        if not self.is_scheduled:
            get_running_loop().call_soon(self.serve, context=self.context)
            self.is_scheduled = True
        return 0

    def serve(self):
        """Run the waiters for their share. Then new work has its share again."""
        cdef double now = now_s(), left_s
        cdef double rest_s = now - self.served_s if self.served_s else 0
        # The waiters get half of the time that the rest of the iteration took. It is only half
        # because that time includes the reading and writing for this queue's own requests.
        left_s = min(max(rest_s / 2, self.share_s * SHORTEST), self.share_s * LONGEST)
        self.ends_s = now + left_s
        self.is_scheduled = False
        self.is_serving = True
        try:
            for _ in range(self.waiting):
                if left_s <= 0:
                    break
                left_s = self.run_next(left_s)
        finally:
            self.is_serving = False
            self.ends_s = self.served_s = 0
            if self.waiting:
                self.served_s = now_s()
                self.schedule()
            else:
                self.loop_state = None

    cdef double run_next(self, double left_s) except? -1:
        """Run one waiter, and return what is then left of the share."""
        waiters = self.waiters[self.kinds[0]]
        cdef PendingFuture waiter = waiters.popleft()
        cdef bint is_last = not waiters
        self.waiting -= 1
        if is_last:
            del self.waiters[self.kinds.popleft()]
        if waiter.finish(None):
            waiter.run_callback()
        cdef double used_s = left_s - (self.ends_s - now_s())
        self.slice_s = 0 if is_last else self.slice_s + used_s
        if self.slice_s >= self.share_s * SLICE:
            self.slice_s = 0
            self.kinds.rotate(-1)
        return left_s - used_s
