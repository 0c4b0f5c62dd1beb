"""The blocking requests of an attached process. See pool.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING

from dengine._core.base.clock cimport now_us
from dengine._core.base.interfaces cimport LINEARIZABLE, OVERLOADED, unlikely
from dengine._core.calls.writes cimport check_fork, has_forked
from dengine._core.shared.polling cimport POLL_US
from dengine._core.shared.request cimport GRACE_US, NEVER
from dengine._core.shared.wire cimport CALL, WRITE, RequestHead, ResponseHead, SessionFields

import time

from dengine import _later as later
from dengine._core.shared.link import Disconnected
from dengine.errors import Error, UnavailableError

cdef enum:
    MAX_IDLE = 64               # connections
    RETRY_US = 5000000          # the least time for a retry, as this process may have been paused

cdef double OVERLOADED_S = 0.005
cdef uint64_t last_pin = 0


cdef class Pool:
    """Base class of Attachment, which supplies `connect` and the errors."""

    def __cinit__(self):
        self.node = NodeMemory()
        self.idle = []
        self.sessions = []
        self.notices = []
        self.channels = {}

    def check(self):
        """Raise ClosedError unless the handle is open."""
        self.check_usable()

    cdef int check_usable(self) except -1:
        check_fork()
        if unlikely(not self.usable) and not self.reopen():
            raise self.closed_error()
        return 0

    cdef object exchange(self, Request request):
        """Send a request, to the node's successor if need be, and return its result."""
        cdef const ResponseHead *head
        cdef Link link
        cdef uint64_t retry_us = min(<uint64_t>RETRY_US, request.deadline_us - request.begun_us)
        while True:
            link = self.latest = self.take_link(request)
            try:
                self.send(link, request)
                if request.begun_us < link.used_us + POLL_US:
                    link.poll(&link.polling[<int>(request.kind == WRITE)])
                head = link.next_response(request.deadline_us + GRACE_US)
            except Disconnected:
                if request.retry == NEVER and request.attempts:
                    raise request.error_for(UnavailableError("connection lost")) from None
                request.deadline_us = max(request.deadline_us, now_us() + retry_us)
                retry_us = 0
                self.idle.clear()
                head = NULL
            if unlikely(head != NULL and head.status == OVERLOADED
                        and now_us() < request.deadline_us):
                request.attempts -= 1
                self.release(link)
                time.sleep(OVERLOADED_S)
            elif head != NULL:
                try:
                    return request.finish(head)
                finally:
                    self.release(link)
            elif now_us() >= request.deadline_us:
                raise request.error_for(None)

    cdef Link take_link(self, Request request):
        cdef uint64_t now
        cdef Link link
        while self.idle:
            link = <Link>self.idle.pop()
            if link.is_open():
                return link
        now = now_us()
        try:
            return self.connect((max(request.deadline_us, now) - now + GRACE_US) / 1e6)
        except Error as error:
            cause = error
        raise request.error_for(cause)

    cdef int send(self, Link link, Request request) except -1:
        cdef bytes frame = request.encode(1, link.node)
        cdef Py_ssize_t sent = 0
        # The attempt counts only once the whole frame is sent, as the node ignores a partial one.
        request.attempts -= 1
        while True:
            sent += link.send_some(PyBytes_AS_STRING(frame) + sent, len(frame) - sent, True)
            if sent == len(frame):
                request.attempts += 1
                return 0
            if now_us() >= request.deadline_us + GRACE_US:
                raise request.error_for(None)

    cdef int release(self, Link link) except -1:
        """Return a connection to the pool, after sending the pending notices on it."""
        cdef bytes frame
        cdef Py_ssize_t sent
        link.shrink()
        link.used_us = now_us()
        while unlikely(len(self.notices) != 0):
            frame = encode_call(self.notices[0], 0, 0)
            try:
                sent = link.send_some(frame, len(frame), False)
            except Disconnected:
                return 0
            if sent == 0:
                break
            del self.notices[0]
            if sent < len(frame):
                return 0
        if self.usable and len(self.idle) < MAX_IDLE:
            self.idle.append(link)
        return 0


@cython.final
cdef class PinId:
    """The ID of a pin, which the node is told to release once this object is no longer referenced.

    A finalizer in Python would swallow Ctrl-C.
    """
    cdef Pool pool
    cdef readonly uint64_t id

    def __cinit__(self, Pool pool not None, uint64_t flags=0):
        global last_pin
        self.pool = pool
        last_pin += 1
        self.id = last_pin | flags

    def cancel(self):
        self.pool = None

    def __del__(self):
        cdef Pool pool = self.pool
        if pool is not None and pool.usable and not has_forked:
            pool.notices.append(later.msgspec.msgpack.encode(("unpin", (self.id,))))
            if pool.idle and (<Link>pool.idle[len(pool.idle) - 1]).is_open():
                pool.release(pool.idle.pop())
            if pool.notices and pool.channels:
                pool.flush_notices()


@cython.final
cdef class Buffered:
    """An iterator that empties a deque. `refill` may add to it, and returns False at the end."""
    cdef object buffer, popleft, refill

    def __cinit__(self, buffer, refill=bool):
        self.buffer = buffer
        self.popleft = buffer.popleft
        self.refill = refill

    def __reduce__(self):
        return Buffered, (self.buffer, self.refill)

    def __iter__(self):
        return self

    def __next__(self):
        while not len(self.buffer):
            if not self.refill() and not self.buffer:
                raise StopIteration
        return self.popleft()

    @property
    def ended(self):
        return not self.buffer and self.refill is bool

    def close(self):
        self.buffer.clear()
        self.refill = bool


cdef bytes encode_call(bytes body, unsigned int id, uint64_t timeout_ms):
    cdef RequestHead head = RequestHead(len(body), id, timeout_ms, CALL, LINEARIZABLE,
                                        SessionFields(0, 0, 0))
    return (<const char *>&head)[:sizeof(head)] + body


def start_stream(Link link not None, bytes body not None, double timeout):
    """Send a small call on a new connection. `Link.receive` returns its messages."""
    cdef bytes frame = encode_call(body, 1, <uint64_t>(timeout * 1000))
    if link.send_some(frame, len(frame), False) != len(frame):
        raise Disconnected
