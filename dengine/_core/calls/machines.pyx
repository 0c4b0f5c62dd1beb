"""Orders to the state machines of a program, from an Engine and from a Store.

It decides who is told that an order stands in the log, and under which number. What comes of it the
runner knows (dengine/machines).
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint64_t
from libc.string cimport memcpy
from posix.time cimport CLOCK_REALTIME, clock_gettime, timespec

from dengine._core.base.interfaces cimport OK, Outcome, unlikely
from dengine._core.calls.engine cimport Gate, Task
from dengine._core.calls.store cimport Call, LocalStore
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport VOTER
from dengine._core.store.command cimport ORDER, encode_keyed, encode_order
from dengine._core.store.machine_log cimport HEAD, SETTLED, Orders

from random import SystemRandom

cdef uint64_t drawn             # the random number of the newest order


cdef class Awaited(Task):
    cdef dict results                           # number of an order: the future of its result

    cdef int done(self, const Outcome *outcome) except -1:
        cdef Driver driver = self.mailbox.driver
        if outcome.status == OK:                # the runner goes on from here
            self.results[outcome.number] = self.future
            if unlikely(outcome.number <= driver.core.machine.orders.told):   # it was run already
                driver.on_orders()
            return 0
        return Task.done(self, outcome)


cdef class Numbered(Task):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef Outcome told = outcome[0]
        told.revision = told.number
        return Task.done(self, &told)


def order(Gate gate not None, dict results not None, bytes what not None, timeout=None):
    """Puts an order into the log, and its future into `results` under the order's number. The
    future raises what a write does."""
    cdef Awaited task = Awaited.__new__(Awaited)
    task.op = ORDER
    task.results = results
    task.command = encode_order(what)
    return gate.begin(task, timeout)


def order_once(Gate gate not None, bytes what not None, bytes digest=None, timeout=None):
    """Puts an order into the log, once for all copies with these 24 bytes: 16 of the key that they
    have in common, 8 of the request. A future of its number, which is that of the first copy."""
    cdef Numbered task = Numbered.__new__(Numbered)
    task.op = ORDER
    task.command = encode_order(what)
    if digest is not None:
        task.command = encode_keyed(task.command, digest)
    return gate.begin(task, timeout)


def order_here(LocalStore store not None, bytes what not None) -> int:
    """Puts an order into the log; its number."""
    cdef Call call = store.write(ORDER, encode_order(what))
    return call.outcome.number


def made(bytes key not None, bytes args not None, bint is_kept=False, uint64_t at_ms=0,
         uint64_t number=0, settled=None) -> bytes:
    """An order of this moment, with a random number for its command; or of another, with this one.
    """
    global drawn
    cdef size_t k = PyBytes_GET_SIZE(key), a = PyBytes_GET_SIZE(args)
    cdef size_t head = HEAD + k + (0 if settled is None else 8)
    cdef bytes out = PyBytes_FromStringAndSize(NULL, head + a)
    cdef char *p = PyBytes_AS_STRING(out)
    cdef timespec now
    if k > 255:
        raise ValueError("a name is longer than 255 bytes")
    if number == 0 and drawn == 0:
        drawn = SystemRandom().getrandbits(64) | 1
    drawn ^= drawn << 13                        # xorshift: it seeds another generator
    drawn ^= drawn >> 7
    drawn ^= drawn << 17
    number = number or drawn
    if at_ms == 0:
        clock_gettime(CLOCK_REALTIME, &now)
        at_ms = <uint64_t>now.tv_sec * 1000 + now.tv_nsec // 1000000
    p[0] = <char>k
    memcpy(p + 1, PyBytes_AS_STRING(key), k)
    memcpy(p + 1 + k, &at_ms, 8)
    memcpy(p + 9 + k, &number, 8)
    p[17 + k] = is_kept
    if settled is not None:
        p[17 + k] |= SETTLED
        number = settled
        memcpy(p + HEAD + k, &number, 8)
    memcpy(p + head, PyBytes_AS_STRING(args), a)
    return out


def serve(Driver driver not None, told) -> None:
    """This program has the machines: `told` is called when there are orders, from the turn."""
    driver.core.machine.runs = True
    driver.on_orders = told


def give_up(Driver driver not None, error) -> None:
    """The machines cannot go on as those of the other nodes do: the node stops. From any thread."""
    if driver.loop is None:
        driver.stop(error)
    else:
        driver.loop.call_soon_threadsafe(stop, driver, error)


def stop(Driver driver not None, error):
    driver.stop(error)


def orders(Driver driver not None) -> Orders:
    """Those of the log. Another object after the node has taken a leader's snapshot."""
    return driver.core.machine.orders


def members(Driver driver not None) -> list[int]:
    """The ids of all members."""
    cdef int i
    return [driver.core.members.id[i] for i in range(driver.core.members.count)
            if driver.core.members.flags[i]]


def voters(Driver driver not None) -> dict[int, bool]:
    """Returns the ids of the voting members, and whether this node is connected to each."""
    cdef int i
    return {driver.core.members.id[i]: bool(driver.core.contacts[i].up)
            for i in range(driver.core.members.count) if driver.core.members.flags[i] & VOTER}


def level(Driver driver not None) -> int:
    """Returns the cluster level."""
    return driver.core.machine.level


def has_locks(Driver driver not None) -> bool:
    """Returns whether any lock is held."""
    return driver.core.machine.leases.locks != 0
