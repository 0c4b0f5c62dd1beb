# The connection of one event loop to the node, on which all its requests are pipelined.
#
# A lost connection is replaced at once, even without requests, so that a cluster node whose process
# was killed does not stay down. Pending requests are then sent again in their original order.
cimport cython
from libc.stdint cimport uint32_t

from dengine._core.calls.future cimport LoopState
from dengine._core.shared.link cimport Link
from dengine._core.shared.pool cimport Pool
from dengine._core.shared.request cimport Request


@cython.final
cdef class Channel:
    cdef Pool pool
    cdef readonly object loop
    cdef object marker          # `running_loop_marker()` when the loop was last seen running
    cdef LoopState loop_state
    cdef Link link              # None while there is no connection
    cdef bint connecting
    cdef dict pending           # ID -> Request, oldest first
    cdef uint32_t last_id
    cdef bytearray unsent
    cdef bint flushing          # `flush` is scheduled, or registered as the socket's writer
    cdef bint waits_to_write
    cdef object timer           # checks the deadlines; None while nothing is pending

    cdef object submit(self, Request request)       # returns its future
    cdef int fail(self, object id, object cause) except -1
    cdef int reconnect(self) except -1
    cdef int disconnect(self) except -1
