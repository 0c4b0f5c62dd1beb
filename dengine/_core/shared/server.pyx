"""The node's side of a connection from an attached process. See wire.pxd for the protocol.

Reads and writes are served here, and calls are passed to _server/shared_calls.py. A process that
stops reading its responses stops being served, and holds up no other.
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport UINT64_MAX, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from dengine._core.base.histogram cimport count_instant
from dengine._core.base.interfaces cimport (CONFLICT, EVENTUAL, LINEARIZABLE, MAX_COMMAND, MISSING,
                                            OK, Item, Outcome, Waiter, unlikely)
from dengine._core.calls.engine cimport error_of
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.shared.wire cimport (CALL, CALL_FAILED, READ, WRITE, RequestHead, ResponseHead,
                                        SessionFields)
from dengine._core.store.changes cimport COUNTERS
from dengine._core.store.clock cimport TICK_US, Clock
from dengine._core.store.command cimport COMMAND_HEADER, GET, PUT, REVOKE, TXN, encode_in_session
from dengine._core.store.kv cimport Lookup
from dengine._core.store.leases cimport deadline_of
from dengine._core.store.txn cimport evaluate, is_read_only

from msgspec import msgpack

from dengine._core.store.txn import estimate_results
from dengine._model.records import encode_model
from dengine._model.remote_errors import pack_error
from dengine.errors import Error

cdef enum:
    MAX_IN_FLIGHT = 4096        # requests of one connection
    HEAVY = 32                  # weight of a call or transaction, whose result may be large
    WEIGHT_BYTES = 4096         # of a transaction's expected results, per further unit of weight
    LARGE = 64 << 10            # bytes; a larger value or result waits for memory
    FLUSH_BYTES = 64 << 10      # of responses, after which the transport's backpressure is checked

cdef object pack = msgpack.Encoder(enc_hook=encode_model).encode


@cython.final
cdef class Pending(Waiter):
    cdef Connection connection
    cdef uint32_t id
    cdef uint32_t weight                # in the connection's `in_flight`
    cdef bint is_txn                    # a read whose `key` is a transaction
    cdef object hold                    # the memory for large results, or None

    cdef int done(self, const Outcome *outcome) except -1:
        return self.connection.finish(self, outcome)


@cython.final
cdef class Connection:
    """An asyncio protocol. `calls` has `start`, `resume`, `close` and a `backlog`."""
    cdef Driver driver
    cdef Core core
    cdef readonly object transport      # None once closed
    cdef public object calls
    cdef bytearray received             # not yet handled
    cdef list responses                 # not yet passed to the transport
    cdef size_t response_bytes
    cdef list confirmed                 # reads that may be served once the process reads again
    cdef uint32_t in_flight
    cdef readonly bint paused           # the process is not reading its responses
    cdef bint reading
    cdef bint scheduled                 # `process` is running or about to

    def __cinit__(self, Driver driver not None, transport):
        self.driver = driver
        self.core = driver.core
        self.transport = transport
        self.received = bytearray()
        self.responses = []
        self.confirmed = []
        self.reading = True

    def data_received(self, data):
        self.received += data
        self.process()

    def eof_received(self):
        self.transport.abort()

    def connection_lost(self, error):
        self.transport = None
        self.received.clear()
        self.calls.backlog.count()
        self.calls.close()
        self.calls = None

    def pause_writing(self):
        self.paused = True

    def resume_writing(self):
        self.paused = False
        self.calls.backlog.count()
        if self.driver.loop is not None:        # later, because a write may have called this
            self.driver.loop.call_soon(self.resume)

    def resume(self):
        self.process()
        if self.calls is not None:
            self.calls.resume()

    def process(self):
        """Handle the complete requests, and send the responses that are ready."""
        cdef const RequestHead *head
        cdef size_t at = 0, end = len(self.received)
        cdef bint blocked
        if self.transport is None:
            return
        self.scheduled = True
        while self.confirmed and not self.paused and not self.calls.backlog.must_wait():
            self.send_value(*self.confirmed.pop())
        while not (blocked := self.paused or self.in_flight + len(self.confirmed) >= MAX_IN_FLIGHT):
            head = <const RequestHead *>(<const char *>self.received + at)
            if end - at < sizeof(RequestHead):
                break
            if unlikely(not is_valid(head, end - at)):
                self.transport.abort()
                return
            if end - at - sizeof(RequestHead) < head.size:
                break
            if unlikely(blocked := not self.start(head)):
                break
            at += sizeof(RequestHead) + head.size
        del self.received[:at]
        self.scheduled = False
        self.flush()
        if unlikely(blocked == self.reading) and not self.transport.is_closing():
            self.reading = not blocked
            (self.transport.pause_reading if blocked else self.transport.resume_reading)()

    cdef bint start(self, const RequestHead *head) except -1:
        """Start a request. Return False if it must wait for memory."""
        cdef size_t size
        cdef const char *body = <const char *>(head + 1)
        cdef Pending pending
        if head.kind == READ and self.core.may_read(head.policy):
            count_instant(&self.core.results.reads)
            self.respond_with_value(head.id, body, head.size)
            return True
        if head.kind == CALL:
            self.in_flight += HEAVY * (head.id != 0)
            self.calls.start(head.id, body[:head.size], head.policy, head.timeout_ms / 1000.0,
                             (<const char *>&head.session)[:sizeof(SessionFields)])
            return True
        pending = Pending.__new__(Pending)
        pending.connection = self
        pending.id = head.id
        if head.kind == READ:
            pending.op = GET
            pending.policy = head.policy
            pending.key = body[:head.size]
        else:
            pending.op = body[0]
            if pending.op == TXN and is_read_only(command := body[:head.size]):
                pending.op, pending.policy, pending.key, pending.is_txn = (
                    GET, LINEARIZABLE, command, True)
            else:
                pending.command = encode_in_session(body, head.size, <const char *>&head.session)
        pending.weight = 1
        if pending.op == TXN or pending.is_txn:
            size = estimate_results(self.core.kv, pending.command or pending.key)
            pending.weight = HEAVY + size // WEIGHT_BYTES
            if size > LARGE:
                if self.calls.backlog.must_wait():
                    return False
                pending.hold = self.calls.backlog.hold(size)
        self.in_flight += pending.weight
        pending.begun_us = self.core.io.now_us(self.core.io.ctx)
        pending.deadline_us = pending.begun_us + <uint64_t>head.timeout_ms * 1000
        self.driver.submit(pending)
        return True

    # -------------------------------------------------------------------------------- responses
    cdef int finish(self, Pending pending, const Outcome *outcome) except -1:
        cdef ResponseHead head
        cdef bytes body = b""
        self.in_flight -= pending.weight
        if self.transport is None:
            return 0
        if pending.is_txn and outcome.status == OK:
            return self.respond_to_txn(pending)
        if pending.op == GET and outcome.status == OK:
            if self.paused:                     # a later value is at least as fresh
                self.confirmed.append((pending.id, pending.key))
                return 0
            return self.respond_with_value(pending.id, pending.key, len(pending.key))
        if unlikely(outcome.status > CONFLICT):
            body = pack_error(error_of(self.core, outcome.status))
        elif pending.results is not None:
            body = pack(pending.results)
            if len(body) > LARGE and not (
                    pending.hold or self.calls.backlog.hold(0)).keep(pending.results):
                body = b""
        head = ResponseHead(len(body), pending.id, outcome.revision, outcome.number,
                            outcome.status, False, 0, 0, 0)
        return self.add(&head, body)

    cdef int respond_to_txn(self, Pending pending) except -1:
        cdef ResponseHead head
        cdef bytes body
        try:
            succeeded, revision, number, results = evaluate(self.core.kv, pending.key)
            body, status = pack(results), OK if succeeded else CONFLICT
        except Error as error:
            body, status, revision, number = pack_error(error), CALL_FAILED, 0, 0
        head = ResponseHead(len(body), pending.id, revision, number, status, False, 0, 0, 0)
        return self.add(&head, body)

    def send_value(self, uint32_t id, bytes key):
        self.respond_with_value(id, key, len(key))

    cdef int respond_with_value(self, uint32_t id, const char *key, uint32_t size) except -1:
        cdef Core core = self.core
        cdef ResponseHead head
        cdef Lookup at
        cdef const Item *item
        if unlikely(core.state.changes == NULL or core.kv.torn):        # the node is stopping
            return 0
        core.kv.seek(key, size, &at)
        item = core.kv.find(&at, key, size)
        head = ResponseHead(0, id, core.kv.revision, 0, MISSING,
                            core.single_node and core.may_read(LINEARIZABLE), at.hash % COUNTERS,
                            core.state.changes.counters[at.hash % COUNTERS], UINT64_MAX)
        if item == NULL:
            return self.add(&head, b"")
        if unlikely(item.value_size > LARGE) and self.calls.backlog.must_wait():
            self.confirmed.append((id, key[:size]))
            return 0
        head.size = item.value_size
        head.number = item.mod_revision
        head.status = OK
        if item.lease:
            head.lifetime_us = lifetime_us(core, item.lease)
        return self.add(&head, item.data + item.key_size)

    def respond(self, uint32_t id, result, bint last=True):
        """Send the result of a call or its exception. A stream's other messages are not `last`."""
        cdef bint failed = isinstance(result, BaseException)
        cdef bytes body = pack_error(result) if failed else pack(result)
        cdef ResponseHead head
        if id:
            memset(&head, 0, sizeof(head))
            head.size, head.id, head.status = len(body), id, CALL_FAILED if failed else OK
            self.in_flight -= HEAVY * last
            self.add(&head, body)

    cdef int add(self, const ResponseHead *head, const char *body) except -1:
        cdef bytes frame
        if self.transport is None:
            return 0
        frame = PyBytes_FromStringAndSize(NULL, sizeof(ResponseHead) + head.size)
        memcpy(PyBytes_AS_STRING(frame), head, sizeof(ResponseHead))
        memcpy(PyBytes_AS_STRING(frame) + sizeof(ResponseHead), body, head.size)
        self.responses.append(frame)
        self.response_bytes += len(frame)
        if self.response_bytes >= FLUSH_BYTES or (self.in_flight == 0 and not self.scheduled):
            self.flush()
        if not self.scheduled and (self.responses or not self.reading) and self.driver.loop:
            self.scheduled = True
            self.driver.loop.call_soon(self.process)
        return 0

    cpdef int flush(self) except -1:
        cdef list responses = self.responses
        if responses:
            self.responses, self.response_bytes = [], 0
            if self.transport is not None and not self.transport.is_closing():
                self.transport.write(responses[0] if len(responses) == 1 else b"".join(responses))
                if unlikely(self.paused):
                    self.calls.backlog.count()
        return 0


cdef inline bint is_valid(const RequestHead *head, size_t available) noexcept:
    """Check a request, of which `available` bytes have arrived. Requests.admit checks the rest."""
    if head.size > MAX_COMMAND or head.policy > EVENTUAL or not READ <= head.kind <= CALL:
        return False
    if head.kind != WRITE:
        return head.id != 0 or head.kind == CALL
    return head.id != 0 and head.size >= COMMAND_HEADER and (
        available == sizeof(RequestHead) or PUT <= (<const uint8_t *>(head + 1))[0] <= REVOKE)


cdef uint64_t lifetime_us(Core core, uint64_t lease) noexcept:
    """Return a time for which the lease is certain to last."""
    cdef Clock clock = core.state.clock
    cdef uint64_t now_us = clock.now_ms * 1000 + TICK_US        # it may be one tick behind
    cdef uint64_t deadline_us = deadline_of(core.state.leases.find(lease)) * 1000
    if clock.since_us:                                          # or more, after a pause
        now_us = max(now_us, clock.since_ms * 1000 + core.io.now_us(core.io.ctx) - clock.since_us)
    return deadline_us - min(deadline_us, now_us)
