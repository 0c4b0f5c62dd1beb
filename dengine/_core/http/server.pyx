"""The HTTP/1.1 server: pipelining, flow control and timeouts.

This module controls when a connection is read, which request starts next and which responses are
written together. Parsing is in request.pyx, serialization in response.pyx, and the Python handlers
in dengine/_server/http.

Ordering: reads may overlap. A write starts only after all earlier requests have completed, and a
read only after the preceding write has. Requests for Python handlers are ordered like writes.

Memory: a connection is not read while it has MAX_BUFFERED bytes or max_pipeline requests in
progress, or while its peer is not reading.
"""
import asyncio
import logging
from collections import Counter

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport SIZE_MAX
from libc.stdlib cimport free

from dengine._core.base.clock cimport now_us
from dengine._core.base.histogram cimport count_instant
from dengine._core.base.interfaces cimport (CONFLICT, LEASE_GONE, LINEARIZABLE, MAX_KEY, MAX_VALUE,
                                            MISSING, NOT_PROPOSED, OK, OVERLOADED, STOPPED, Outcome,
                                            likely, unlikely)
from dengine._core.http.access cimport READ, WRITE
from dengine._core.http.headers cimport check_preconditions
from dengine._core.http.request cimport (BODY, CLOSING, DELETE_KEY, ENDED, GET_KEY, HEAD, IDLE,
                                         Request)
from dengine._core.http.response cimport (BODY_TOO_LARGE, CLOSE, CONFLICTED, FORBIDDEN, HAS_STOPPED,
                                          HEADERS_TOO_LARGE, LARGE, NONE, NOT_CHANGED, NO_KEY,
                                          NO_TOKEN, OMITTED, TIMED_OUT, TOO_MANY_CONNECTIONS, large,
                                          pop_since, put, put_detailed, put_explained,
                                          put_not_modified, put_outcome, put_problem,
                                          put_translated, refresh_date)
from dengine._core.store.command cimport DELETE, GET, KEYED, PUT, TXN

from dengine._core.http.access import UNRESTRICTED
from dengine._core.http.response import head_of, title
from dengine._core.http.tasks import Tasks
from dengine._model.outcomes import DEADLINE_CAUSE, DEADLINE_PASSED, LIMIT_CODES, OUTCOMES
from dengine._system.backend import PORTABLE
from dengine._system.unpatched import time_ns

cdef extern from "<sys/ioctl.h>" nogil:
    int ioctl(int fd, unsigned long request, int *value)

cdef extern from "<sys/socket.h>" nogil:
    int SOL_SOCKET, SO_LINGER
    struct linger:
        int l_onoff
        int l_linger
    int setsockopt(int fd, int level, int option, const void *value, unsigned int size)

cdef extern from "system.h" nogil:
    unsigned long SIOCOUTQ

logger = logging.getLogger("dengine.http")

TLS_CLOSE_S = 0.1
PLUS_IN_LOCK = OUTCOMES["NO_LEASE"].what + " (in ?lock=, + is a plus sign; write a space as %20)"
KIND_NAMES = ("other", "get", "post", "put", "delete")
METHODS = ("a request", "GET", "POST", "PUT", "DELETE")


@cython.final
cdef class Slot(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef Connection connection = self.connection
        cdef int status = outcome.status
        if connection is None:
            return 0
        if unlikely(self.op == TXN):            # a single-key write encoded as a transaction
            self.op = DELETE if self.kind == DELETE_KEY else PUT
            if status == CONFLICT and self.fenced and outcome.number == 0:
                status = LEASE_GONE
            elif status == OK and outcome.number == 0:
                status = MISSING
        # Mark the connection first, so that its responses are sent before traces are exported.
        connection.server.mark_dirty(connection)
        return connection.finish(self, status, outcome.revision)

    cdef tuple origin(self):
        return "" if self.caller is None else self.caller.name, address_of(self.connection)


@cython.final
cdef class Probe(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        return self.server.probe_done(self, outcome.status == OK or outcome.status == MISSING)


@cython.final
cdef class CatchUp(Waiter):
    """The linearizable read before a write whose lease is authorized on this node's state."""
    cdef Slot slot

    cdef int done(self, const Outcome *outcome) except -1:
        cdef Connection connection = self.slot.connection
        if connection is None:
            return 0
        connection.server.mark_dirty(connection)
        if outcome.status != OK:
            return connection.finish(self.slot, NOT_PROPOSED, 0)
        return connection.submit_restricted(self.slot, True)


# ------------------------------------------------------------------------------ for handlers
@cython.final
cdef class ResponseWriter:
    # ------------------------------------------------------------------ called by the handler
    @property
    def head_only(self) -> bool:
        return self.slot is not None and self.slot.shape.head_only

    @property
    def closes(self) -> bool:
        return self.slot is not None and self.slot.shape.persistence == CLOSE

    @property
    def cluster(self) -> str | None:
        if self.slot is None or self.slot.shape.cluster == NULL:
            return None
        return self.slot.shape.cluster.decode()

    @property
    def is_late(self) -> bool:
        if self.slot is None:
            return True
        # The handler's write has a timeout of its own, so leave it some time to be proposed.
        return now_us() + self.slot.connection.server.late_us // 16 > late_at(self.slot.connection)

    @property
    def expires_ms(self) -> int:
        return 0 if self.slot is None else expires_ms(self.slot)

    def refuse_if_expired(self) -> bool:
        cdef Slot slot = self.slot
        if slot is None or not 0 < slot.client_expires_ms <= replicated_ms(slot.connection.server):
            return False
        slot.connection.server.mark_dirty(slot.connection)
        refuse_expired(slot.connection, slot)
        return True

    def write(self, bytes data not None):
        cdef Connection connection
        if self.slot is None:
            return
        connection = self.slot.connection
        self.started = True
        if not connection.transport.is_closing():
            connection.transport.write(data)

    cdef int check_permissions(self) except -1:
        """Abort a response in progress if the caller's token has been changed or revoked."""
        cdef dict records = self.auth.guard.driver.core.state.tokens.records
        if self.records is not records and has_credentials(self) and (self.endless or self.started):
            if self.caller.equals(self.current_caller()):
                self.records = records
            else:
                logger.info("aborting a response to %s: the token was changed", self.caller.name)
                self.abort()
        return 0

    @property
    def peer(self) -> str:
        """The client's address as seen by this node."""
        return "" if self.slot is None else address_of(self.slot.connection)

    @property
    def secure(self) -> bool:
        """Whether the client's connection uses TLS."""
        return self.slot is not None and self.slot.connection.secure

    def current_caller(self) -> Caller:
        """Authenticate again, against the current token records."""
        cdef Guard guard = self.auth.guard
        if not has_credentials(self) or self.records is guard.driver.core.state.tokens.records:
            return self.caller
        return guard.authenticate(self.authorization, self.auth.certificate)

    def writable(self):
        if self.slot is None or not self.slot.connection.paused:
            return None
        self.waiter = self.slot.connection.server.loop.create_future()
        return self.waiter

    def finish(self, response):
        cdef bytes body = response.body, start = head_of(self, response, len(body))
        self.end(start if self.head_only else start + body, response.status, response.code)

    def end(self, bytes last not None, status, str code not None):
        cdef Slot slot = self.slot
        if slot is not None:
            what = (status, code)
            counts = slot.connection.server.handled
            counts[what] = counts.get(what, 0) + 1
            slot.connection.handler_done(slot, last)
            if unlikely(slot.head is not None):
                slot.connection.record_trace(slot.head, what, 0)

    def count(self, calls):
        if self.slot is not None:
            self.slot.connection.server.combined.update(calls)

    def send_problem(self, int problem):
        cdef Slot slot = self.slot
        cdef HttpServer server
        cdef size_t before
        if slot is not None:
            server = slot.connection.server
            before = server.out.size
            server.put_error(slot.shape, problem, None)
            server.counts[slot.kind][problem] += 1
            slot.connection.handler_done(slot, pop_since(&server.out, before))
            if unlikely(slot.head is not None):
                slot.connection.record_trace(slot.head, title(problem), 0)

    def abort(self):
        if self.slot is not None:
            self.slot.connection.transport.abort()

    def mark_endless(self) -> bool:
        cdef Connection connection
        if self.slot is None:
            return True
        connection = self.slot.connection
        if connection.server.drained is not None:
            return False
        self.endless = True
        if not connection.streaming:
            connection.streaming = True
            connection.server.stream_count += 1
        if connection.half_closed:
            connection.transport.close()
        elif connection.reader.phase == IDLE and connection.tail is None and self.slot.next is None:
            self.slot.shape.persistence = CLOSE
            connection.reader.phase = ENDED
        return True

    def cancel_on_disconnect(self) -> bool:
        if self.slot is None:
            return True
        if self.slot.connection.server.drained is not None:
            return False
        self.endless = True
        if self.slot.connection.half_closed:
            self.slot.connection.transport.close()
        return True

    def reset_on_close(self, bint on):
        cdef linger option = linger(on, 0)
        if self.slot is not None:
            setsockopt(self.slot.connection.transport.get_extra_info("socket").fileno(),
                       SOL_SOCKET, SO_LINGER, &option, sizeof(option))

    # ------------------------------------------------------------------ called by the connection
    cdef int begin(self, object tasks) except -1:
        self.task = tasks.create_task(self.respond(self))
        return 0

    cdef int resume(self) except -1:
        """Wake the handler now that the client is reading again."""
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)
        self.waiter = None
        return 0

    cdef int stop(self) except -1:
        """Ask an endless response to finish because the server is stopping."""
        if self.endless and not self.stopping and self.task is not None:
            self.stopping = True
            self.task.cancel()
        return 0

    cdef int cancel(self) except -1:
        """Cancel the handler because its response is no longer wanted."""
        self.slot = None
        if self.task is not None:
            self.stopping = False
            self.task.cancel()
            # The task's CancelledError will refer to this writer, so avoid a reference cycle.
            self.task = None
        return 0


cdef inline uint64_t late_at(Connection connection) noexcept:
    cdef HttpServer server = connection.server
    return server.began_us + connection.sent_after * server.sweep_us + server.late_us


cdef inline uint64_t replicated_ms(HttpServer server) noexcept:
    return 0 if server.core is None else server.driver.requests.deadlines.now_ms()


cdef uint64_t expires_ms(Slot slot) noexcept:
    """A single node needs only `late_at`, since its replicated time comes from its own clock."""
    cdef HttpServer server = slot.connection.server
    cdef uint64_t own = slot.connection.sent_after_ms + server.expires_after_ms
    if server.core is None or server.core.single_node:
        return slot.client_expires_ms
    return min(own, slot.client_expires_ms or own)


cdef int refuse_expired(Connection connection, Slot slot) except -1:
    """Clients recognize the cause, and get a new deadline if that is safe."""
    cdef Out *out = &connection.server.out
    cdef size_t before = out.size
    if slot.writer is not None:
        abandon(slot)
    return connection.complete(
        slot, put_explained(out, slot.shape, NOT_PROPOSED, DEADLINE_PASSED, DEADLINE_CAUSE), before)


cdef int abandon(Slot slot) except -1:
    """Cancel the slot's handler. The slot may hold the last reference to the writer."""
    cdef ResponseWriter writer = slot.writer
    slot.writer = None
    return writer.cancel()


@cython.final
cdef class Connection(RequestSink):
    """The asyncio protocol for one client, created by `HttpServer`."""

    def __cinit__(self, HttpServer server not None):
        self.server = server
        self.reader = RequestReader.__new__(RequestReader)
        self.reader.sink = self
        self.reader.limits = &server.limits
        self.reader.pending_bytes = &server.pending_bytes
        self.reader.auth = Authorizer.__new__(Authorizer, server.names, server.guard)
        self.reader.find = server.find
        self.reader.cluster_name = server.cluster_name
        server.update_clock()
        # The timeouts start here, since a TLS handshake may precede connection_made.
        self.since = self.sent_after = server.sweeps
        if server.driver is not None:
            self.responded_ms = server.driver.requests.deadlines.connected_ms()
        self.reading = True

    # ------------------------------------------------------------------ event loop callbacks
    def connection_made(self, transport):
        cdef HttpServer server = self.server
        self.transport = transport
        self.spare_at_us = now_us() + UNUSED_US
        server.open[self] = None
        server.arm()
        self.secure = transport.get_extra_info("sslcontext") is not None
        if unlikely(self.secure and server.guard is not None):
            self.reader.auth.certificate = server.guard.names_of(transport)
        if server.single_request and server.grace_over:
            # Close without a response, because an error would look like a failed health check.
            transport.abort()
        elif server.single_request:
            server.evict_oldest()
            self.reader.open()
        elif server.counted_connections() > server.max_connections + MAX_REJECTED:
            transport.abort()
        elif server.grace_over or (server.counted_connections() > server.max_connections
                                   and not evict_idle(server)):
            self.reject(HAS_STOPPED if server.grace_over else TOO_MANY_CONNECTIONS)
            self.process()
        else:
            self.reader.open()

    def connection_lost(self, error):
        cdef Slot slot = self.first
        while slot is not None:
            slot.connection = None
            if unlikely(slot.head is not None and slot.state != DONE):
                self.record_trace(slot.head, (
                    200 if slot.writer is not None and slot.writer.started else 0,
                    "client_gone"), 0)
            if unlikely(slot.writer is not None):
                abandon(slot)
            if slot.state == QUEUED and slot.command is not None:
                self.reader.pending_bytes[0] -= PyBytes_GET_SIZE(slot.command)
            slot = slot.next
        self.first = self.last = None
        self.transport = self.tail = None
        self.reader.close()
        self.reader.phase = CLOSING
        self.server.forget(self)

    def data_received(self, bytes data not None):
        if unlikely(self.reader.phase >= ENDED):
            self.lingers = True
            return
        cdef Py_ssize_t excess = 0
        if unlikely(self.server.single_request):
            self.received += PyBytes_GET_SIZE(data)
            excess = <Py_ssize_t>self.received - <Py_ssize_t>self.reader.limits.header_bytes
            if excess > 0:
                data = data[:-excess]
        if likely(self.first is None or not self.backlogged):
            self.backlogged = False
            if likely(self.reader.phase == IDLE):
                self.sent_after = self.since
                self.sent_after_ms = self.responded_ms
        self.tail = data if likely(self.tail is None) else self.tail[self.tail_at:] + data
        self.tail_at = 0
        self.process()
        if unlikely(excess > 0) and self.reader.phase < ENDED:
            reject_excess(self)

    def eof_received(self):
        """Finish the requests that arrived complete. An endless response ends here, since a
        half-close cannot be distinguished from a disconnect."""
        self.half_closed = True
        if (self.reader.phase == CLOSING or self.first is None or self.secure
                or self.first.writer is not None and self.first.writer.endless):
            return False
        self.reader.phase = ENDED
        self.process()
        return True

    def pause_writing(self):
        self.paused = True
        self.unsent = SIZE_MAX
        self.since = self.server.sweeps

    def resume_writing(self):
        self.paused = False
        self.since = self.server.sweeps
        self.responded_ms = replicated_ms(self.server)
        if unlikely(self.first is not None and self.first.writer is not None):
            self.first.writer.resume()
        self.process()

    # ------------------------------------------------------------------ main loop
    cdef int process(self) except -1:
        """Parse, start and respond to requests until input runs out or the connection must wait."""
        if self.busy or self.transport is None:
            return 0
        self.busy = True
        try:
            self.run_pipeline()
            while self.feed_slice():
                self.run_pipeline()
            self.update_reading()
        except Exception:
            # If the transport is closing, the connection broke during a write, which is no bug.
            if not self.transport.is_closing():
                logger.exception("internal error on an HTTP connection; closing it")
            self.server.out.size = 0
            self.reader.phase = CLOSING
            self.transport.abort()
        finally:
            self.busy = False
        return 0

    cdef bint must_wait(self) noexcept:
        return self.paused or self.depth >= self.server.max_pipeline or self.buffered > MAX_BUFFERED

    cdef int feed_slice(self) except -1:
        """Parse the next slice of input. Return 0 if there is none or the connection must wait."""
        cdef object data = self.tail
        cdef size_t n
        cdef uint8_t problem, phase = self.reader.phase
        cdef uint32_t events = self.reader.events
        if data is None or self.reader.phase >= ENDED or self.must_wait():
            return 0
        n = PyBytes_GET_SIZE(<bytes>data) - self.tail_at
        if likely(n <= SLICE and self.tail_at == 0):
            self.tail = None
        elif self.server.spent > LOOP_BUDGET:
            self.server.mark_dirty(self)        # yield to other connections
            return 0
        else:
            n = min(n, <size_t>SLICE)
            data = memoryview(data)[self.tail_at:self.tail_at + n]
            self.tail_at += n
            if self.tail_at == <size_t>PyBytes_GET_SIZE(self.tail):
                self.tail = None
        problem = self.reader.parse(data, n)
        if unlikely(self.tail is not None):
            self.server.spent += n + <size_t>(self.reader.events - events) * CALLBACK_COST
        if unlikely(problem):
            if self.reader.phase < ENDED:
                self.reject(problem)
            else:
                self.lingers = True
        elif self.reader.phase != phase and not (self.reader.phase == BODY and phase == HEAD):
            self.since = self.server.sweeps
        return 1

    cdef int run_pipeline(self) except -1:
        while True:
            if self.first is not None:
                self.begin()
            if not self.flush():
                return 0

    cdef int update_reading(self) except -1:
        """Pause or resume reading, and close the connection once its last response is written."""
        cdef bint read
        if self.first is None and not self.paused:
            if unlikely(self.reader.phase == ENDED
                        or self.server.grace_over and self.reader.phase == IDLE
                        and self.tail is None):
                return self.close_gracefully()
        if self.reader.phase >= ENDED:
            # Keep reading after the last request. That input is discarded.
            read = True
        elif self.reading:
            read = not self.must_wait() and self.tail is None
        else:
            read = (not self.paused and self.buffered <= MAX_BUFFERED and self.tail is None
                    and self.depth <= self.server.max_pipeline // 2)
        if read != self.reading:
            self.reading = read
            if read:
                self.backlogged |= self.server.sweeps - self.read_paused_at > 2
                self.since = self.server.sweeps
                self.transport.resume_reading()
            else:
                self.read_paused_at = self.server.sweeps
                self.transport.pause_reading()
        return 0

    cdef int close_gracefully(self) except -1:
        """Close after the last response. Linger if unread input could make the peer lose it."""
        self.reader.phase = CLOSING
        self.since = self.server.sweeps
        if self.lingers and not self.secure:    # TLS has its own shutdown
            if not self.reading:
                self.transport.resume_reading()
            self.transport.write_eof()
        else:
            self.transport.close()
            if self.secure and self.server.drained is not None:
                self.server.loop.call_later(TLS_CLOSE_S, self.end_tls)
        return 0

    def end_tls(self):
        """Do not let a shutdown wait for the close_notify of an idle client, which never comes."""
        if self.transport is not None and self.unacked_bytes():
            self.server.loop.call_later(TLS_CLOSE_S, self.end_tls)
        elif self.transport is not None:
            self.transport.abort()

    # ------------------------------------------------------------------ requests
    cdef int on_request(self) except -1:
        cdef Request *r = &self.reader.request
        cdef bytes command
        cdef Slot slot
        self.since = self.server.sweeps
        if likely(r.kind == GET_KEY and not r.problem):
            return self.read(self.reader.key)
        if unlikely(r.handled and not r.problem):
            return self.queue_handler()
        command = self.reader.command()
        if command is None:
            return self.queue_problem(r.problem)
        slot = self.add(QUEUED)
        slot.op = PyBytes_AS_STRING(command)[0] & ~KEYED
        slot.command = command
        slot.fenced = r.fenced
        slot.has_plus = r.has_plus
        slot.key = self.reader.key
        self.buffered += PyBytes_GET_SIZE(command)
        self.reader.pending_bytes[0] += PyBytes_GET_SIZE(command)
        return 0

    cdef int send_continue(self) except -1:
        return self.queue_response(b"HTTP/1.1 100 Continue\r\n\r\n")

    cdef int read(self, bytes key) except -1:
        cdef Request *r = &self.reader.request
        cdef Slot slot
        cdef tuple conditions = None
        r.policy = self.server.core.remote_policy(r.policy)
        if unlikely(self.reader.match is not None or self.reader.none_match is not None):
            conditions = self.reader.match, self.reader.none_match
        if (likely(self.first is None and not self.paused and self.server.out.size <= MAX_BUFFERED)
                and self.read_now(key, r.policy, r.shape, conditions, self.reader.head)):
            return 0
        slot = self.add(QUEUED)
        slot.op = GET
        slot.policy = r.policy
        slot.key = key
        slot.conditions = conditions
        return 0

    cdef int read_now(self, bytes key, uint8_t policy, Shape shape, tuple conditions,
                      tuple head) except -1:
        """Write the response to `out` if the read is allowed both before and after copying it."""
        cdef HttpServer server = self.server
        cdef Out *out = &server.out
        cdef size_t before = out.size
        cdef const Item *item
        cdef int problem = NONE
        if not server.core.may_read(policy):
            return False
        item = server.core.kv.get(PyBytes_AS_STRING(key), <uint32_t>PyBytes_GET_SIZE(key))
        if unlikely(item != NULL and item.value_size > MEDIUM and must_stream(server, item)):
            # The value is too large to copy at once, so it is streamed later. See `finish`.
            return False
        if unlikely(conditions is not None) and item != NULL:
            problem = put_conditional(out, shape, conditions, server.core.kv.revision, item)
        if likely(problem == NONE):
            problem = put_outcome(out, shape, GET, MISSING if item == NULL else OK,
                                  server.core.kv.revision, item)
        if not server.core.may_read(policy):
            out.size = before
            return False
        server.counts[<int>GET_KEY][problem] += 1
        count_instant(&server.core.results.reads)
        if unlikely(head is not None):
            self.record_trace(head, title(problem), 0)
        return True

    cdef int queue_handler(self) except -1:
        """Queue the current request for a Python handler."""
        cdef ResponseWriter writer = ResponseWriter.__new__(ResponseWriter)
        cdef Slot slot
        writer.is_http10 = (self.reader.request.shape.persistence != OMITTED
                            and self.reader.parser.get_http_version() == "1.0")
        if writer.is_http10:
            self.reader.request.shape.persistence = CLOSE
            self.reader.phase = ENDED
        writer.respond = self.reader.respond
        writer.auth = self.reader.auth
        writer.caller = writer.auth.current_caller() if writer.auth.is_checked else UNRESTRICTED
        writer.authorization = writer.auth.authorization
        writer.records = writer.auth.records
        writer.body = b"" if self.reader.body is None else bytes(self.reader.body)
        slot = writer.slot = self.add(QUEUED)
        slot.writer = writer
        slot.op = HANDLED
        slot.command = writer.body
        self.buffered += PyBytes_GET_SIZE(slot.command)
        self.reader.pending_bytes[0] += PyBytes_GET_SIZE(slot.command)
        return 0

    cdef int queue_problem(self, int problem) except -1:
        """Respond to the current request with a problem."""
        cdef HttpServer server = self.server
        cdef size_t before = server.out.size
        server.put_error(self.reader.request.shape, problem, self.reader.detail)
        server.counts[self.reader.request.kind][problem] += 1
        note_problem(self, problem, self.reader.request.kind, self.reader.key,
                     self.reader.auth.current_caller() if self.reader.auth.is_checked else None)
        if unlikely(self.reader.head is not None):
            self.record_trace(self.reader.head, title(problem), 0)
        if self.first is not None:
            self.queue_response(pop_since(&server.out, before))
        return 0

    cdef int reject(self, int problem) except -1:
        """Send a final error response and stop parsing."""
        self.reader.end(problem)
        self.lingers = True
        self.tail = None
        return self.queue_problem(problem)

    # ------------------------------------------------------------------ the queue
    cdef Slot add(self, uint8_t state):
        cdef Slot slot = Slot.__new__(Slot)
        slot.connection = self
        slot.kind = self.reader.request.kind
        slot.shape = self.reader.request.shape
        slot.client_expires_ms = self.reader.request.expires_ms
        slot.state = state
        if unlikely(self.reader.auth.is_checked):
            slot.authorization = self.reader.auth.authorization
            slot.records = self.reader.auth.records
            slot.caller = self.reader.auth.caller
        if unlikely(self.reader.head is not None and state == QUEUED):
            slot.head = self.reader.head
            self.record_origin()
        if self.last is None:
            self.first = slot
        else:
            self.last.next = slot
        self.last = slot
        self.depth += 1
        return slot

    cdef int queue_response(self, bytes response) except -1:
        """Queue a ready-made response behind the earlier ones."""
        if self.first is None:
            return put(&self.server.out, PyBytes_AS_STRING(response), PyBytes_GET_SIZE(response))
        self.add(DONE).response = response
        self.buffered += PyBytes_GET_SIZE(response)
        return 0

    cdef int begin(self) except -1:
        """Start the requests that ordering allows: the first, and any reads directly behind it."""
        cdef Slot slot = self.first
        while slot is not None and not self.paused:
            if slot.state == QUEUED:
                if slot is not self.first and (slot.op != GET or self.buffered > MAX_BUFFERED):
                    return 0
                if likely(slot.caller is None) or self.may_start(slot):
                    self.start(slot)
            if slot.op != GET and slot.state != DONE:
                return 0
            slot = slot.next
        return 0

    cdef int start(self, Slot slot) except -1:
        cdef HttpServer server = self.server
        cdef size_t before = server.out.size
        if slot.op == GET and self.read_now(
                slot.key, slot.policy, slot.shape, slot.conditions, slot.head):
            slot.response = pop_since(&server.out, before)
            slot.state = DONE
            self.buffered += PyBytes_GET_SIZE(slot.response)
            return 0
        cdef uint64_t now = now_us()
        slot.begun_us = now
        slot.deadline_us = now + server.request_timeout_us
        slot.can_fail_over = True
        slot.state = RUNNING
        if slot.op != GET:
            self.reader.pending_bytes[0] -= PyBytes_GET_SIZE(slot.command)
            if unlikely(0 < slot.client_expires_ms <= replicated_ms(server)):
                return refuse_expired(self, slot)
            if unlikely(slot.op == HANDLED):
                return slot.writer.begin(server.tasks)
            if unlikely(PyBytes_GET_SIZE(slot.command) > LARGE):
                note_size(self, slot, PyBytes_GET_SIZE(slot.command))
            if PyBytes_AS_STRING(slot.command)[0] & KEYED:
                slot.expires_ms = expires_ms(slot)
                slot.deadline_us = self.deadline(slot)
                if unlikely(slot.deadline_us <= now):
                    return self.finish(slot, NOT_PROPOSED, 0)
            if unlikely(slot.op == TXN and slot.caller is not None):
                return self.submit_restricted(slot, False)
        return self.submit(slot)

    cdef int submit(self, Slot slot) except -1:
        try:
            self.server.driver.submit(slot)
        except Exception:
            logger.exception("could not submit a request")
            self.finish(slot, STOPPED, 0)
        return 0

    cdef int submit_restricted(self, Slot slot, bint caught_up) except -1:
        cdef size_t before = self.server.out.size
        cdef CatchUp read
        cdef bytes command
        if not caught_up and slot.caller.denied_lease(slot.command):
            read = CatchUp.__new__(CatchUp)
            read.slot = slot
            read.key = slot.key
            read.deadline_us = slot.deadline_us
            read.op = GET
            read.policy = LINEARIZABLE
            read.can_fail_over = True
            return self.server.driver.submit(read)
        if id := slot.caller.denied_lease(slot.command):
            self.server.put_error(slot.shape, FORBIDDEN, OUTCOMES["FORBIDDEN"].detail(
                slot.caller.denial_message(WRITE, f"the keys of lease {id}")))
            return self.complete(slot, FORBIDDEN, before)
        command = slot.caller.restrict(slot.command)
        self.buffered += len(command) - len(slot.command)
        slot.command = command
        return self.submit(slot)

    cdef bint may_start(self, Slot slot) except -1:
        cdef int problem
        # A handler's request is admitted by _server/http/admission.py instead.
        if slot.op == HANDLED:
            return True
        if slot.op != GET and not self.server.guard.is_current:
            self.server.await_probe(self)
            return False
        problem = self.reauthorize(slot)
        if problem:
            if slot.op != GET:
                self.reader.pending_bytes[0] -= PyBytes_GET_SIZE(slot.command)
            self.deny(slot, problem)
        return problem == NONE

    cdef int reauthorize(self, Slot slot) except -1:
        """The tokens may have changed since the request's head was parsed."""
        cdef Guard guard = self.server.guard
        if slot.records is guard.driver.core.state.tokens.records:
            return NONE
        slot.records = guard.driver.core.state.tokens.records
        slot.caller = guard.authenticate(slot.authorization, self.reader.auth.certificate)
        if not slot.caller.name:
            return NO_TOKEN
        return NONE if slot.caller.may(READ if slot.op == GET else WRITE, slot.key) else FORBIDDEN

    cdef int deny(self, Slot slot, int problem) except -1:
        cdef Out *out = &self.server.out
        cdef size_t before = out.size
        if problem == FORBIDDEN:
            put_detailed(out, slot.shape, problem,
                         slot.caller.denial(READ if slot.op == GET else WRITE, slot.key, None))
        else:
            put_problem(out, slot.shape, problem, 0)
        return self.complete(slot, problem, before)

    cdef uint64_t deadline(self, Slot slot) noexcept:
        """Return the deadline for a write with an Idempotency-Key. It may be an attempt that was
        abandoned long ago, so it must be proposed while the result of any other attempt is still
        retained (see dengine/_server/http/idempotency.py)."""
        return min(slot.deadline_us, late_at(self))

    cdef int begin_shutdown(self) except -1:
        """Prepare for shutdown: mark the last response with Connection: close. An idle client gets
        a grace period for one more request."""
        if self.reader.phase == BODY:
            self.reader.request.shape.persistence = CLOSE
        elif (self.reader.phase == IDLE and self.tail is None and self.last is not None
              and (self.last.state != DONE or self.last.large is not None
                   and not self.last.large.started)):
            self.last.shape.persistence = CLOSE
            self.reader.phase = ENDED
        if self.first is not None and self.first.writer is not None:
            self.first.writer.stop()
        self.fail_queued_writes()
        return self.process()

    cdef int fail_queued_writes(self) except -1:
        """Fail the writes that have not started."""
        cdef Slot slot = self.first
        while slot is not None:
            if slot.state == QUEUED and slot.op != GET:
                self.reader.pending_bytes[0] -= PyBytes_GET_SIZE(slot.command)
                if slot.writer is not None:
                    abandon(slot)
                self.finish(slot, STOPPED, 0)
            slot = slot.next
        return 0

    cdef int handler_done(self, Slot slot, bytes last) except -1:
        """Complete a handler's slot with the last bytes of its response."""
        # The task's context refers to the writer, so avoid a reference cycle.
        slot.writer.slot = slot.writer.task = None
        slot.writer = None
        self.buffered += PyBytes_GET_SIZE(last) - PyBytes_GET_SIZE(slot.command)
        slot.command = None
        slot.response = last
        slot.state = DONE
        return self.server.mark_dirty(self)

    cdef int finish(self, Slot slot, int status, uint64_t revision) except -1:
        """Build the response, or requeue a read whose response would exceed MAX_BUFFERED."""
        cdef HttpServer server = self.server
        cdef Out *out = &server.out
        cdef size_t before = out.size
        cdef const Item *item = NULL
        cdef int problem = NONE
        cdef str what
        if slot.op == GET and slot is not self.first and self.buffered > MAX_BUFFERED:
            slot.state = QUEUED
            return 0
        if unlikely(slot.caller is not None) and slot.op == GET and status == OK:
            problem = self.reauthorize(slot)
            if problem:
                return self.deny(slot, problem)
        if slot.op == GET and status == OK:     # the read is now allowed
            item = server.core.kv.get(PyBytes_AS_STRING(slot.key),
                                      <uint32_t>PyBytes_GET_SIZE(slot.key))
            status = MISSING if item == NULL else OK
            revision = server.core.kv.revision
        if unlikely(slot.conditions is not None) and item != NULL:
            problem = put_conditional(out, slot.shape, slot.conditions, revision, item)
        if unlikely(problem):
            pass
        elif unlikely(item != NULL and item.value_size > MEDIUM and not slot.shape.head_only
                      and must_stream(server, item)):
            # The response may keep the value alive after its key has changed, so the value counts
            # towards the bound on unsent responses.
            if server.memory is not None and item.value_size > LARGE:
                if server.memory.is_full():
                    return self.finish(slot, OVERLOADED, 0)
                slot.hold = server.memory.share(<size_t>item, item.value_size)
            slot.large = large(item, revision)
            self.buffered += item.value_size
            note_size(self, slot, item.value_size)
        elif unlikely(status == LEASE_GONE) and slot.fenced and slot.has_plus:
            problem = put_explained(out, slot.shape, status, PLUS_IN_LOCK)
        elif unlikely(status > CONFLICT) and (what := server.core.error_detail(status)):
            problem = put_explained(out, slot.shape, status, what)
        else:
            problem = put_outcome(out, slot.shape, slot.op, status, revision, item)
        return self.complete(slot, problem, before)

    cdef int complete(self, Slot slot, int problem, size_t before) except -1:
        self.server.counts[slot.kind][problem] += 1
        if unlikely(problem):
            note_problem(self, problem, slot.kind, slot.key, slot.caller)
        if unlikely(slot.head is not None):
            self.record_trace(slot.head, title(problem),
                              now_us() - slot.begun_us if slot.op != GET and slot.begun_us else 0)
        if slot.command is not None:
            self.buffered -= PyBytes_GET_SIZE(slot.command)
            slot.command = None
        slot.response = pop_since(&self.server.out, before)
        slot.state = DONE
        self.buffered += PyBytes_GET_SIZE(slot.response)
        return 0

    cdef int flush(self) except -1:
        """Write up to about MAX_BUFFERED of ready responses at once. Return 0 if none is ready."""
        cdef Out *out = &self.server.out
        cdef bytes response = None          # a single response is not copied
        cdef Slot slot
        while not self.paused and self.first is not None and self.first.state == DONE:
            if response is not None:
                put(out, PyBytes_AS_STRING(response), PyBytes_GET_SIZE(response))
                response = None
            if out.size > MAX_BUFFERED:
                break
            if unlikely(self.first.large is not None):
                if self.stream_large(self.first):
                    break
                continue
            slot = self.drop_first()
            response = slot.response
            self.buffered -= PyBytes_GET_SIZE(response)
        if out.size:
            if response is not None:
                put(out, PyBytes_AS_STRING(response), PyBytes_GET_SIZE(response))
            response = pop_since(out, 0)
        if response is None:
            return 0
        self.since = self.server.sweeps
        self.responded_ms = replicated_ms(self.server)
        self.spare_at_us = now_us() + POOLED_US
        self.transport.write(response)
        return 1

    cdef Slot drop_first(self):
        cdef Slot slot = self.first
        slot.connection = None
        self.depth -= 1
        self.first = slot.next
        if self.first is None:
            self.last = None
        return slot

    cdef int stream_large(self, Slot slot) except -1:
        """Write the next piece of a large value to `out`. Return 1 if more remains."""
        cdef HttpServer server = self.server
        cdef size_t before = server.out.size
        cdef bint more
        if server.spent > LOOP_BUDGET:
            server.mark_dirty(self)             # yield to other connections
            return 1
        if not slot.large.started:
            # The first piece also scans the whole value, to find the length of the response.
            server.spent += slot.large.item.value_size // 4
        more = slot.large.put_next(&server.out, slot.shape)
        server.spent += server.out.size - before
        if not more:
            self.buffered -= slot.large.item.value_size
            self.drop_first()
        return more

    # ------------------------------------------------------------------ traces
    cdef int record_origin(self) except -1:
        """Record the peer's address while the transport is still available."""
        if self.origin is None:
            self.origin = (self.transport.get_extra_info("peername"),
                           self.transport.get_extra_info("ssl_object") is not None)
        return 0

    cdef int record_trace(self, tuple head, tuple what, uint64_t waited_us) except -1:
        """Queue a completed request with its (status, code) for the tracer, which is called after
        the response has been sent."""
        cdef HttpServer server = self.server
        self.record_origin()
        if not server.traces:
            server.loop.call_soon(server.flush_traces)
        server.traces.append((*head, time_ns(), *what, waited_us, *self.origin))
        return 0

    # ------------------------------------------------------------------ timeouts
    cdef size_t unacked_bytes(self) except? 0:
        """Return the bytes written that the peer's kernel has not acknowledged."""
        cdef int queued = 0
        if not PORTABLE:
            ioctl(self.transport.get_extra_info("socket").fileno(), SIOCOUTQ, &queued)
        return <size_t>self.transport.get_write_buffer_size() + queued

    cdef int sweep(self) except -1:
        """Enforce timeouts. None applies while the node still owes a response."""
        cdef HttpServer server = self.server
        cdef uint64_t waited = server.sweeps - self.since
        cdef bint short_timeout = not self.paused and self.reader.phase in (HEAD, BODY, CLOSING)
        if unlikely(server.guard is not None and self.transport is not None
                    and self.first is not None and self.first.writer is not None):
            self.first.writer.check_permissions()
        if self.transport is None or self.reader.phase == ENDED and not self.paused:
            return 0
        if server.single_request and self.reader.phase < ENDED:
            if server.sweeps - self.sent_after > server.idle_sweeps:
                self.transport.abort()
            return 0
        if waited <= (server.header_sweeps if short_timeout
                      else server.stalled_sweeps if self.paused else server.idle_sweeps):
            return 0
        if (self.paused and self.streaming and self.first is not None
                and server.memory is not None and not server.memory.is_scarce()):
            # A watch may wait for a slow reader for as long as memory is not scarce.
            return 0
        if self.paused and self.unacked_bytes() < self.unsent:
            self.unsent = self.unacked_bytes()
            # The client is slow but still reading, so its timeout starts again.
            self.since = server.sweeps
        elif self.paused or self.reader.phase == CLOSING:
            self.transport.abort()
        elif self.first is not None:
            return 0
        elif self.reader.phase == IDLE:
            self.close_gracefully()
        else:
            self.reject(TIMED_OUT)
            self.process()
        return 0


cdef int note_problem(Connection connection, int problem, uint8_t kind, bytes key,
                      Caller caller) except -1:
    """Report a request that compiled code has refused at a limit."""
    if problem == NO_KEY or connection.server.on_refusal is None:
        return 0
    _, code = title(problem)
    if code in LIMIT_CODES and connection.transport is not None:
        connection.server.on_refusal(code, *origin_of(connection, kind, key, caller))
    return 0


cdef int note_size(Connection connection, Slot slot, size_t size) except -1:
    """Report a large value that compiled code reads or writes."""
    if size > LARGE and connection.server.on_large is not None and connection.transport is not None:
        connection.server.on_large(size, *origin_of(connection, slot.kind, slot.key, slot.caller))
    return 0


cdef tuple origin_of(Connection connection, uint8_t kind, bytes key, Caller caller):
    return (METHODS[kind], "" if caller is None else caller.name, address_of(connection),
            b"" if key is None else b"/kv/" + key)


cdef str address_of(Connection connection):
    connection.record_origin()
    peer = connection.origin[0]
    return str(peer[0]) if isinstance(peer, tuple) else ""


cdef inline bint must_stream(HttpServer server, const Item *item) noexcept:
    """Return whether a value is left to `stream_large`. If not, count it toward the budget."""
    if item.value_size > LARGE or server.spent > LOOP_BUDGET:
        return True
    server.spent += item.value_size
    return False


cdef inline bint needs_budget(Connection connection) noexcept:
    """Return whether the connection has long input to parse, or a large value to write."""
    return connection.tail is not None or (
        connection.first is not None and connection.first.large is not None)


cdef bint evict_idle(HttpServer server) except -1:
    """Drop the connection that has sat longest in a pool, to make room for a new one. Return False
    if there is none. Pools take their newest connection first, so it is unlikely to be in use."""
    cdef Connection connection, oldest = None
    cdef uint64_t before_us = now_us()
    for connection in server.open:
        if (connection.spare_at_us < before_us and connection.reader.phase == IDLE
                and connection.first is None and connection.tail is None
                and not connection.transport.is_closing() and not connection.unacked_bytes()):
            oldest = connection
            before_us = connection.spare_at_us
    if oldest is not None:
        oldest.transport.abort()
    return oldest is not None


cdef int put_conditional(Out *out, Shape shape, tuple conditions, uint64_t revision,
                         const Item *item) except -1:
    """Write the 304 or 412 for a conditional read and return its Problem. Return NONE if the value
    should be sent."""
    cdef int problem = check_preconditions(conditions[0], conditions[1], item.mod_revision,
                                           shape.raw)
    if problem == NOT_CHANGED:
        put_not_modified(out, shape, item, revision)
    elif problem == CONFLICTED:
        put_problem(out, shape, problem, item.mod_revision)
    return problem


# ---------------------------------------------------------------------------------- the server
@cython.final
cdef class HttpServer:
    def __init__(
            self, Driver driver, *, object find=None, bint single_request=False,
            int default_policy=0, uint64_t request_timeout_us=5000000,
            uint64_t idle_timeout_ms=60000,
            uint64_t header_timeout_ms=10000, uint64_t stalled_timeout_ms=0,
            uint32_t max_connections=1024, uint32_t max_pipeline=64, uint32_t max_headers=64,
            uint32_t max_line_bytes=16384, uint32_t max_header_bytes=32768,
            size_t max_body_bytes=1572864, size_t max_key_bytes=4096,
            size_t max_value_bytes=1 << 20, size_t waiting_bytes=1 << 26,
            uint64_t late_ms=18000, uint64_t expires_after_ms=19500, uint32_t grace_ms=1000,
            object names=frozenset(), Guard guard=None, object trace=None, object memory=None,
            object on_refusal=None, object on_large=None):
        cdef uint64_t sweep_ms = max(
            <uint64_t>10, min(<uint64_t>1000, header_timeout_ms // 8, idle_timeout_ms // 8))
        # Sweep often, so that watches end soon after their token is revoked.
        if guard is not None:
            sweep_ms = min(sweep_ms, <uint64_t>250)
        self.driver = driver
        self.core = None if driver is None else driver.core
        self.cluster_name = None if driver is None else ClusterName(driver.core)
        self.find = find
        self.memory = memory
        self.on_refusal = on_refusal
        self.on_large = on_large
        self.single_request = single_request
        self.handled = {}
        self.combined = Counter()
        self.loop = asyncio.get_running_loop()
        # The health port may run in an application's loop, which expects ordinary tasks.
        self.tasks = self.loop if single_request else Tasks(self.loop)
        self.open = {}
        self.dirty = []
        self.awaiting_probe = []
        self.limits = Limits(
            max_line_bytes, max_header_bytes, max_headers, max_body_bytes,
            max(waiting_bytes, max_body_bytes),
            min(max_key_bytes, <size_t>MAX_KEY), min(max_value_bytes, <size_t>MAX_VALUE),
            default_policy, single_request, driver is not None, trace is not None)
        self.trace = trace
        self.traces = []
        self.request_timeout_us = request_timeout_us
        self.late_us = late_ms * 1000
        self.expires_after_ms = expires_after_ms
        self.grace_s = grace_ms / 1000.0
        self.names = names
        self.guard = guard
        self.sweep_us = sweep_ms * 1000
        self.began_us = now_us()
        self.idle_sweeps = idle_timeout_ms // sweep_ms
        self.header_sweeps = header_timeout_ms // sweep_ms
        self.stalled_sweeps = (stalled_timeout_ms or idle_timeout_ms) // sweep_ms
        self.max_connections = max_connections
        self.max_pipeline = max_pipeline

    def __dealloc__(self):
        free(self.out.data)

    def __call__(self) -> Connection:
        return Connection.__new__(Connection, self)

    @property
    def connections(self) -> int:
        return len(self.open)

    def sockets(self) -> list:
        cdef Connection connection
        # A closing transport is left out, because its descriptor may already have been reused.
        return [connection.transport.get_extra_info("socket") for connection in self.open
                if not connection.transport.is_closing()]

    def requests(self) -> dict:
        found = Counter({("other", *what): count for what, count in self.handled.items()})
        for kind, name in enumerate(KIND_NAMES):
            for problem in range(PROBLEMS):
                if count := self.counts[<int>kind][<int>problem]:
                    found[(name, *title(problem))] += count
        return dict(found + self.combined)

    def flush_traces(self):
        """Pass the pending batch to the tracer."""
        traces = self.traces
        self.traces = []
        self.trace(traces)

    def drain(self):
        cdef Connection connection
        if self.drained is None:
            self.limits.close_after = True
            self.drained = self.loop.create_future()
            self.grace = self.loop.call_later(self.grace_s, self.end_grace)
            for connection in list(self.open):
                connection.begin_shutdown()
            if not self.open:
                self.drained.set_result(None)
        return self.drained

    def end_grace(self):
        """Close the idle connections."""
        cdef Connection connection
        self.grace_over = True
        for connection in list(self.open):
            # This connection was already closing before the drain began.
            if connection.secure and connection.reader.phase == CLOSING:
                connection.end_tls()
            else:
                connection.process()

    def close(self):
        cdef Connection connection
        self.drain()
        self.grace.cancel()
        self.grace_over = True
        for connection in list(self.open):
            connection.transport.abort()

    cdef int put_error(self, Shape shape, int problem, str detail) except -1:
        """Write a problem. A `detail` of None selects the default from the outcome table."""
        if self.translate is not None:
            return put_translated(&self.out, shape, problem, detail, self.translate)
        if detail is not None:
            return put_detailed(&self.out, shape, problem, detail)
        return put_problem(&self.out, shape, problem, 0)

    cdef int evict_oldest(self) except -1:
        """At the connection limit, drop the oldest connection without a complete request."""
        cdef Connection connection
        if len(self.open) > self.max_connections:
            for connection in self.open:
                if connection.reader.phase < ENDED and not connection.transport.is_closing():
                    connection.transport.abort()
                    break
        return 0

    cdef int await_probe(self, Connection connection) except -1:
        """Make the connection wait for a shared linearizable read that refreshes the tokens."""
        cdef Probe probe
        if not connection.waits_for_probe:
            connection.waits_for_probe = True
            self.awaiting_probe.append(connection)
        if self.probe is None:
            probe = self.probe = Probe.__new__(Probe)
            probe.server = self
            probe.epoch = self.guard.epoch
            probe.op = GET
            probe.policy = LINEARIZABLE
            probe.key = b"\0"
            probe.can_fail_over = True
            probe.deadline_us = now_us() + self.request_timeout_us
            self.driver.submit(probe)
        return 0

    cdef int probe_done(self, Probe probe, bint succeeded) except -1:
        cdef Connection connection
        cdef Slot slot
        cdef list waiting = self.awaiting_probe
        self.awaiting_probe = []
        self.probe = None
        if succeeded:
            self.guard.confirm(probe.epoch)
        for connection in waiting:
            connection.waits_for_probe = False
            slot = connection.first
            if (not succeeded and slot is not None and slot.state == QUEUED
                    and slot.op not in (GET, HANDLED)):
                connection.reader.pending_bytes[0] -= PyBytes_GET_SIZE(slot.command)
                connection.finish(slot, NOT_PROPOSED, 0)
            self.mark_dirty(connection)
        return 0

    cdef int mark_dirty(self, Connection connection) except -1:
        """Schedule the connection for the next flush, which handles all dirty connections."""
        if not connection.dirty:
            connection.dirty = True
            if not self.dirty:
                self.loop.call_soon(self.flush)
            self.dirty.append(connection)
        return 0

    def flush(self):
        """Write the responses that are ready."""
        cdef Connection connection
        cdef list dirty = self.dirty, postponed = None
        self.dirty = []
        self.spent = 0
        for connection in dirty:
            if unlikely(self.spent > LOOP_BUDGET) and needs_budget(connection):
                postponed = postponed or []
                postponed.append(connection)
            else:
                connection.dirty = False
                connection.process()
        if unlikely(postponed is not None):
            if not self.dirty:
                self.loop.call_soon(self.flush)
            # The postponed connections go first next time, and those that were just served go last.
            self.dirty = postponed + self.dirty

    cdef int forget(self, Connection connection) except -1:
        self.open.pop(connection, None)
        if connection.streaming:
            connection.streaming = False
            self.stream_count -= 1
        if not self.open and self.drained is not None and not self.drained.done():
            self.drained.set_result(None)
        return 0

    cdef int arm(self) except -1:
        if self.timer is None:
            refresh_date()
            self.update_clock()
            self.timer = self.loop.call_later(self.sweep_us / 1e6, self.sweep)
        return 0

    cdef size_t counted_connections(self) except? 0:
        return <size_t>len(self.open) - self.stream_count

    cdef int update_clock(self) noexcept:
        """Recompute `sweeps` from the clock, since the process may have been paused."""
        self.sweeps = (now_us() - self.began_us) // self.sweep_us
        return 0

    def sweep(self):
        cdef Connection connection
        self.timer = None
        self.update_clock()
        for connection in list(self.open):
            try:
                connection.sweep()
            except Exception:                   # keep sweeping the other connections
                logger.exception("internal error on an HTTP connection; closing it")
                connection.transport.abort()
        if self.open:
            self.arm()


cdef int reject_excess(Connection connection) except -1:
    """Reject a request that exceeds the limit on its whole size, and name the part that does."""
    cdef RequestReader reader = connection.reader
    if reader.phase == BODY:
        reader.request.problem = BODY_TOO_LARGE
        reader.detail = (f"The request is larger than the {reader.limits.header_bytes} bytes that "
                         "this port accepts. Nothing was changed. Send a smaller body; for a "
                         "token, use fewer or shorter prefixes")
    connection.reject(BODY_TOO_LARGE if reader.phase == BODY else HEADERS_TOO_LARGE)
    return connection.process()


cdef inline bint has_credentials(ResponseWriter writer) except -1:
    """A certificate counts even without a token, as it may get one during the response."""
    return writer.caller is not UNRESTRICTED or len(writer.auth.certificate) != 0
