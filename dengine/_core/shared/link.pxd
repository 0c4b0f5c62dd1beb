# One connection of an attached process to its node. One thread or task uses it at a time.
cimport cython
from libc.stdint cimport uint64_t

from dengine._core.shared.direct cimport NodeMemory
from dengine._core.shared.polling cimport Polling
from dengine._core.shared.wire cimport ResponseHead


@cython.final
cdef class Link:
    cdef object __weakref__
    cdef readonly int fd        # -1: closed
    cdef uint64_t inode         # of the socket
    cdef NodeMemory node        # of the node at the other end
    cdef char *buffer           # received bytes from `start` to `end`
    cdef size_t capacity
    cdef size_t start
    cdef size_t end
    cdef uint64_t used_us       # when it last sent a notice or received a response
    cdef Polling polling[2]     # for writes, which may wait for the disk, and for other requests

    # Whether `fd` is still this socket. A program that becomes a daemon closes all descriptors, and
    # its next files get their numbers.
    cdef bint is_open(self) noexcept
    # These return 0 if the socket is not ready: at once or, with `wait`, within about 100 ms. They
    # raise Disconnected. Waiting releases the GIL, runs signal handlers, and yields under gevent.
    cdef Py_ssize_t send_some(self, const char *data, size_t n, bint wait) except -1
    cdef Py_ssize_t receive_some(self, bint wait) except -1
    cdef int poll(self, Polling *polling) except -1     # briefly, until there is something to read
    # Return the next complete response, or NULL. It is valid until the next `receive_some`.
    cdef const ResponseHead *take(self) noexcept
    # Wait for the next response. Return NULL at the deadline.
    cdef const ResponseHead *next_response(self, uint64_t deadline_us) except? NULL
    cdef int shrink(self) noexcept              # free a large buffer if it is empty

    cdef int not_ready(self, int error, bint wait, bint sending) except -1


cdef bint uses_gevent() except -1

# Receive without sleeping and without the GIL. Return as `recv` does, with -1 at `until_us`.
cdef Py_ssize_t receive_until(int fd, char *to, size_t n, uint64_t until_us) noexcept


cdef inline bytes body_of(const ResponseHead *head):
    return (<const char *>(head + 1))[:head.size]
