"""The inner loop of the runner of state machines (dengine/runner): orders that are done as they
stand, one after the other. Whatever needs a decision it leaves to the runner.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec

from dengine._core.calls.future cimport Expected
from dengine._core.calls.orders cimport HEAD

from dengine._core.calls.future import call_back
from dengine.errors import FormatError

cdef enum:
    SLOW_NS = 1000000000        # of a command: it is named in the log

SLOW_S = SLOW_NS / 1e9

cpdef enum Stop:
    NOTHING = 0                 # the list is at its end, or the time is over
    SPECIAL = 1                 # the order at this place is to be looked at before it is done
    FAILED = 2                  # the one before this place raised `error`
    SLOW = 3                    # it took more than a second
    COMPARE = 4                 # here all nodes compare their states

cdef frozenset ATOMS = frozenset((int, str, bytes, float, bool, type(None)))


cdef inline uint64_t now_ns() noexcept:
    cdef timespec t
    clock_gettime(CLOCK_MONOTONIC, &t)
    return <uint64_t>t.tv_sec * 1000000000 + t.tv_nsec


cdef class Moment:
    """Which order is done, and what its command may know of the world: the same on all nodes."""
    cdef public uint64_t number     # of the order
    cdef public uint64_t at_ms      # when it was given; it never goes back
    cdef public uint64_t seed       # a random number that came with it
    cdef public uint64_t since      # bytes of orders since states were compared
    cdef public uint64_t next_ms    # when they are compared again, or after `every_bytes`
    cdef public uint64_t every_bytes
    cdef public object drawn        # the generator of a command that asked for random numbers
    cdef public object error
    cdef public bint over           # no order is run any more

    def enter(self, bytes order not None):
        """(key, whether its result is kept, arguments) of an order that is about to be done."""
        cdef const char *p = PyBytes_AS_STRING(order)
        cdef size_t n = PyBytes_GET_SIZE(order), k
        cdef uint64_t at_ms
        if n < HEAD or n < HEAD + <size_t><uint8_t>p[0] or <uint8_t>p[17 + <uint8_t>p[0]] > 1:
            raise FormatError("the log has an order of another version: the node stops and its "
                              "data is untouched; start it with a newer version of dengine")
        k = <uint8_t>p[0]
        memcpy(&at_ms, p + 1 + k, 8)
        memcpy(&self.seed, p + 9 + k, 8)
        self.at_ms = max(self.at_ms, at_ms)
        self.drawn = None
        return p[1:1 + k], p[17 + k] != 0, p[HEAD + k:n]

    def go(self, list taken not None, Py_ssize_t at, dict handlers not None, results, loop, tell,
           on_order, uint64_t until_ns) -> tuple[int, int]:
        """Does orders from this place on. (the place behind the last one, why it ends there).
        `results` has who waits, by number, and `tell` is for those of another `loop`."""
        cdef list finished = []
        try:
            return self.do(taken, at, handlers, results, loop, tell, on_order, until_ns, finished)
        finally:
            if finished:                        # one handle of the loop wakes all their tasks
                loop.call_soon(call_back, finished)

    cdef tuple do(self, list taken, Py_ssize_t at, dict handlers, results, loop, tell, on_order,
                  uint64_t until_ns, list finished):
        cdef bytes order, key, args
        cdef bint is_kept
        cdef object handler, decode, value, waiter
        cdef uint64_t before = now_ns(), now
        cdef tuple found
        while at < len(taken):
            order = taken[at]
            key, is_kept, args = self.enter(order)
            found = handlers.get(key)
            if found is None or is_kept:
                return at, SPECIAL
            handler, decode = found
            at += 1
            self.number += 1
            try:
                value = handler(*decode(args))
            except Exception as error:
                self.error = error
                return at, FAILED
            if results:
                waiter = results.pop(self.number, None)
                if (type(waiter) is Expected and (<Expected>waiter).common.loop is loop
                        and type(value) in ATOMS):
                    if (<Expected>waiter).finish(value):
                        finished.append(waiter)
                elif waiter is not None:
                    tell(waiter, value, True)
            if on_order is not None:
                on_order(order)
            self.since += PyBytes_GET_SIZE(order)
            if self.since >= self.every_bytes or self.at_ms >= self.next_ms:
                return at, COMPARE
            now = now_ns()
            if now - before > SLOW_NS:
                return at, SLOW
            if now > until_ns:
                break
            before = now
        return at, NOTHING
