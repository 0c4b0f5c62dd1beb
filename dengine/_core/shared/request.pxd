# A request of an attached process: its encoding, its retries, and the conversion of its response.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.calls.future cimport PendingFuture
from dengine._core.shared.direct cimport NodeMemory
from dengine._core.shared.wire cimport ResponseHead

cdef enum:
    GRACE_US = 200000           # after the deadline, for the node's own, more precise error

cdef enum Result:               # what the caller gets
    VALUE                       # of a read, or `argument` if the key is missing
    ENTRY
    PINNED                      # (value or None, mod_revision, revision); `argument` is a pin's ID
    ENCODED                     # the result of a call, which `argument` decodes
    REVISION                    # `argument` is the expected revision of a conditional write
    EXISTED                     # likewise
    NUMBER
    CONVERTED                   # by `argument`: a transaction's result, or that of a call

cdef enum Retry:                # after the connection was lost
    ALWAYS                      # it changes nothing, or can be repeated safely
    IN_SESSION                  # its session deduplicates it
    NEVER


@cython.final
@cython.no_gc
cdef class Session:             # see store/clients.pxd
    cdef uint64_t id
    cdef uint64_t sequence


@cython.final
cdef class Request:
    cdef uint8_t kind           # a wire.Kind
    cdef uint8_t policy
    cdef Result result
    cdef Retry retry
    cdef bytes body
    cdef bytes key              # of a conditional write
    cdef object argument
    cdef uint64_t begun_us
    cdef uint64_t deadline_us
    cdef list sessions          # the process's idle sessions
    cdef Session session        # taken from them when the request is first sent
    cdef uint64_t sent_after    # the node's applied index at that time
    cdef uint32_t attempts      # how many attempts may have reached a node
    cdef PendingFuture future   # for an event loop

    cdef bytes encode(self, uint32_t id, NodeMemory node)       # one attempt
    # Return the caller's result, or raise the error.
    cdef object finish(self, const ResponseHead *head)
    # Return the exception to raise if no response will arrive. `cause` may be None for a timeout.
    cdef object error_for(self, object cause)
