# The writes of this process that are under way. They carry its session (sessions.pxd) and are
# resolved when this node applies them. With one voter the session is 0 and nothing is registered.
cimport cython
from libc.stdint cimport uint64_t

from cpython.ref cimport PyObject

from dengine._core.base.interfaces cimport Waiter
from dengine._core.store.results cimport Results
from dengine._core.store.sessions cimport PENDING, Registered, Sessions


@cython.final
cdef class Writes:
    # who registers
    cdef uint64_t node
    cdef uint64_t incarnation
    cdef uint64_t nonce
    cdef uint64_t id                        # of the session
    cdef bint ready                         # writes may be proposed
    # alone: entries up to this index are of an earlier process
    cdef uint64_t after
    cdef uint64_t next                      # next sequence
    cdef uint64_t floor                     # lowest sequence still waited for
    cdef uint64_t unsent                    # the leader of now has no write from here on
    cdef size_t bytes                       # of commands in flight
    cdef PyObject *pending[PENDING]         # by sequence: one reference each

    cdef bint has_room(self) noexcept
    # Stamps its command, keeps it: it is sent now.
    cdef int assign(self, Waiter waiter) except -1
    # The waiter of an applied command of this session, with its reference; NULL: nobody waits.
    cdef PyObject *resolve(self, uint64_t session, uint64_t sequence, uint64_t index) noexcept
    cdef bint awaits(self, uint64_t session, uint64_t sequence) noexcept    # may there be one?
    cdef PyObject *withdraw(self, uint64_t sequence) noexcept   # nobody waits for it any more
    cdef PyObject *waiting(self, uint64_t sequence) noexcept    # borrowed; NULL: nobody
    cdef bint has_unsent(self) noexcept
    # The oldest of these, which is sent now.
    cdef Waiter next_unsent(self)
    cdef int send_again(self) noexcept      # all that waits: whoever was sent it may have lost it
    # A leader did not propose it. Its waiter, with its reference, if it has no room and no other
    # leader can have proposed it either; else it is sent again, and this is NULL.
    cdef PyObject *refused(self, uint64_t sequence, bint no_room) noexcept
    cdef bint is_own(self, const Registered *r) noexcept        # of this process
    cdef int begin(self, uint64_t id) noexcept                  # its session is registered
    cdef int end(self) noexcept                                 # its session has ended
    # Whose results came with a snapshot are told; is this process's session in its table?
    cdef int recognise(self, Sessions sessions, Results to) except -1
    cdef int expire(self, uint64_t now_us, int status, Results to) except -1
