# This process's writes in flight. They carry its session (sessions.pxd) and are resolved when this
# node applies them. A single-node cluster uses session 0 without registering it.
#
# Once a write has been resent, a rejection does not prove that it failed, because an earlier leader
# may have appended it. It is `not_proposed` only if every leader that received it rejected it.
cimport cython
from libc.stdint cimport uint64_t

from cpython.ref cimport PyObject

from dengine._core.base.interfaces cimport Waiter
from dengine._core.store.results cimport Results
from dengine._core.store.sessions cimport PENDING, Session, Sessions


@cython.final
cdef class Writes:
    # the identity with which the session is registered
    cdef uint64_t node
    cdef uint64_t incarnation
    cdef uint64_t nonce
    cdef uint64_t id                        # session ID
    cdef bint ready                         # writes may be proposed
    # Single-node cluster: entries up to this index were written by an earlier process.
    cdef uint64_t after
    cdef uint64_t next                      # next sequence
    cdef uint64_t floor                     # lowest sequence that is still awaited
    cdef uint64_t unsent                # first sequence that may need sending to the current leader
    cdef size_t bytes                       # total size of the commands in flight
    cdef PyObject *pending[PENDING]         # by sequence: one reference each

    cdef bint has_room(self) noexcept
    # Stamp the waiter's command with the next sequence, track it, and mark it as sent.
    cdef int assign(self, Waiter waiter) except -1
    # Remove and return the waiter of an applied command, with its reference; NULL if it has none.
    cdef PyObject *resolve(self, uint64_t session, uint64_t sequence, uint64_t index) noexcept
    cdef bint is_awaited(self, uint64_t session, uint64_t sequence) noexcept    # may have a waiter
    cdef PyObject *withdraw(self, uint64_t sequence) noexcept   # remove and return the waiter
    cdef PyObject *waiting(self, uint64_t sequence) noexcept    # the waiter (borrowed), or NULL
    cdef bint has_unsent(self) noexcept
    # Return the oldest unsent write, and mark it as sent.
    cdef Waiter next_unsent(self)
    cdef int mark_unsent(self) noexcept     # resend all, since the receiver may have lost them
    # Handle a write that the leader did not propose. If it has no room and no other leader can
    # have proposed it, return its waiter with its reference. Otherwise resend and return NULL.
    cdef PyObject *refused(self, uint64_t sequence, bint no_space) noexcept
    cdef bint is_own(self, const Session *r) noexcept           # belongs to this process
    cdef int begin(self, uint64_t id) noexcept                  # the session has been registered
    cdef int end(self) noexcept                                 # the session has ended
    # After installing a snapshot, find this process's session in it and resolve its applied writes.
    cdef int restore_session(self, Sessions sessions, Results to) except -1
    cdef int expire(self, uint64_t now_us, int status, Results to) except -1
