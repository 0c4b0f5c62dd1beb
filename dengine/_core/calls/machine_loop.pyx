"""The inner loop of the runner of state machines (dengine/runner): orders that are done as they
stand, one after the other. Whatever needs a decision it leaves to the runner.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec

from dengine._core.calls.future cimport Expected
from dengine._core.store.machine_log cimport HEAD, KEPT, SETTLED, Orders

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


cdef size_t head_size(bytes order) except 0:
    """Returns where the arguments begin."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(order)
    cdef size_t n = PyBytes_GET_SIZE(order), size = HEAD + p[0]
    if n >= size and p[size - 1] <= KEPT | SETTLED:
        size += 8 if p[size - 1] & SETTLED else 0
        if n >= size:
            return size
    raise FormatError("the log has an order of another version: the node stops and its data is "
                      "untouched; start it with a newer version of dengine")


cpdef object settled_in(bytes order):
    """Returns the number that an order of cluster level 3 carries; None for an older one."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(order)
    cdef size_t size = head_size(order)
    cdef uint64_t number
    if size == <size_t>(HEAD + p[0]):
        return None
    memcpy(&number, p + size - 8, 8)
    return number


def look_ahead(Orders orders not None, verdicts) -> None:
    """Reads the orders that `verdicts` has not seen: see Verdicts in dengine/_machines/verdicts.py."""
    cdef uint64_t number = verdicts.read, confirmed = verdicts.confirmed, last = verdicts.last
    cdef uint64_t told = orders.told
    cdef bytes order
    while number < told:
        order = orders.later[number - orders.kept]
        number += 1
        settled = settled_in(order)
        if settled is None:
            if last <= confirmed:               # an older order needs no confirmation
                confirmed = number
            continue
        confirmed = max(confirmed, <uint64_t>settled)
        if order[1] != c'@':
            last = number
            continue
        verdicts.read, verdicts.confirmed, verdicts.last = number, confirmed, last
        verdicts.take(order[1:1 + order[0]], order[head_size(order):])
    verdicts.read, verdicts.confirmed, verdicts.last = number, confirmed, last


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
        cdef size_t n = PyBytes_GET_SIZE(order), head = head_size(order), k
        cdef uint64_t at_ms
        k = <uint8_t>p[0]
        memcpy(&at_ms, p + 1 + k, 8)
        memcpy(&self.seed, p + 9 + k, 8)
        self.at_ms = max(self.at_ms, at_ms)
        self.drawn = None
        return p[1:1 + k], p[17 + k] & KEPT != 0, p[head:n]

    def go(self, list taken not None, Py_ssize_t at, dict handlers not None, results, loop, tell,
           on_order, dict failed not None, uint64_t until_ns) -> tuple[int, int]:
        """Does orders from this place on. (the place behind the last one, why it ends there).
        `results` has who waits, by number, and `tell` is for those of another `loop`. The
        orders whose numbers are in `failed` are left to the runner."""
        cdef list finished = []
        try:
            return self.do(taken, at, handlers, results, loop, tell, on_order, failed, until_ns,
                           finished)
        finally:
            if finished:                        # one handle of the loop wakes all their tasks
                loop.call_soon(call_back, finished)

    cdef tuple do(self, list taken, Py_ssize_t at, dict handlers, results, loop, tell, on_order,
                  dict failed, uint64_t until_ns, list finished):
        cdef bytes order, key, args
        cdef bint is_kept
        cdef object handler, decode, value, waiter
        cdef uint64_t before = now_ns(), now
        cdef tuple found
        while at < len(taken):
            order = taken[at]
            key, is_kept, args = self.enter(order)
            found = handlers.get(key)
            if found is None or is_kept or (failed and self.number + 1 in failed):
                return at, SPECIAL
            handler, decode = found
            at += 1
            self.number += 1
            try:
                value = handler(*decode(args))
            except BaseException as error:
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
