"""The requests that the tasks of one event loop make to the node. See channel.pxd."""
cimport cython
from libc.stdint cimport UINT32_MAX, uint64_t

from dengine._core.base.clock cimport now_us
from dengine._core.calls.future cimport pending_future
from dengine._core.shared.pool cimport encode_call
from dengine._core.shared.request cimport GRACE_US, NEVER
from dengine._core.shared.wire cimport ResponseHead

from contextvars import Context

from dengine._core.calls.future import run_callbacks
from dengine._core.shared.link import Disconnected
from dengine.errors import Error, UnavailableError

cdef enum:
    WINDOW = 512                # requests
    SEND_BYTES = 256 << 10      # about what a socket takes at once

cdef double CHECK_S = 0.1


@cython.final
cdef class Channel:
    def __cinit__(self, Pool pool not None, loop):
        self.pool = pool
        self.loop = loop
        self.loop_state = LoopState(loop)
        self.pending = {}
        self.unsent = bytearray()

    cdef object submit(self, Request request):
        request.future = pending_future(self.loop_state)
        self.last_id = self.last_id % UINT32_MAX + 1
        self.pending[self.last_id] = request
        if self.timer is None:
            self.timer = self.loop.call_later(CHECK_S, self.check_deadlines)
        if self.link is None:
            self.reconnect()
        elif len(self.pending) == 1 and not self.flushing:
            self.flush()
        elif not self.flushing:
            # Other tasks are likely to submit requests too, so send them all in one later write.
            self.flushing = True
            self.loop.call_soon(self.flush)
        return request.future

    def flush(self):
        if self.link is None:
            return
        while self.pool.notices:
            self.unsent += encode_call(self.pool.notices.pop(), 0, 0)
        while len(self.unsent) < SEND_BYTES and self.encode_next():
            pass
        self.flushing = len(self.unsent) >= SEND_BYTES
        try:
            if self.unsent:
                del self.unsent[:self.link.send_some(self.unsent, len(self.unsent), False)]
            self.flushing = self.flushing or len(self.unsent) != 0
        except Disconnected:
            # `receive` handles the disconnection, after it has read the last responses.
            self.unsent.clear()
            self.flushing = False
        if self.flushing and not self.waits_to_write:
            self.loop.add_writer(self.link.fd, self.flush)
        elif self.waits_to_write and not self.flushing:
            self.loop.remove_writer(self.link.fd)
        self.waits_to_write = self.flushing

    cdef bint encode_next(self) except -1:
        cdef Request request
        if self.encoded_id == self.last_id or self.in_flight >= WINDOW:
            return False
        self.encoded_id = self.encoded_id % UINT32_MAX + 1
        request = self.pending.get(self.encoded_id)
        if request is not None:
            self.unsent += request.encode(self.encoded_id, self.link.node)
            self.in_flight += 1
        return True

    def receive(self):
        """Resolve the futures whose responses have arrived. Return whether any data had."""
        cdef Link link = self.link
        cdef const ResponseHead *head
        cdef Request request
        cdef list finished = []
        try:
            if link is None or link.receive_some(False) == 0:
                return False
        except Disconnected:
            self.disconnect()
            return False
        while (head := link.take()) != NULL:
            self.in_flight -= 1
            request = self.pending.pop(head.id, None)
            # The request has already timed out, so nobody waits for this response.
            if request is None:
                continue
            try:
                if request.future.finish(request.finish(head)):
                    finished.append(request.future)
            except Exception as error:
                if not request.future.done():
                    request.future.set_exception(error)
        link.shrink()
        if self.encoded_id != self.last_id and not self.flushing:
            self.flush()
        run_callbacks(finished)
        return True

    def check_deadlines(self):
        cdef uint64_t now = now_us()
        cdef list overdue = [id for id, request in self.pending.items()
                             if (<Request>request).deadline_us + GRACE_US < now]
        self.timer = self.loop.call_later(CHECK_S, self.check_deadlines) if self.pending else None
        # Read the socket before failing anything. The responses may have arrived in time, while
        # this event loop was blocked.
        if overdue and not self.receive():
            for id in overdue:
                self.fail(id, None)

    cdef int fail(self, object id, object cause) except -1:
        cdef Request request = self.pending.pop(id, None)
        if request is not None and not request.future.done():
            request.future.set_exception(request.error_for(
                cause.again() if isinstance(cause, Error) else cause))
        return 0

    cdef int disconnect(self) except -1:
        self.loop.remove_reader(self.link.fd)
        self.loop.remove_writer(self.link.fd)
        self.link = None
        self.unsent.clear()
        self.flushing = self.waits_to_write = False
        for id, request in list(self.pending.items()):
            if (<Request>request).retry == NEVER and (<Request>request).attempts:
                self.fail(id, UnavailableError("connection lost"))
        return self.reconnect()

    cdef int reconnect(self) except -1:
        if not self.pool.usable:
            self.connected(None, self.pool.closed_error())
        elif not self.connecting:
            self.pool.connect_in_thread(self.loop, self.connected)
            self.connecting = True
        return 0

    def connected(self, Link link, error):
        self.connecting = False
        if link is None:
            for id in list(self.pending):
                self.fail(id, error)
            return
        self.link = self.pool.latest = link
        # An empty context, so that the loop does not keep that of some task alive.
        Context().run(self.loop.add_reader, link.fd, self.receive)
        self.encoded_id = next(iter(self.pending)) - 1 if self.pending else self.last_id
        self.in_flight = 0
        self.flush()

    def cancel_timer(self):
        """Call this in the channel's loop, or in any thread once that is closed."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def close(self):
        """Fail the pending requests of a closed handle. Call this in the channel's loop."""
        self.cancel_timer()
        if self.link is not None:
            self.disconnect()
        else:
            self.reconnect()
