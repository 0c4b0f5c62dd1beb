# Authentication and authorization for requests on all HTTP ports. Independent of paths and
# connections.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport likely
from dengine._core.http.response cimport NONE
from dengine._core.node.driver cimport Driver

cpdef enum Permission:
    READ = 1                    # read values
    WRITE = 2                   # write and delete
    WATCH = 4                   # watch changes
    ADMIN = 8                   # everything, including members, tokens and backups
    BACKUP = 16                 # take and download snapshots


@cython.final
cdef class Caller:
    # An authenticated identity and its permissions. Immutable.
    cdef readonly str name      # token name; "" for an unknown caller
    cdef readonly tuple grants  # pairs of permissions, and a key prefix that they apply to
    cdef readonly uint8_t permissions   # those that it has on any key
    cdef Driver driver          # for looking up leases; set by Guard.authenticate

    cpdef bint may(self, uint8_t permission, bytes key) except -1
    cdef tuple prefixes(self, uint8_t permission)       # under which it has that permission
    cpdef bint equals(self, Caller other) except -1
    # Check the permission for all keys in [low, high); a `high` of None is unbounded.
    cpdef bint may_all(self, uint8_t permission, bytes low, bytes high) except -1
    # Check the permission for every key attached to the lease, in the locally applied state.
    cpdef bint may_lease(self, uint8_t permission, uint64_t id) except -1
    # For writes that may name leases; see access.pyi.
    cpdef uint64_t denied_lease(self, bytes command) except? 0
    cpdef bytes restrict(self, bytes command)
    # Return the detail of the 403 for a single-key request, or None if it is allowed. `lock` is
    # the lock that fences the write, or None.
    cdef str denial(self, uint8_t permission, bytes key, bytes lock)


@cython.final
cdef class Guard:
    # Authenticates the requests on a node's ports. The owner supplies the callbacks.
    cdef Driver driver                  # holds the token records
    cdef readonly bint required         # otherwise a request without a token is unrestricted
    cdef object find                    # (token records, Authorization or None, names) -> Caller
    cdef readonly object names_of       # transport -> names in the client certificate
    cdef readonly object on_unknown     # handles a single-key request with an unknown token
    # A partitioned or newly started node may have missed a token revocation. `is_current` means
    # that a linearizable read has succeeded and the node has not lost its leader since.
    cdef readonly bint is_current
    cdef readonly uint32_t epoch        # incremented whenever `is_current` is reset


@cython.final
cdef class Authorizer:
    # Per-connection state: the credentials and origin headers of the request being parsed.
    cdef object names           # host names of this node
    cdef uint32_t hosts         # number of Host headers
    cdef bint bad_host          # the last Host header is malformed
    cdef bint from_browser      # Origin, Sec-Fetch-Site or a browser User-Agent was sent
    cdef bytes host             # last Host header; None if absent or irrelevant
    # Header values; None if absent.
    cdef bytes origin
    cdef bytes site             # Sec-Fetch-Site
    cdef bytes mode             # Sec-Fetch-Mode
    cdef bytes authorization
    cdef Guard guard            # None on a server without a node
    cdef bint is_checked        # the request has a token or needs one; set by `identify`
    cdef tuple certificate      # names in the client certificate; empty if there is none
    # The cached result of the last authentication, and the inputs it was computed from.
    cdef Caller caller
    cdef bytes cached_authorization
    cdef dict records           # all token records

    # Slow path of `authorize`, for browsers and for missing, repeated or malformed Host headers.
    cdef int check_origin(self, bytes method) except -1

    # Return the Problem to reject the request with, or NONE if it may proceed.
    cdef inline int authorize(self, bytes method) except -1:
        if likely(self.hosts == 1 and not self.bad_host and not self.from_browser):
            return NONE
        return self.check_origin(method)

    # Set and return `is_checked`, once the head is complete.
    cdef inline bint identify(self) except -1:
        self.is_checked = self.guard is not None and (self.guard.required or (
            (self.authorization is not None or self.certificate) and self.has_token()))
        return self.is_checked

    cdef bint has_token(self) except -1
    # Return the caller of the current request. Requires a guard.
    cdef Caller current_caller(self)
