# The asyncio interface. Each call returns a future of the caller's event loop, and the futures that
# complete in one step of the node are resolved together.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport Outcome, Waiter
from dengine._core.calls.future cimport LoopState, PendingFuture
from dengine._core.calls.writes cimport WriteCalls
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.store.kv cimport KV


cdef object error_of(Core core, int status)


cdef class Mailbox:
    # Results waiting to be delivered to one event loop.
    cdef readonly object loop
    cdef object marker          # `running_loop_marker()` when the loop was last seen running
    cdef LoopState loop_state   # shared by the loop's futures
    cdef Driver driver
    cdef bint direct            # the node runs in this loop, so no wake-up is needed
    cdef bint scheduled         # a call of `deliver` is scheduled
    cdef list futures
    cdef list values            # a result or a Failure; a ReadGroup where the future is None

    cdef int add(self, PendingFuture future, object value) except -1
    cdef int schedule(self, bint in_loop) except -1     # `in_loop`: called from the loop's thread
    cdef list finish(self, Py_ssize_t n)


cdef class Failure:
    cdef object error           # the exception that the future raises


cdef class Mailboxes:
    # All mailboxes of an engine. The driver references this object rather than the engine, so an
    # unreferenced engine can be garbage-collected, which closes its node.
    cdef dict boxes             # loop -> Mailbox; replaced and never changed, as threads share it

    cdef Mailbox mailbox_for(self, Driver driver, object loop)


cdef class AsyncCall(Waiter):
    cdef Mailbox mailbox
    cdef PendingFuture future
    # Read: the default for a missing key. Conditional write: the expected revision. Transaction:
    # the function that converts a TxnResult to the caller's result.
    cdef object argument
    cdef bint as_entry              # read: return an Entry instead of the value

    cdef object read(self, KV kv)
    cdef object convert_txn(self, const Outcome *outcome)


cdef class ReadGroup(Waiter):
    # Consecutive `get` calls from one loop that wait as a single request. Their own loop reads the
    # values, so the node's thread does no work per call.
    cdef Mailbox mailbox
    cdef list futures           # each future holds its key
    cdef uint64_t coarse_us     # time of the first call; a later call has a later deadline

    cdef int read(self, list finished) except -1


cdef class NumberCall(AsyncCall):
    # A write that resolves to `Outcome.number` instead of the revision.
    pass


cdef class LocalEngine(WriteCalls):
    # Base class of Engine: one future per call, one wake-up per event loop and step.
    cdef object __weakref__
    cdef Driver driver          # None before `_attach`
    cdef Core core              # the driver's core
    cdef Mailboxes mailboxes
    cdef Mailbox last           # the most recently used mailbox
    cdef uint64_t timeout_us
    cdef uint8_t policy         # default read consistency
    cdef bint can_fail_over     # its callers can go to another node; see Core.unavailable
    cdef bint usable            # False if not started, closed or forked; see `_closed_error`

    cdef int begin_read(self, object consistency) except -1
    cdef Mailbox mailbox(self)
    cdef int check(self) except -1
    cdef int submit(self, Waiter waiter, uint64_t timeout_us) except -1
    cdef object join_read_group(self, bytes k, object default, uint8_t policy)
    cdef object begin(self, AsyncCall call, object timeout)
    cdef object write(self, uint8_t op, bytes command, object timeout)
    cdef object read(self, bytes k, object default, bint as_entry, object consistency,
                     object timeout)
