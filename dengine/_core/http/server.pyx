"""The protocol of both HTTP ports: requests in, answers out, in order and within limits.

This module decides when a connection is read, which request begins next, what is written together
and who waited too long. It does not know what a request means (request), what an answer looks like
(answer), how a write becomes durable (turn), or what a handler in Python does (dengine/http).

Order: reads overlap; a write begins only when everything before it is answered; a read begins
only when the write before it is. What a handler answers counts as a write. Memory: a connection
that has HELD bytes or max_pipeline requests under way, or whose peer does not read, is not read
from.
"""
import asyncio
import logging
from collections import Counter
from time import time_ns

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport SIZE_MAX
from libc.stdlib cimport free

from dengine._core.base.interfaces cimport (CONFLICT, LEASE_GONE, LINEARIZABLE, MAX_KEY, MAX_VALUE,
                                         MISSING, NOT_PROPOSED, NOT_UPGRADED, OK, STOPPED, Outcome,
                                         likely, unlikely)
from dengine._core.base.histogram cimport count_at_once
from dengine._core.http.access cimport READ, WRITE, Asker, Guard, Holder
from dengine._core.http.response cimport (CLOSE, CONFLICTED, FORBIDDEN, HAS_STOPPED,
                                        HEADERS_TOO_LARGE, LARGE, NONE, NOT_CHANGED, NO_TOKEN,
                                        TIMED_OUT, TOO_MANY_CONNECTIONS, cut, large, put,
                                        put_detailed, put_not_changed, put_outcome, put_problem,
                                        put_reworded, put_told, refresh_date)
from dengine._core.http.headers cimport weigh
from dengine._core.http.request cimport (BODY, DELETE_KEY, ENDED, GET_KEY, HEAD, IDLE, LEAVING,
                                         Limits, Request)
from dengine._core.store.command cimport DELETE, GET, KEYED, PUT, TXN

from dengine._core.http.access import EVERYBODY
from dengine._core.http.response import title

cdef extern from "<sys/ioctl.h>" nogil:
    int ioctl(int fd, unsigned long request, int *value)

cdef extern from "<sys/socket.h>" nogil:
    int SOL_SOCKET, SO_LINGER
    struct linger:
        int l_onoff
        int l_linger
    int setsockopt(int fd, int level, int option, const void *value, unsigned int size)

cdef extern from "<linux/sockios.h>" nogil:
    unsigned long SIOCOUTQ

logger = logging.getLogger("dengine.http")

KIND_NAMES = ("other", "get", "post", "put", "delete")


@cython.final
cdef class Slot(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef Connection connection = self.connection
        cdef int status = outcome.status
        if connection is None:
            return 0
        if unlikely(self.op == TXN):            # that is how it was written; it is one change
            self.op = DELETE if self.kind == DELETE_KEY else PUT
            if status == CONFLICT and self.fenced and outcome.number == 0:
                status = LEASE_GONE
            elif status == OK and outcome.number == 0:
                status = MISSING
        connection.server.mark(connection)      # first: answers go out before traces are told
        return connection.finish(self, status, outcome.revision)


@cython.final
cdef class Probe(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        return self.server.proved(self, outcome.status == OK or outcome.status == MISSING)


# ------------------------------------------------------------------------------ for handlers
@cython.final
cdef class Reply:
    # ------------------------------------------------------------------ from the handler's task
    @property
    def bare(self) -> bool:
        return self.slot is not None and self.slot.shape.bare

    @property
    def closes(self) -> bool:
        return self.slot is not None and self.slot.shape.persistence == CLOSE

    def write(self, bytes data not None):
        cdef Connection connection
        if self.slot is None:
            return
        connection = self.slot.connection
        self.begun = True
        if not connection.transport.is_closing():
            connection.transport.write(data)

    cdef int look_at_rights(self) except -1:
        """Ends an answer that goes on, if a change of the tokens took its reader's rights."""
        cdef dict records = self.asker.guard.driver.core.machine.tokens.records
        if self.records is not records and (self.endless or self.begun):
            self.records = records
            if not self.holder.equals(self.who()):
                logger.info("an answer to %s ends: its token was changed", self.holder.name)
                self.drop()
        return 0

    @property
    def peer(self) -> str:
        """The address of the client, as this node sees it."""
        peer = None if self.slot is None else self.slot.connection.transport.get_extra_info(
            "peername")
        return str(peer[0]) if isinstance(peer, tuple) else ""

    def who(self) -> Holder:
        """Who asks, as the tokens are now."""
        cdef Guard guard = self.asker.guard
        return EVERYBODY if guard is None else guard.ask(self.authorization, self.asker.certificate)

    def room(self):
        if self.slot is None or not self.slot.connection.paused:
            return None
        self.waiter = self.slot.connection.server.loop.create_future()
        return self.waiter

    def end(self, bytes last not None, int status, str code not None):
        cdef Slot slot = self.slot
        if slot is not None:
            slot.connection.server.handled[status, code] += 1
            slot.connection.answered(slot, last)
            if unlikely(slot.head is not None):
                slot.connection.ended(slot.head, (status, code), 0)

    def refuse(self, int problem):
        cdef Slot slot = self.slot
        cdef HttpServer server
        cdef size_t before
        if slot is not None:
            server = slot.connection.server
            before = server.out.size
            server.put_refusal(slot.shape, problem, None)
            server.counts[slot.kind][problem] += 1
            slot.connection.answered(slot, cut(&server.out, before))
            if unlikely(slot.head is not None):
                slot.connection.ended(slot.head, title(problem), 0)

    def drop(self):
        if self.slot is not None:
            self.slot.connection.transport.abort()

    def lasts(self) -> bool:
        cdef Connection connection
        if self.slot is None:
            return True
        connection = self.slot.connection
        if connection.server.empty is not None:
            return False
        self.endless = True
        if not connection.lasts:
            connection.lasts = True
            connection.server.lasting += 1
        if connection.half_closed:
            connection.transport.close()
        elif connection.reader.phase == IDLE and connection.tail is None and self.slot.next is None:
            self.slot.shape.persistence = CLOSE
            connection.reader.phase = ENDED
        return True

    def ends_with_client(self) -> bool:
        if self.slot is None:
            return True
        if self.slot.connection.server.empty is not None:
            return False
        self.endless = True
        if self.slot.connection.half_closed:
            self.slot.connection.transport.close()
        return True

    def reset_if_lost(self, bint on):
        cdef linger option = linger(on, 0)
        if self.slot is not None:
            setsockopt(self.slot.connection.transport.get_extra_info("socket").fileno(),
                       SOL_SOCKET, SO_LINGER, &option, sizeof(option))

    # ------------------------------------------------------------------ from the connection
    cdef int begin(self, object loop) except -1:
        self.task = loop.create_task(self.respond(self))
        return 0

    cdef int go_on(self) except -1:
        """The client takes more."""
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)
        self.waiter = None
        return 0

    cdef int stop(self) except -1:
        """The server stops: an answer that has no end of its own is told to end."""
        if self.endless and not self.stopping:
            self.stopping = True
            self.task.cancel()
        return 0

    cdef int leave(self) except -1:
        """Nobody waits for this answer any more."""
        self.slot = None
        if self.task is not None:
            self.stopping = False
            self.task.cancel()
        return 0


cdef int abandon(Slot slot) except -1:
    """Ends the handler of this slot, which may hold the last reference to its reply."""
    cdef Reply reply = slot.reply
    slot.reply = None
    return reply.leave()


@cython.final
cdef class Connection(Listener):
    """An asyncio protocol; `HttpServer` makes them."""

    def __cinit__(self, HttpServer server not None):
        self.server = server
        self.reader = RequestReader.__new__(RequestReader)
        self.reader.listener = self
        self.reader.limits = &server.limits
        self.reader.arriving = &server.arriving
        self.reader.asker = Asker.__new__(Asker, server.names, server.guard)
        self.reader.find = server.find
        server.look_at_the_clock()
        self.since = self.heard = server.sweeps     # a handshake may come before the connection
        self.reading = True

    # ------------------------------------------------------------------ from the event loop
    def connection_made(self, transport):
        cdef HttpServer server = self.server
        self.transport = transport
        server.open[self] = None
        server.arm()
        self.secure = transport.get_extra_info("sslcontext") is not None
        if unlikely(self.secure and server.guard is not None):
            self.reader.asker.certificate = server.guard.names_of(transport)
        if server.brief and server.over:
            transport.abort()                   # an answer would say that the node is ill
        elif server.brief:
            server.make_room()
            self.reader.open()
        elif server.taken() > server.max_connections + REFUSED:
            transport.abort()
        elif server.over or server.taken() > server.max_connections:
            self.refuse(HAS_STOPPED if server.over else TOO_MANY_CONNECTIONS)
            self.work()
        else:
            self.reader.open()

    def connection_lost(self, error):
        cdef Slot slot = self.first
        while slot is not None:
            slot.connection = None
            if unlikely(slot.head is not None and slot.state != DONE):
                self.ended(slot.head, (200 if slot.reply is not None and slot.reply.begun else 0,
                                       "client_gone"), 0)
            if unlikely(slot.reply is not None):
                abandon(slot)
            if slot.state == QUEUED and slot.command is not None:
                self.reader.arriving[0] -= PyBytes_GET_SIZE(slot.command)
            slot = slot.next
        self.first = self.last = None
        self.transport = self.tail = None
        self.reader.close()
        self.reader.phase = LEAVING
        self.server.forget(self)

    def data_received(self, bytes data not None):
        if unlikely(self.reader.phase >= ENDED):
            self.lingers = True
            return
        if unlikely(self.server.brief):
            self.received += PyBytes_GET_SIZE(data)
            if self.received > self.reader.limits.header_bytes:
                self.refuse(HEADERS_TOO_LARGE)
                self.work()
                return
        if likely(self.first is None or not self.behind):
            self.behind = False
            if likely(self.reader.phase == IDLE):
                self.heard = self.since
        self.tail = data if likely(self.tail is None) else self.tail[self.tail_at:] + data
        self.tail_at = 0
        self.work()

    def eof_received(self):
        """Answers what was asked completely before the end. An answer without an end of its own
        ends here: a client that has gone looks the same."""
        self.half_closed = True
        if (self.reader.phase == LEAVING or self.first is None or self.secure
                or self.first.reply is not None and self.first.reply.endless):
            return False
        self.reader.phase = ENDED
        self.work()
        return True

    def pause_writing(self):
        self.paused = True
        self.unsent = SIZE_MAX
        self.since = self.server.sweeps

    def resume_writing(self):
        self.paused = False
        self.since = self.server.sweeps
        if unlikely(self.first is not None and self.first.reply is not None):
            self.first.reply.go_on()
        self.work()

    # ------------------------------------------------------------------ the one driver
    cdef int work(self) except -1:
        """Parses, begins, writes, until the input ends or this connection must wait."""
        if self.busy or self.transport is None:
            return 0
        self.busy = True
        try:
            self.settle()
            while self.feed_slice():
                self.settle()
            self.steer()
        except Exception:
            if not self.transport.is_closing():     # else it broke under a write
                logger.exception("a fault of dengine's own on an HTTP connection: it is dropped")
            self.server.out.size = 0
            self.reader.phase = LEAVING
            self.transport.abort()
        finally:
            self.busy = False
        return 0

    cdef bint must_wait(self) noexcept:
        return self.paused or self.depth >= self.server.max_pipeline or self.held > HELD

    cdef int feed_slice(self) except -1:
        """Parses the next slice; 0: there is none, or it must wait."""
        cdef object data = self.tail
        cdef size_t n
        cdef uint8_t problem, phase = self.reader.phase
        cdef uint32_t events = self.reader.events
        if data is None or self.reader.phase >= ENDED or self.must_wait():
            return 0
        n = PyBytes_GET_SIZE(<bytes>data) - self.tail_at
        if likely(n <= SLICE and self.tail_at == 0):
            self.tail = None
        elif self.server.spent > TURN:
            self.server.mark(self)          # others are served first
            return 0
        else:
            n = min(n, <size_t>SLICE)
            data = memoryview(data)[self.tail_at:self.tail_at + n]
            self.tail_at += n
            if self.tail_at == <size_t>PyBytes_GET_SIZE(self.tail):
                self.tail = None
        problem = self.reader.take(data, n)
        if unlikely(self.tail is not None):
            self.server.spent += n + <size_t>(self.reader.events - events) * EVENT
        if unlikely(problem):
            if self.reader.phase < ENDED:
                self.refuse(problem)
            else:
                self.lingers = True
        elif self.reader.phase != phase and not (self.reader.phase == BODY and phase == HEAD):
            self.since = self.server.sweeps
        return 1

    cdef int settle(self) except -1:
        while True:
            if self.first is not None:
                self.begin()
            if not self.flush():
                return 0

    cdef int steer(self) except -1:
        """Reads from the socket, or not; ends the connection when all is answered."""
        cdef bint read
        if self.first is None and not self.paused:
            if unlikely(self.reader.phase == ENDED
                        or self.server.over and self.reader.phase == IDLE and self.tail is None):
                return self.leave()
        if self.reader.phase >= ENDED:
            read = True                     # into the void
        elif self.reading:
            read = not self.must_wait() and self.tail is None
        else:
            read = (not self.paused and self.held <= HELD and self.tail is None
                    and self.depth <= self.server.max_pipeline // 2)
        if read != self.reading:
            self.reading = read
            if read:
                self.behind |= self.server.sweeps - self.deaf > 2
                self.since = self.server.sweeps
                self.transport.resume_reading()
            else:
                self.deaf = self.server.sweeps
                self.transport.pause_reading()
        return 0

    cdef int leave(self) except -1:
        """All is written. Lingers where a close with unread input would destroy the answer."""
        self.reader.phase = LEAVING
        self.since = self.server.sweeps
        if self.lingers and not self.secure:    # TLS takes leave in a way of its own
            if not self.reading:
                self.transport.resume_reading()
            self.transport.write_eof()
        else:
            self.transport.close()
        return 0

    # ------------------------------------------------------------------ requests
    cdef int asked(self) except -1:
        cdef Request *r = &self.reader.request
        cdef bytes command
        cdef Slot slot
        self.since = self.server.sweeps
        if likely(r.kind == GET_KEY and not r.problem):
            return self.read(self.reader.key)
        if unlikely(r.handled and not r.problem):
            return self.hand_over()
        command = self.reader.command()
        if command is None:
            return self.give_problem(r.problem)
        slot = self.add(QUEUED)
        slot.op = PyBytes_AS_STRING(command)[0] & ~KEYED
        slot.command = command
        slot.fenced = r.fenced
        if unlikely(self.server.guard is not None):
            slot.key = self.reader.key
        self.held += PyBytes_GET_SIZE(command)
        self.reader.arriving[0] += PyBytes_GET_SIZE(command)
        return 0

    cdef int proceed(self) except -1:
        return self.give(b"HTTP/1.1 100 Continue\r\n\r\n")

    cdef int read(self, bytes key) except -1:
        cdef Request *r = &self.reader.request
        cdef Slot slot
        cdef tuple conditions = None
        if unlikely(self.reader.match is not None or self.reader.none_match is not None):
            conditions = self.reader.match, self.reader.none_match
        if (likely(self.first is None and not self.paused and self.server.out.size <= HELD)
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
        """Puts the answer to `out` if this policy needs no waiting, also after the copy."""
        cdef HttpServer server = self.server
        cdef Out *out = &server.out
        cdef size_t before = out.size
        cdef const Item *item
        cdef int problem = NONE
        if not server.core.may_read(policy):
            return False
        item = server.core.kv.get(PyBytes_AS_STRING(key), <uint32_t>PyBytes_GET_SIZE(key))
        if unlikely(item != NULL and item.value_size > LARGE):
            return False                    # in its turn: see `finish`
        if unlikely(conditions is not None) and item != NULL:
            problem = put_unmet(out, shape, conditions, server.core.kv.revision, item)
        if likely(problem == NONE):
            problem = put_outcome(out, shape, GET, MISSING if item == NULL else OK,
                                  server.core.kv.revision, item)
        if not server.core.may_read(policy):
            out.size = before
            return False
        server.counts[<int>GET_KEY][problem] += 1
        count_at_once(&server.core.results.reads)
        if unlikely(head is not None):
            self.ended(head, title(problem), 0)
        return True

    cdef int hand_over(self) except -1:
        """A handler answers the request being read, in its turn."""
        cdef HttpServer server = self.server
        cdef Reply reply = Reply.__new__(Reply)
        cdef Slot slot
        reply.old = self.reader.parser.get_http_version() == "1.0"
        if reply.old:
            self.reader.request.shape.persistence = CLOSE
            self.reader.phase = ENDED
        reply.respond = self.reader.respond
        reply.asker = self.reader.asker
        reply.holder = EVERYBODY if server.guard is None else reply.asker.who()
        reply.authorization = reply.asker.authorization
        reply.records = reply.asker.records
        reply.body = b"" if self.reader.body is None else bytes(self.reader.body)
        slot = reply.slot = self.add(QUEUED)
        slot.reply = reply
        slot.op = HANDLED
        slot.command = reply.body
        self.held += PyBytes_GET_SIZE(slot.command)
        self.reader.arriving[0] += PyBytes_GET_SIZE(slot.command)
        return 0

    cdef int give_problem(self, int problem) except -1:
        """Answers the request being read with a problem."""
        cdef HttpServer server = self.server
        cdef size_t before = server.out.size
        server.put_refusal(self.reader.request.shape, problem, self.reader.detail)
        server.counts[self.reader.request.kind][problem] += 1
        if unlikely(self.reader.head is not None):
            self.ended(self.reader.head, title(problem), 0)
        if self.first is not None:
            self.give(cut(&server.out, before))
        return 0

    cdef int refuse(self, int problem) except -1:
        """The last answer: what follows is not parsed."""
        self.reader.end(problem)
        self.lingers = True
        self.tail = None
        return self.give_problem(problem)

    # ------------------------------------------------------------------ the queue
    cdef Slot add(self, uint8_t state):
        cdef Slot slot = Slot.__new__(Slot)
        slot.connection = self
        slot.kind = self.reader.request.kind
        slot.shape = self.reader.request.shape
        slot.state = state
        if unlikely(self.server.guard is not None):
            slot.authorization = self.reader.asker.authorization
            slot.records = self.reader.asker.records
        if unlikely(self.reader.head is not None and state == QUEUED):
            slot.head = self.reader.head
            self.look_at_origin()
        if self.last is None:
            self.first = slot
        else:
            self.last.next = slot
        self.last = slot
        self.depth += 1
        return slot

    cdef int give(self, bytes answer) except -1:
        """An answer that is known already, after those before it."""
        if self.first is None:
            return put(&self.server.out, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
        self.add(DONE).answer = answer
        self.held += PyBytes_GET_SIZE(answer)
        return 0

    cdef int begin(self) except -1:
        """Begins what may begin: the first, and the reads behind it."""
        cdef Slot slot = self.first
        while slot is not None and not self.paused:
            if slot.state == QUEUED:
                if slot is not self.first and (slot.op != GET or self.held > HELD):
                    return 0
                if likely(self.server.guard is None) or self.admits(slot):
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
            slot.answer = cut(&server.out, before)
            slot.state = DONE
            self.held += PyBytes_GET_SIZE(slot.answer)
            return 0
        cdef uint64_t now = now_us()
        slot.begun_us = now
        slot.deadline_us = now + server.request_timeout_us
        slot.state = RUNNING
        if slot.op != GET:
            self.reader.arriving[0] -= PyBytes_GET_SIZE(slot.command)
            if unlikely(slot.op == HANDLED):
                return slot.reply.begin(server.loop)
            if PyBytes_AS_STRING(slot.command)[0] & KEYED:
                slot.deadline_us = self.deadline(slot)
                if unlikely(slot.deadline_us <= now):
                    return self.finish(slot, NOT_PROPOSED, 0)
        try:
            server.driver.submit(slot)
        except Exception as error:
            logger.error("a request was not taken: %s", error)
            self.finish(slot, STOPPED, 0)
        return 0

    cdef bint admits(self, Slot slot) except -1:
        cdef int problem
        if slot.op == HANDLED:                  # http/admission decides
            return True
        if slot.op != GET and not self.server.guard.sure:
            self.server.make_sure(self)
            return False
        problem = self.fault_of(slot)
        if problem:
            if slot.op != GET:
                self.reader.arriving[0] -= PyBytes_GET_SIZE(slot.command)
            self.deny(slot, problem)
        return problem == NONE

    cdef int fault_of(self, Slot slot) except -1:
        """The tokens may have changed since the head of the request came."""
        cdef Guard guard = self.server.guard
        cdef Holder holder
        if slot.records is guard.driver.core.machine.tokens.records:
            return NONE
        slot.records = guard.driver.core.machine.tokens.records
        holder = guard.ask(slot.authorization, self.reader.asker.certificate)
        if not holder.name:
            return NO_TOKEN
        return NONE if holder.may(READ if slot.op == GET else WRITE, slot.key) else FORBIDDEN

    cdef int deny(self, Slot slot, int problem) except -1:
        cdef Out *out = &self.server.out
        cdef size_t before = out.size
        cdef Holder holder
        if problem == FORBIDDEN:
            holder = self.server.guard.ask(slot.authorization, self.reader.asker.certificate)
            put_detailed(out, slot.shape, problem,
                         holder.denial(READ if slot.op == GET else WRITE, slot.key, None, None))
        else:
            put_problem(out, slot.shape, problem, 0)
        return self.conclude(slot, problem, before)

    cdef uint64_t deadline(self, Slot slot) noexcept:
        """Of a write under an Idempotency-Key. It may be a copy that was given up long ago: it must
        be proposed before the result of another one is forgotten (dengine/_server/http/idempotency.py)."""
        cdef HttpServer server = self.server
        return min(slot.deadline_us,
                   server.began_us + self.heard * server.sweep_us + server.late_us)

    cdef int wind_down(self) except -1:
        """The node stops: the last answer says so, and a client with nothing under way has some
        time for one more request."""
        if self.reader.phase == BODY:
            self.reader.request.shape.persistence = CLOSE
        elif (self.reader.phase == IDLE and self.tail is None and self.last is not None
                and (self.last.state != DONE or self.last.large is not None
                     and not self.last.large.begun)):
            self.last.shape.persistence = CLOSE
            self.reader.phase = ENDED
        if self.first is not None and self.first.reply is not None:
            self.first.reply.stop()
        self.give_up()
        return self.work()

    cdef int give_up(self) except -1:
        """Writes that were not begun never will be."""
        cdef Slot slot = self.first
        while slot is not None:
            if slot.state == QUEUED and slot.op != GET:
                self.reader.arriving[0] -= PyBytes_GET_SIZE(slot.command)
                if slot.reply is not None:
                    abandon(slot)
                self.finish(slot, STOPPED, 0)
            slot = slot.next
        return 0

    cdef int answered(self, Slot slot, bytes last) except -1:
        """A handler has done, but for these last bytes of its answer."""
        slot.reply.slot = None
        slot.reply = None
        self.held += PyBytes_GET_SIZE(last) - PyBytes_GET_SIZE(slot.command)
        slot.command = None
        slot.answer = last
        slot.state = DONE
        return self.server.mark(self)

    cdef int finish(self, Slot slot, int status, uint64_t revision) except -1:
        """Builds the answer; or reads again later what would not be kept within HELD."""
        cdef HttpServer server = self.server
        cdef Out *out = &server.out
        cdef size_t before = out.size
        cdef const Item *item = NULL
        cdef int problem = NONE
        cdef str what
        if slot.op == GET and slot is not self.first and self.held > HELD:
            slot.state = QUEUED
            return 0
        if unlikely(server.guard is not None) and slot.op == GET and status == OK:
            problem = self.fault_of(slot)
            if problem:
                return self.deny(slot, problem)
        if slot.op == GET and status == OK:     # it may read now
            item = server.core.kv.get(PyBytes_AS_STRING(slot.key),
                                      <uint32_t>PyBytes_GET_SIZE(slot.key))
            status = MISSING if item == NULL else OK
            revision = server.core.kv.revision
        if unlikely(slot.conditions is not None) and item != NULL:
            problem = put_unmet(out, slot.shape, slot.conditions, revision, item)
        if unlikely(problem):
            pass
        elif unlikely(item != NULL and item.value_size > LARGE and not slot.shape.bare):
            slot.large = large(item, revision)
            self.held += item.value_size
        elif unlikely(status == NOT_UPGRADED) and (what := server.core.error_detail(status)):
            problem = put_told(out, slot.shape, status, what)
        else:
            problem = put_outcome(out, slot.shape, slot.op, status, revision, item)
        return self.conclude(slot, problem, before)

    cdef int conclude(self, Slot slot, int problem, size_t before) except -1:
        self.server.counts[slot.kind][problem] += 1
        if unlikely(slot.head is not None):
            self.ended(slot.head, title(problem),
                       now_us() - slot.begun_us if slot.op != GET and slot.begun_us else 0)
        if slot.command is not None:
            self.held -= PyBytes_GET_SIZE(slot.command)
            slot.command = None
        slot.answer = cut(&self.server.out, before)
        slot.state = DONE
        self.held += PyBytes_GET_SIZE(slot.answer)
        return 0

    cdef int flush(self) except -1:
        """Writes the answers that are next, in one piece of about HELD; 0: there was none."""
        cdef Out *out = &self.server.out
        cdef bytes answer = None            # alone: not copied
        cdef Slot slot
        while not self.paused and self.first is not None and self.first.state == DONE:
            if answer is not None:
                put(out, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
                answer = None
            if out.size > HELD:
                break
            if unlikely(self.first.large is not None):
                if self.pour(self.first):
                    break
                continue
            slot = self.drop_first()
            answer = slot.answer
            self.held -= PyBytes_GET_SIZE(answer)
        if out.size:
            if answer is not None:
                put(out, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
            answer = cut(out, 0)
        if answer is None:
            return 0
        self.since = self.server.sweeps
        self.transport.write(answer)
        return 1

    cdef Slot drop_first(self):
        cdef Slot slot = self.first
        slot.connection = None
        self.depth -= 1
        self.first = slot.next
        if self.first is None:
            self.last = None
        return slot

    cdef int pour(self, Slot slot) except -1:
        """Puts the next piece of a large value to `out`; 1: there is more, now or later."""
        cdef HttpServer server = self.server
        cdef size_t before = server.out.size
        cdef bint more
        if server.spent > TURN:
            server.mark(self)               # others are served first
            return 1
        if not slot.large.begun:
            server.spent += slot.large.item.value_size // 4         # read once for its length
        more = slot.large.put_next(&server.out, slot.shape)
        server.spent += server.out.size - before
        if not more:
            self.held -= slot.large.item.value_size
            self.drop_first()
        return more

    # ------------------------------------------------------------------ traces
    cdef int look_at_origin(self) except -1:
        """While there is a client: later nobody knows."""
        if self.origin is None:
            self.origin = (self.transport.get_extra_info("peername"),
                           self.transport.get_extra_info("ssl_object") is not None)
        return 0

    cdef int ended(self, tuple head, tuple what, uint64_t waited_us) except -1:
        """A request came to this (status, code). Whoever traces requests is told of it soon, when
        the answer was sent."""
        cdef HttpServer server = self.server
        self.look_at_origin()
        if not server.traces:
            server.loop.call_soon(server.tell_traces)
        server.traces.append((*head, time_ns(), *what, waited_us, *self.origin))
        return 0

    # ------------------------------------------------------------------ time
    cdef size_t lacking(self) except? 0:
        """Bytes written that the peer's kernel has not confirmed."""
        cdef int queued = 0
        ioctl(self.transport.get_extra_info("socket").fileno(), SIOCOUTQ, &queued)
        return <size_t>self.transport.get_write_buffer_size() + queued

    cdef int sweep(self) except -1:
        """Acts on what took too long. Nothing does while an answer is owed by the node."""
        cdef HttpServer server = self.server
        cdef uint64_t waited = server.sweeps - self.since
        cdef bint soon = not self.paused and self.reader.phase in (HEAD, BODY, LEAVING)
        if unlikely(server.guard is not None and self.transport is not None
                    and self.first is not None and self.first.reply is not None):
            self.first.reply.look_at_rights()
        if self.transport is None or self.reader.phase == ENDED and not self.paused:
            return 0
        if server.brief and self.reader.phase < ENDED:
            if server.sweeps - self.heard > server.idle_sweeps:
                self.transport.abort()
            return 0
        if waited <= (server.header_sweeps if soon else server.stalled_sweeps if self.paused
                      else server.idle_sweeps):
            return 0
        if self.paused and self.lacking() < self.unsent:
            self.unsent = self.lacking()
            self.since = server.sweeps      # slow, but it reads
        elif self.paused or self.reader.phase == LEAVING:
            self.transport.abort()
        elif self.first is not None:
            return 0
        elif self.reader.phase == IDLE:
            self.leave()
        else:
            self.refuse(TIMED_OUT)
            self.work()
        return 0


cdef int put_unmet(Out *out, Shape shape, tuple conditions, uint64_t revision,
                   const Item *item) except -1:
    """The answer to a read whose conditions say that its key's value is not sent; returns the
    Problem, NONE where it is sent."""
    cdef int problem = weigh(conditions[0], conditions[1], item.mod_revision, shape.raw)
    if problem == NOT_CHANGED:
        put_not_changed(out, shape, item, revision)
    elif problem == CONFLICTED:
        put_problem(out, shape, problem, item.mod_revision)
    return problem


# ---------------------------------------------------------------------------------- the server
@cython.final
cdef class HttpServer:
    def __init__(
            self, Driver driver, *, object find=None, bint brief=False, int default_policy=0,
            uint64_t request_timeout_us=5000000, uint64_t idle_timeout_ms=60000,
            uint64_t header_timeout_ms=10000, uint64_t stalled_timeout_ms=0,
            uint32_t max_connections=1024, uint32_t max_pipeline=64, uint32_t max_headers=64,
            uint32_t max_line_bytes=16384, uint32_t max_header_bytes=32768,
            size_t max_body_bytes=1572864, size_t max_key_bytes=4096,
            size_t max_value_bytes=1 << 20, size_t waiting_bytes=1 << 26,
            uint64_t late_ms=18000, uint32_t grace_ms=1000, object names=frozenset(),
            Guard guard=None, object trace=None):
        cdef uint64_t sweep_ms = max(
            <uint64_t>10, min(<uint64_t>1000, header_timeout_ms // 8, idle_timeout_ms // 8))
        if guard is not None:                   # a token that is revoked ends its watches soon
            sweep_ms = min(sweep_ms, <uint64_t>250)
        self.driver = driver
        self.core = None if driver is None else driver.core
        self.find = find
        self.brief = brief
        self.handled = Counter()
        self.loop = asyncio.get_running_loop()
        self.open = {}
        self.dirty = []
        self.doubtful = []
        self.limits = Limits(
            max_line_bytes, max_header_bytes, max_headers, max_body_bytes,
            max(waiting_bytes, max_body_bytes),
            min(max_key_bytes, <size_t>MAX_KEY), min(max_value_bytes, <size_t>MAX_VALUE),
            default_policy, brief, driver is not None, trace is not None)
        self.trace = trace
        self.traces = []
        self.request_timeout_us = request_timeout_us
        self.late_us = late_ms * 1000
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
        return [connection.transport.get_extra_info("socket") for connection in self.open
                if not connection.transport.is_closing()]      # else its number may be another's

    def requests(self) -> dict:
        found = Counter({("other", *what): count for what, count in self.handled.items()})
        for kind, name in enumerate(KIND_NAMES):
            for problem in range(PROBLEMS):
                if count := self.counts[<int>kind][<int>problem]:
                    found[(name, *title(problem))] += count
        return dict(found)

    def tell_traces(self):
        """To whoever traces requests."""
        traces, self.traces = self.traces, []
        self.trace(traces)

    def drain(self):
        cdef Connection connection
        if self.empty is None:
            self.limits.last = True
            self.empty = self.loop.create_future()
            self.grace = self.loop.call_later(self.grace_s, self.end_grace)
            for connection in list(self.open):
                connection.wind_down()
            if not self.open:
                self.empty.set_result(None)
        return self.empty

    def end_grace(self):
        cdef Connection connection
        self.over = True
        for connection in list(self.open):
            connection.work()

    def close(self):
        cdef Connection connection
        self.drain()
        self.grace.cancel()
        self.over = True
        for connection in list(self.open):
            connection.transport.abort()

    cdef int put_refusal(self, Shape shape, int problem, str detail) except -1:
        """`detail`: None is that of the table of outcomes."""
        if self.reword is not None:
            return put_reworded(&self.out, shape, problem, detail, self.reword)
        if detail is not None:
            return put_detailed(&self.out, shape, problem, detail)
        return put_problem(&self.out, shape, problem, 0)

    cdef int make_room(self) except -1:
        """For a new connection, by dropping the oldest one that has asked nothing yet."""
        cdef Connection connection
        if len(self.open) > self.max_connections:
            for connection in self.open:
                if connection.reader.phase < ENDED and not connection.transport.is_closing():
                    connection.transport.abort()
                    break
        return 0

    cdef int make_sure(self, Connection connection) except -1:
        """By a linearizable read, for all who wait."""
        cdef Probe probe
        if not connection.waits_for_probe:
            connection.waits_for_probe = True
            self.doubtful.append(connection)
        if self.probe is None:
            probe = self.probe = Probe.__new__(Probe)
            probe.server = self
            probe.doubts = self.guard.doubts
            probe.op = GET
            probe.policy = LINEARIZABLE
            probe.key = b"\0"
            probe.deadline_us = now_us() + self.request_timeout_us
            self.driver.submit(probe)
        return 0

    cdef int proved(self, Probe probe, bint good) except -1:
        cdef Connection connection
        cdef Slot slot
        cdef list waiting = self.doubtful
        self.doubtful = []
        self.probe = None
        if good:
            self.guard.confirm(probe.doubts)
        for connection in waiting:
            connection.waits_for_probe = False
            slot = connection.first
            if not good and slot is not None and slot.state == QUEUED and slot.reply is None:
                connection.reader.arriving[0] -= PyBytes_GET_SIZE(slot.command)
                connection.finish(slot, NOT_PROPOSED, 0)
            self.mark(connection)
        return 0

    cdef int mark(self, Connection connection) except -1:
        """The connection has a new answer: all that have are worked on at once, soon."""
        if not connection.dirty:
            connection.dirty = True
            if not self.dirty:
                self.loop.call_soon(self.flush)
            self.dirty.append(connection)
        return 0

    def flush(self):
        cdef Connection connection
        cdef list dirty = self.dirty
        cdef Py_ssize_t i
        self.dirty = []
        self.spent = 0
        for i in range(len(dirty)):
            if unlikely(self.spent > TURN):
                if not self.dirty:
                    self.loop.call_soon(self.flush)
                self.dirty = dirty[i:] + self.dirty         # those who had a piece come last
                return
            connection = dirty[i]
            connection.dirty = False
            connection.work()

    cdef int forget(self, Connection connection) except -1:
        self.open.pop(connection, None)
        if connection.lasts:
            connection.lasts = False
            self.lasting -= 1
        if not self.open and self.empty is not None and not self.empty.done():
            self.empty.set_result(None)
        return 0

    cdef int arm(self) except -1:
        if self.timer is None:
            refresh_date()
            self.look_at_the_clock()
            self.timer = self.loop.call_later(self.sweep_us / 1e6, self.sweep)
        return 0

    cdef size_t taken(self) except? 0:
        return <size_t>len(self.open) - self.lasting

    cdef int look_at_the_clock(self) noexcept:
        """It may have stood still for longer than a sweep."""
        self.sweeps = (now_us() - self.began_us) // self.sweep_us
        return 0

    def sweep(self):
        cdef Connection connection
        self.timer = None
        self.look_at_the_clock()
        for connection in list(self.open):
            try:
                connection.sweep()
            except Exception:                   # the others are looked at all the same
                logger.exception("a fault of dengine's own on an HTTP connection: it is dropped")
                connection.transport.abort()
        if self.open:
            self.arm()
