"""A connection to a node's socket. See link.pxd."""
cimport cython
from cpython.exc cimport PyErr_CheckSignals
from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport UINT64_MAX
from libc.stdlib cimport free
from libc.string cimport memmove
from posix.stat cimport S_ISSOCK, fstat, struct_stat
from posix.time cimport timeval
from posix.unistd cimport close

from dengine._core.base.clock cimport now_us
from dengine._core.base.interfaces cimport CONFLICT, unlikely
from dengine._core.base.memory cimport grown
from dengine._core.shared.polling cimport POLL_US, count_poll, may_poll

import os
from sys import modules

from dengine import _later as later
from dengine._model.remote_errors import unpack_error
from dengine._system.backend import PORTABLE

cdef extern from "<sys/socket.h>" nogil:
    int MSG_DONTWAIT, MSG_NOSIGNAL, SHUT_RDWR, SOL_SOCKET, SO_RCVTIMEO, SO_SNDTIMEO
    ssize_t send(int fd, const void *data, size_t n, int flags)
    ssize_t recv(int fd, void *to, size_t n, int flags)
    int setsockopt(int fd, int level, int name, const void *value, unsigned int size)
    int shutdown(int fd, int how)

cdef extern from "<poll.h>" nogil:
    struct pollfd:
        int fd
        short events
        short revents
    short POLLIN, POLLOUT
    int poll(pollfd *fds, unsigned int n, int timeout_ms)

cdef enum:
    WAIT_US = 100000
    BUFFER = 16 << 10           # bytes; the initial size, and the least that a receive asks for
    KEPT_BUFFER = 256 << 10

# On a blocking socket, one system call waits and receives. But macOS ignores MSG_DONTWAIT when
# sending, so the portable backend uses a non-blocking socket and poll().
cdef bint BLOCKING = not PORTABLE
cdef int NO_WAIT = MSG_DONTWAIT if BLOCKING else 0


class Disconnected(Exception):
    """The connection has ended. Not an OSError, which a signal handler could raise too."""


cdef bint uses_gevent() except -1:
    cdef object monkey = (<dict>modules).get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("socket")


cdef uint64_t socket_inode(int fd) noexcept:
    cdef struct_stat found
    return found.st_ino if fstat(fd, &found) == 0 and S_ISSOCK(found.st_mode) else UINT64_MAX


cdef Py_ssize_t receive_until(int fd, char *to, size_t n, uint64_t until_us) noexcept:
    cdef Py_ssize_t got
    with nogil:
        while (got := recv(fd, to, n, MSG_DONTWAIT)) < 0 and now_us() < until_us:
            pass
    return got


@cython.final
@cython.no_gc_clear             # __dealloc__ needs `node`
cdef class Link:
    def __cinit__(self, int fd, NodeMemory node not None):
        """Take over a connected socket."""
        cdef timeval wait = timeval(0, WAIT_US)
        self.fd = fd
        self.inode = socket_inode(fd)
        self.node = node
        os.set_blocking(fd, BLOCKING)
        setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &wait, sizeof(wait))
        setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &wait, sizeof(wait))

    def __dealloc__(self):
        if self.node is not None and self.is_open():
            close(self.fd)
        free(self.buffer)

    cdef bint is_open(self) noexcept:
        return socket_inode(self.fd) == self.inode

    def shutdown(self):
        """End the connection, and wake its user. Safe in any thread."""
        if self.is_open():
            shutdown(self.fd, SHUT_RDWR)

    def close(self):
        """Close the descriptor only. For a forked child, whose parent keeps the connection."""
        if self.is_open():
            close(self.fd)
        self.fd = -1
        self.start = self.end = 0

    cdef Py_ssize_t send_some(self, const char *data, size_t n, bint wait) except -1:
        cdef Py_ssize_t sent = send(self.fd, data, n, MSG_NOSIGNAL | NO_WAIT)
        cdef int error = errno
        if unlikely(sent < 0) and error == EAGAIN and wait and not uses_gevent():
            with nogil:
                sent = send(self.fd, data, n, MSG_NOSIGNAL)
                error = errno
        return sent if sent >= 0 else self.not_ready(error, wait, True)

    cdef Py_ssize_t receive_some(self, bint wait) except -1:
        cdef Py_ssize_t n
        cdef int error, flags = 0 if wait and not uses_gevent() else NO_WAIT
        if self.start:
            memmove(self.buffer, self.buffer + self.start, self.end - self.start)
            self.end -= self.start
            self.start = 0
        self.buffer = <char *>grown(self.buffer, self.end + BUFFER, &self.capacity, 1, BUFFER)
        with nogil:
            n = recv(self.fd, self.buffer + self.end, self.capacity - self.end, flags)
            error = errno if n else 0
        if unlikely(n <= 0):
            return self.not_ready(error, wait, False)
        self.end += n
        return n

    cdef int poll(self, Polling *polling) except -1:
        cdef Py_ssize_t n
        if self.start == self.end and self.capacity and may_poll(polling) and not uses_gevent():
            n = receive_until(self.fd, self.buffer, self.capacity, now_us() + POLL_US)
            self.start = 0
            self.end = max(n, 0)
            count_poll(polling, n > 0)
        return 0

    cdef int not_ready(self, int error, bint wait, bint sending) except -1:
        cdef pollfd wanted = pollfd(self.fd, POLLOUT if sending else POLLIN, 0)
        if error != EAGAIN and error != EINTR:
            raise Disconnected
        if wait and uses_gevent():
            select = later.gevent.select
            poller = select.poll()
            poller.register(self.fd, select.POLLOUT if sending else select.POLLIN)
            poller.poll(WAIT_US // 1000)
        elif wait and not BLOCKING:
            with nogil:
                poll(&wanted, 1, WAIT_US // 1000)
        return PyErr_CheckSignals() if wait else 0

    cdef const ResponseHead *take(self) noexcept:
        cdef const ResponseHead *head = <const ResponseHead *>(self.buffer + self.start)
        cdef size_t have = self.end - self.start
        if have < sizeof(ResponseHead) or have - sizeof(ResponseHead) < head.size:
            return NULL
        self.start += sizeof(ResponseHead) + head.size
        return head

    cdef const ResponseHead *next_response(self, uint64_t deadline_us) except? NULL:
        cdef const ResponseHead *head = self.take()
        while head == NULL:
            # Look once more after the deadline, in case this process was paused.
            if self.receive_some(now_us() < deadline_us) == 0 and now_us() >= deadline_us:
                if self.receive_some(False) == 0:
                    return NULL
            head = self.take()
        return head

    cdef int shrink(self) noexcept:
        if unlikely(self.capacity > KEPT_BUFFER) and self.start == self.end:
            free(self.buffer)
            self.buffer = NULL
            self.capacity = self.start = self.end = 0
        return 0

    def receive(self, double timeout):
        """Return the next message of a stream, or None after `timeout` seconds."""
        if self.start == self.end and not self.is_open():
            raise Disconnected
        cdef const ResponseHead *head = self.next_response(now_us() + <uint64_t>(timeout * 1e6))
        cdef bytes body
        cdef bint failed
        if head == NULL:
            return None
        body = body_of(head)
        failed = head.status > CONFLICT
        self.shrink()
        if failed:
            raise unpack_error(body)
        # These are False and True in MessagePack. Closing a store gets no other response, and so
        # does not have to import the decoder.
        if body in (b"\xc2", b"\xc3"):
            return body == b"\xc3"
        return later.msgspec.msgpack.decode(body)
