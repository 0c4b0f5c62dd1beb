# Requests of asyncio tasks: a future of the caller's loop, resolved together with the others of
# the turn.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport Outcome, Waiter
from dengine._core.calls.future cimport Common, Expected
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.store.batch cimport Changes
from dengine._core.store.kv cimport KV


cdef int policy_of(object name) except -1                   # ValueError


cdef class Mailbox:
    # Results on their way to one loop.
    cdef readonly object loop
    cdef object note            # of `running` when the loop was last seen to run
    cdef Common common          # of its futures
    cdef Driver driver
    cdef bint direct            # the turn runs in this loop, which needs no wake-up
    cdef bint called            # the loop is going to call `deliver`
    cdef list futures
    cdef list values            # a result, or a Failure; Readers, where the future is None

    cdef int add(self, Expected future, object value) except -1
    cdef int call(self, bint inside) except -1      # `inside`: this is the thread of its loop
    cdef list finish(self, Py_ssize_t n)


cdef class Failure:
    cdef object error           # the exception that the future raises


cdef class Post:
    # All mailboxes of an engine. The turn knows the post, not the engine: one that its owner has
    # forgotten can be collected, and closes its node.
    cdef dict boxes             # loop -> Mailbox; never changed, only replaced, under the lock
    cdef object lock

    cdef Mailbox box_of(self, Driver driver, object loop)


cdef class Task(Waiter):
    cdef Mailbox mailbox
    cdef Expected future
    # Of a read: what is given for a missing key. Of a conditional write: the revision asked for. Of
    # a transaction: what its outcome is to the caller.
    cdef object want
    cdef bint whole             # of a read: an Entry instead of the value

    cdef object read(self, KV kv)
    cdef object told(self, const Outcome *outcome)


cdef class Readers(Waiter):
    # Calls of `get` that came one after the other from one loop, and wait as one. Their own loop
    # reads the values: the thread of the node touches nothing of a single call.
    cdef Mailbox mailbox
    cdef list futures           # each with its key
    cdef uint64_t coarse_us     # when the first came: a later one has a later deadline

    cdef int read(self, list finished) except -1


cdef class Sight(Task):
    # A read of more than one key: it waits as a `get` of its policy does, and is given a Pin of the
    # whole store, from which its caller reads what it wants.
    pass


cdef class Gate:
    # The calls of an Engine: a future per call, one wake-up per loop and turn.
    cdef object __weakref__
    cdef readonly Driver driver     # None before `attach`
    cdef Core core             # of the turn
    cdef Post post
    cdef Mailbox last           # the one used last
    cdef uint64_t timeout_us
    cdef uint8_t policy         # default of reads
    cdef bint usable            # False: not started, closed or forked; `refusal` says which

    cdef Mailbox mailbox(self)
    cdef int check(self) except -1
    cdef int submit(self, Waiter waiter, uint64_t timeout_us) except -1
    cdef object join(self, bytes k, object default, uint8_t policy)
    cdef object begin(self, Task task, object timeout)
    cdef object write(self, uint8_t op, bytes command, object timeout)
    cdef object write_if(self, uint8_t op, bytes command, bytes key, object revision,
                         object timeout)
    cdef object read(self, bytes k, object default, bint whole, object consistency,
                     object timeout)


cdef class Batch(Changes):
    cdef Gate gate
    cdef object timeout
    cdef object if_revisions    # None: no condition
    cdef object fence           # likewise
