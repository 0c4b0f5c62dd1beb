# The connection of one event loop to the node, on which all its requests are pipelined.
#
# A lost connection is replaced at once, even without requests, so that a cluster node whose process
# was killed does not stay down. Pending requests are then sent again in their original order.
#
# Only a window of the pending requests is sent at a time. That bounds the send buffer for a paused
# node, and keeps a burst of writes from creating so many sessions that its own ones expire.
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
    cdef readonly dict pending  # ID -> Request, oldest first
    cdef uint32_t last_id
    cdef uint32_t encoded_id    # the requests after this one wait for room in the window
    cdef uint32_t in_flight     # encoded for this connection, and without a response
    cdef bytearray unsent
    cdef bint flushing          # `flush` is scheduled, or registered as the socket's writer
    cdef bint waits_to_write
    cdef object timer           # checks the deadlines; None while nothing is pending

    cdef object submit(self, Request request)       # returns its future
    cdef bint encode_next(self) except -1           # false if no request can be added to `unsent`
    cdef int fail(self, object id, object cause) except -1
    cdef int reconnect(self) except -1
    cdef int disconnect(self) except -1
