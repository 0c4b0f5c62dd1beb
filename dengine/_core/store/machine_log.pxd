# What the state machines of the program were asked to do (dengine/machines): their state at one
# order, and all orders behind it. The core applies none of them, and reads only their flags.
#
# A runner takes the orders one after the other, and now and then gives the state that they lead to,
# which takes their place. So a snapshot never waits for it: state and orders stand in it together.
#
# Orders are numbered from 1 in the order of the log, alike on all nodes. Invariants (the tests
# check them): `later` has those from `kept` + 1 up to `count`; `kept` <= `taken` <= `told` <=
# `count`.
from libc.stdint cimport uint64_t

# An order: u8 size of the key, key, u64 time in ms, u64 random number, u8 flags, [SETTLED: u64
# number], arguments. The key says which command of which machine.
cdef enum:
    HEAD = 18                   # bytes without key, number and arguments

cdef enum:                      # flags
    KEPT = 1                    # the result is kept for retries
    # From cluster level 3 on. The number says up to which order the outcomes were final on the node
    # that made this one: see dengine/_machines/verdicts.py.
    SETTLED = 2

cdef enum:
    ORDERS_MOST = 64 << 20      # bytes that wait for the runner, before no more entries are applied


cdef class Orders:
    cdef readonly uint64_t count            # all that there ever were
    cdef readonly uint64_t kept             # so many of them are in `state`
    cdef readonly bytes state               # as the runner gave it; empty before the first
    cdef readonly uint64_t taken            # up to here the runner has them
    cdef readonly uint64_t told             # up to here it may: who waits for a result is known
    cdef readonly size_t size               # bytes of all in `later`
    cdef size_t waiting                     # bytes that it does not have yet
    cdef list later

    # Returns its number.
    cdef uint64_t add(self, const char *p, size_t n) except 0
    # The same from cluster level 3 on, where an order made at a lower level becomes SETTLED too.
    cdef uint64_t add_settled(self, const char *p, size_t n) except 0
    cdef PinnedOrders pin(self)


cdef class PinnedOrders:
    # State and orders as they were, in pieces; on any thread.
    cdef bytes state
    cdef size_t at                          # so many of its bytes were given
    cdef list later
    cdef Py_ssize_t next

    cdef bytes take_state(self, size_t most)            # empty: that was all
    cdef bytes take_orders(self, size_t most)           # likewise


# What the pieces of a snapshot say. FormatError.
cdef Orders orders_from(uint64_t kept, list state, list pieces)
