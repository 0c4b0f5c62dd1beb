# Who may ask, and for what: one place decides for every request of all HTTP ports. Knows no paths
# and no connection.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport likely
from dengine._core.http.response cimport NONE
from dengine._core.node.driver cimport Driver

cpdef enum Right:
    READ = 1                    # values
    WRITE = 2                   # and delete
    WATCH = 4                   # changes
    ADMIN = 8                   # all of it, members, tokens and backups too
    BACKUP = 16                 # take and download snapshots


@cython.final
cdef class Holder:
    # Somebody who asks, as the cluster knows him. Never changed.
    cdef readonly str name      # of the token; "": nobody knows him
    cdef readonly uint8_t rights
    cdef readonly tuple prefixes        # of the keys that they are for
    cdef Driver driver              # has the leases; set by Guard.ask

    cpdef bint may(self, uint8_t right, bytes key) except -1
    cdef bint equals(self, Holder other) except -1
    # For all keys from `low` on and below `high`; None: to the end.
    cpdef bint may_all(self, uint8_t right, bytes low, bytes high) except -1
    # For every key on the lease, as this node has applied the log. The cost does not depend on the
    # number of keys.
    cpdef bint may_lease(self, uint8_t right, uint64_t id) except -1
    # Why a request for one key is refused, as the detail of a 403; None: it is allowed. `lock` is
    # the name of its fence and `lease` the lease that the key is to join, or None.
    cdef str denial(self, uint8_t right, bytes key, bytes lock, object lease)


@cython.final
cdef class Guard:
    # What a port with access control asks. Its owner gives the functions.
    cdef Driver driver              # it has the tokens
    cdef object find            # (records of all tokens, Authorization or None, names) -> Holder
    cdef readonly object names_of       # of a transport: the names in the certificate of its client
    cdef readonly object refuse         # answers a request for a key of somebody who is not known
    # A node that was cut off, or has just started, may not have heard of a token that was revoked.
    # `sure`: it made sure by a linearizable read, and has not lost its leader since.
    cdef readonly bint sure
    cdef readonly uint32_t doubts       # how often that ended


@cython.final
cdef class Asker:
    # Who asks, as the head of the request that a connection reads says.
    cdef object names           # of this node's machines
    cdef uint32_t hosts         # Host headers
    cdef bint odd_host          # the last one is no name or address with a port
    cdef bint of_browser        # Origin, Sec-Fetch-Site, or a User-Agent of one
    cdef bytes host             # the last one; None: there is none, or it does not matter
    cdef bytes origin           # None where the header is not there
    cdef bytes site             # Sec-Fetch-Site, likewise
    cdef bytes mode             # Sec-Fetch-Mode, likewise
    cdef bytes authorization    # likewise
    cdef Guard guard            # None: whoever reaches the port may do everything
    cdef tuple certificate      # names in that of the client; empty: it has shown none
    # Who it was the last time, and what that was concluded from.
    cdef Holder holder
    cdef bytes said
    cdef dict records           # of all tokens

    # The same for what is no program with one valid Host.
    cdef int refusal(self, bytes method) except -1

    # The Problem of a request that may not be made; NONE: it may.
    cdef inline int authorise(self, bytes method) except -1:
        if likely(self.hosts == 1 and not self.odd_host and not self.of_browser):
            return NONE
        return self.refusal(method)

    # Who asks. With a guard only.
    cdef Holder who(self)
