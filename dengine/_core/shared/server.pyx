"""The node's side of a connection from an attached process. See wire.pxd for the protocol.

Reads, writes and the calls of reads.pyx are served here. Other calls are passed to
_server/shared/calls.py. A process that stops reading its responses stops being served, and holds
up no other.
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from dengine._core.base.clock cimport now_us
from dengine._core.base.histogram cimport count_instant
from dengine._core.base.interfaces cimport (CONFLICT, EVENTUAL, LINEARIZABLE, MAX_COMMAND, MISSING,
                                            OK, Item, Outcome, Waiter, unlikely)
from dengine._core.base.sizes cimport BUFFERED, SMALL
from dengine._core.calls.engine cimport error_of
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.shared.link cimport receive_until
from dengine._core.shared.polling cimport POLL_US, Polling, count_poll, may_poll
from dengine._core.shared.wire cimport (CALL, CALL_FAILED, READ, WRITE, RequestHead, ResponseHead,
                                        SessionFields)
from dengine._core.store.command cimport (COMMAND_HEADER, GET, LOCK, PUT, REVOKE, TXN,
                                          encode_in_session)
from dengine._core.store.txn cimport evaluate, is_read_only

from msgspec import msgpack

from dengine._core.shared import reads
from dengine._core.store.txn import estimate_results
from dengine._model.remote_errors import pack_error
from dengine._values.records import encode_model
from dengine.errors import Error

cdef extern from "<sys/socket.h>" nogil:
    int MSG_NOSIGNAL
    ssize_t send(int fd, const void *data, size_t n, int flags)

cdef enum:
    MAX_IN_FLIGHT = 4096        # requests of one connection
    HEAVY = 32                  # weight of a call or transaction, whose result may be large
    WEIGHT_BYTES = 4096         # of a transaction's expected results, per further unit of weight
    LONG_CALL = 4 << 10         # bytes; a longer call needs a turn to be decoded
    FLUSH_BYTES = 64 << 10      # of responses, after which the transport's backpressure is checked
    POLL_BYTES = 16 << 10       # received at once while polling
    TURN_US = 200               # of polling and serving, before the event loop gets a turn

cdef enum CallState:
    STARTED = 0
    NEEDS_CONSISTENCY = 1       # a read that the driver has to allow
    POSTPONED = 2               # it waits for its turn

cdef object pack = msgpack.Encoder(enc_hook=encode_model).encode
cdef object unpack = msgpack.Decoder(tuple[str, tuple]).decode
cdef bytes RENEWAL = pack(("renew", ()))[:7]     # how such a call begins
cdef dict READS = reads.READS
cdef frozenset LARGE_READS = reads.LARGE_READS
cdef object size_of = reads.size_of
cdef int last_fd = -1           # of the connection that was served last


@cython.final
cdef class Pending(Waiter):
    cdef Connection connection
    cdef uint32_t id
    cdef uint32_t weight                # in the connection's `in_flight`
    cdef bint is_txn                    # a read whose `key` is a transaction
    cdef bint is_large                  # a read that needs a turn once the driver allows it
    cdef uint64_t pin                   # the ID under which a read pins its revision, or 0
    cdef tuple call                     # for a read, a function of reads.pyx and its arguments
    cdef object hold                    # the memory for large results, or None

    cdef int done(self, const Outcome *outcome) except -1:
        return self.connection.finish(self, outcome)

    cdef tuple origin(self):
        return "", "socket"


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
    cdef dict pins                      # of the handle, by ID
    cdef list confirmed                 # allowed reads that wait for the process, memory or a turn
    cdef uint32_t in_flight
    cdef readonly bint paused           # the process is not reading its responses
    cdef bint reading
    cdef bint scheduled                 # `process` is running or about to
    cdef int fd
    cdef bint in_helper                 # so the event loop has little else to do, and may poll
    cdef bint is_busy                   # its requests follow each other closely
    cdef bint polls                     # `poll` is running or about to
    cdef uint64_t served_us
    cdef Polling polling

    def __cinit__(self, Driver driver not None, transport, dict pins not None, bint in_helper):
        self.fd = transport.get_extra_info("socket").fileno()
        self.pins = pins
        self.in_helper = in_helper
        self.driver = driver
        self.core = driver.core
        self.transport = transport
        self.received = bytearray()
        self.responses = []
        self.confirmed = []
        self.reading = True

    def data_received(self, data):
        global last_fd
        self.is_busy = self.in_helper and last_fd == self.fd and now_us() < self.served_us + POLL_US
        last_fd = self.fd
        self.received += data
        self.process()

    def poll(self):
        """Serve the only busy connection without waiting in the event loop. See polling.pxd."""
        cdef char data[POLL_BYTES]
        cdef uint64_t end_us = now_us() + TURN_US
        cdef Py_ssize_t n
        try:
            while (self.is_idle() and last_fd == self.fd and self.reading
                   and self.served_us < end_us):
                n = receive_until(self.fd, data, sizeof(data), self.served_us + POLL_US)
                count_poll(&self.polling, n > 0)
                if n <= 0:
                    self.is_busy = False
                    break
                self.received += data[:n]
                self.process()
                if self.in_flight:
                    self.driver.run()
        finally:
            self.polls = False
        if self.served_us >= end_us:
            self.start_polling()

    cdef bint is_idle(self) except -1:
        return not (self.in_flight or self.transport is None or self.transport.is_closing())

    cdef int start_polling(self) except -1:
        if (self.is_busy and not self.polls and self.core.single_node and self.is_idle()
                and self.driver.loop is not None and may_poll(&self.polling)):
            self.polls = True
            self.driver.loop.call_soon(self.poll)
        return 0

    def eof_received(self):
        self.transport.abort()

    def connection_lost(self, error):
        self.transport = self.pins = None
        self.received.clear()
        self.calls.backlog.count()
        self.calls.close()
        self.calls = None

    def pause_writing(self):
        self.paused = True

    def resume_writing(self):
        self.paused = False
        self.calls.backlog.count()
        # Resume in a later callback, because this one may have been called from inside a write.
        if self.driver.loop is not None:
            self.driver.loop.call_soon(self.resume)

    def resume(self):
        self.process()
        if self.calls is not None:
            self.calls.resume()

    cpdef object process(self):
        """Handle the complete requests, and send the responses that are ready."""
        cdef const RequestHead *head
        cdef size_t at = 0, end = len(self.received)
        cdef bint blocked
        if self.transport is None:
            return
        self.scheduled = True
        while (self.confirmed and not self.paused and not self.calls.backlog.must_wait()
               and self.calls.backlog.take_turn()):
            self.respond_to_read(self.confirmed.pop(0))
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
        """Start a request. Return False if it must wait for memory or its turn, and with it all
        later ones of the connection."""
        cdef size_t size
        cdef const char *body = <const char *>(head + 1)
        cdef Pending pending
        cdef bint is_large = head.kind == READ and self.has_large_value(body, head.size)
        if head.kind == READ and self.core.may_read(head.policy):
            if unlikely(is_large) and not self.calls.backlog.take_turn():
                return False
            count_instant(&self.core.results.reads)
            self.respond_with_value(head.id, body, head.size, head.session.id)
            return True
        pending = Pending.__new__(Pending)
        pending.connection = self
        pending.id = head.id
        if head.kind == CALL:
            if (state := self.start_call(head, pending)) != NEEDS_CONSISTENCY:
                return state == STARTED
        elif head.kind == READ:
            pending.op = GET
            pending.policy = head.policy
            pending.key = body[:head.size]
            pending.pin = head.session.id
            pending.is_large = is_large
        else:
            pending.op = body[0]
            if pending.op == TXN and is_read_only(command := body[:head.size]):
                pending.op = GET
                pending.policy = LINEARIZABLE
                pending.key = command
                pending.is_txn = True
            else:
                pending.command = encode_in_session(body, head.size, <const char *>&head.session)
        pending.weight = 1 if pending.call is None else HEAVY
        if pending.op == TXN or pending.is_txn:
            size = estimate_results(self.core.kv, pending.command or pending.key)
            pending.weight = HEAVY + size // WEIGHT_BYTES
            if size > SMALL and not self.calls.backlog.take_turn(runs_later=True):
                return False
            if size > BUFFERED:
                if self.calls.backlog.must_wait():
                    return False
                pending.hold = self.calls.backlog.hold(size)
            # Run a large read-only transaction now if possible, before the writes that have been
            # waiting behind it.
            if (size > SMALL and pending.is_txn and not self.in_flight
                    and self.core.may_read(LINEARIZABLE)):
                count_instant(&self.core.results.reads)
                self.respond_to_txn(pending)
                return True
        self.in_flight += pending.weight
        pending.begun_us = self.core.io.now_us(self.core.io.ctx)
        pending.deadline_us = pending.begun_us + <uint64_t>head.timeout_ms * 1000
        self.driver.submit(pending)
        return True

    cdef bint has_large_value(self, const char *key, uint32_t size) noexcept:
        if self.core.kv.torn:
            return False
        cdef const Item *item = self.core.kv.get(key, size)
        return item != NULL and item.value_size > SMALL

    cdef int start_call(self, const RequestHead *head, Pending pending) except -1:
        """Return a CallState. A call starts anew after each wait, so it may need only one turn."""
        cdef const char *body = <const char *>(head + 1)
        cdef bint is_renewal = body[:min(head.size, len(RENEWAL))] == RENEWAL
        cdef bint is_long = head.size > LONG_CALL and not is_renewal
        if is_long and not self.calls.backlog.take_turn():
            return POSTPONED
        try:
            name, args = <tuple>unpack(body[:head.size])
            if name == "unpin":
                self.pins.pop(*args, None)
                self.send_result(head.id, None)
                return STARTED
            read = READS.get(name)
            pending.is_large = (read is not None and not self.core.kv.torn
                                and size_of(self.driver, read, args) > SMALL)
        except Exception as error:
            self.send_result(head.id, error)
            return STARTED
        if read is None:
            if not (is_long or self.calls.backlog.take_turn(0, is_renewal)):
                return POSTPONED
            if head.id != 0:
                self.in_flight += HEAVY
            self.calls.start(head.id, name, args, head.policy, head.timeout_ms / 1000.0,
                             (<const char *>&head.session)[:sizeof(SessionFields)])
            return STARTED
        pending.op = GET
        pending.call = (read, args)
        pending.policy = LINEARIZABLE if name == "lock_position" else head.policy
        if not self.core.may_read(pending.policy):
            return NEEDS_CONSISTENCY
        if not (is_long or self.calls.backlog.take_turn(SMALL + pending.is_large)):
            return POSTPONED
        count_instant(&self.core.results.reads)
        self.respond_to_read(pending)
        return STARTED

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
            return self.respond_to_read(
                pending, is_late=pending.is_large and not self.calls.backlog.take_turn())
        if unlikely(outcome.status > CONFLICT):
            body = pack_error(error_of(self.core, outcome.status))
        elif pending.results is not None:
            body = pack(pending.results)
            if len(body) > BUFFERED and not (
                    pending.hold or self.calls.backlog.hold(0)).keep(pending.results):
                body = b""
        head = head_of(len(body), pending.id, outcome.revision, outcome.number, outcome.status)
        return self.add(&head, body)

    cdef int respond_to_txn(self, Pending pending) except -1:
        cdef ResponseHead head
        cdef bytes body
        try:
            succeeded, revision, number, results = evaluate(self.core.kv, pending.key)
            body = pack(results)
            status = OK if succeeded else CONFLICT
        except Error as error:
            body = pack_error(error)
            status = CALL_FAILED
            revision = 0
            number = 0
        head = head_of(len(body), pending.id, revision, number, status)
        return self.add(&head, body)

    cdef int respond_to_read(self, Pending pending, bint is_late=False) except -1:
        if pending.call is None:
            # The read can be deferred, since a value that is read later is at least as fresh.
            if self.paused or is_late:
                return self.defer(pending)
            return self.respond_with_value(pending.id, pending.key, len(pending.key), pending.pin)
        if unlikely(self.core.table == NULL or self.core.kv.torn):      # the node is stopping
            return 0
        read, args = pending.call
        if self.paused or is_late or self.calls.backlog.must_wait():
            if read in LARGE_READS:
                return self.defer(pending)
            # This call fixes the scan's revision, so it is not deferred. It returns no rows
            # instead, which keeps the response small.
            if read is reads.first_page:
                args = (*args[:len(args) - 1], 0)
        try:
            result = read(self.driver, self.pins, *args)
        except Exception as error:
            result = error
        return self.send_result(pending.id, result)

    cdef int defer(self, Pending pending) except -1:
        # The connection will refer to the request, so drop this link to avoid a cycle.
        pending.connection = None
        self.confirmed.append(pending)
        return 0

    cdef int respond_with_value(self, uint32_t id, const char *key, uint32_t size,
                                uint64_t pin) except -1:
        cdef Core core = self.core
        cdef Pending pending
        cdef ResponseHead head
        cdef const Item *item
        if unlikely(core.table == NULL or core.kv.torn):        # the node is stopping
            return 0
        item = core.kv.get(key, size)
        head = head_of(0, id, core.kv.revision, 0, MISSING)
        if item != NULL and unlikely(item.value_size > BUFFERED) and self.calls.backlog.must_wait():
            pending = Pending.__new__(Pending)
            pending.id = id
            pending.key = key[:size]
            pending.pin = pin
            return self.defer(pending)
        if pin:
            self.pins[pin] = core.kv.pin()
        if item == NULL:
            return self.add(&head, b"")
        head.size = item.value_size
        head.number = item.mod_revision
        head.status = OK
        return self.add(&head, item.data + item.key_size)

    def respond(self, uint32_t id, result, bint last=True):
        """Send the result of a call or its exception. A stream's other messages are not `last`."""
        self.send_result(id, result, HEAVY * last)

    cdef int send_result(self, uint32_t id, object result, uint32_t weight=0) except -1:
        if id == 0:
            return 0
        cdef bint failed = isinstance(result, BaseException)
        cdef bytes body = pack_error(result) if failed else pack(result)
        cdef ResponseHead head = head_of(len(body), id, 0, 0, CALL_FAILED if failed else OK)
        self.in_flight -= weight
        return self.add(&head, body)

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
        cdef bytes data
        cdef Py_ssize_t sent = 0
        if responses:
            self.responses = []
            self.response_bytes = 0
            if self.transport is not None and not self.transport.is_closing():
                data = responses[0] if len(responses) == 1 else b"".join(responses)
                # Send directly if nothing is queued, since uvloop would delay the write.
                if not self.transport.get_write_buffer_size():
                    sent = max(0, send(self.fd, PyBytes_AS_STRING(data), len(data), MSG_NOSIGNAL))
                if sent < len(data):
                    self.transport.write(memoryview(data)[sent:])
                if unlikely(self.paused):
                    self.calls.backlog.count()
        self.served_us = now_us()
        return self.start_polling()


cdef inline bint is_valid(const RequestHead *head, size_t available) noexcept:
    """Check a request, of which `available` bytes have arrived. Requests.admit checks the rest."""
    if head.size > MAX_COMMAND or head.policy > EVENTUAL or not READ <= head.kind <= CALL:
        return False
    if head.kind != WRITE:
        return head.id != 0 or head.kind == CALL
    cdef const uint8_t *op = <const uint8_t *>(head + 1)
    return head.id != 0 and head.size >= COMMAND_HEADER and (
        available == sizeof(RequestHead) or PUT <= op[0] <= REVOKE or op[0] == LOCK)


cdef inline ResponseHead head_of(uint32_t size, uint32_t id, uint64_t revision, uint64_t number,
                                 uint8_t status) noexcept:
    cdef ResponseHead head
    memset(&head, 0, sizeof(head))
    head.size = size
    head.id = id
    head.status = status
    head.revision = revision
    head.number = number
    return head
