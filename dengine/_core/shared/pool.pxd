# The connections and sessions of one handle, and its blocking requests.
#
# A blocking request has a connection to itself, and takes no lock. Threads, greenlets and signal
# handlers therefore never wait for each other.
from libc.stdint cimport uint64_t

from dengine._core.shared.direct cimport NodeMemory
from dengine._core.shared.link cimport Link
from dengine._core.shared.request cimport Request


cdef class Pool:
    cdef object __weakref__
    cdef public NodeMemory node     # of the node that was last connected to
    cdef public list idle           # Links
    # The Link that was last taken for a request. It stays open if that request is abandoned, since
    # the node forgets a handle without connections: it drops the pins, and a helper may exit.
    cdef public Link latest
    cdef public list sessions       # idle Sessions
    cdef public list notices        # bodies of calls that need no response, yet to be sent
    cdef public dict channels       # event loop -> Channel
    cdef public bint usable
    cdef public bint read_only      # the directory is mounted read-only

    cdef int check_usable(self) except -1
    cdef object exchange(self, Request request)     # after `check_usable`
    cdef Link take_link(self, Request request)
    cdef int send(self, Link link, Request request) except -1
    cdef int release(self, Link link) except -1


cdef bytes encode_call(bytes body, unsigned int id, uint64_t timeout_ms)
