"""Tracks this process's writes in flight: their waiters, resends and deadlines. See writes.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF

from dengine._core.base.interfaces cimport NOT_PROPOSED, Outcome, unlikely
from dengine._core.store.command cimport stamp
from dengine._core.store.sessions cimport WriteResult

from dengine.errors import InvariantError

cdef enum:
    IN_FLIGHT_BYTES = 32 << 20  # per node; bounds the unacknowledged tail of the logs

cdef uint64_t NO_SESSION = 0xFFFFFFFFFFFFFFFF       # matches no entry


@cython.final
cdef class Writes:
    def __cinit__(self, uint64_t node, uint64_t incarnation, uint64_t nonce, uint64_t after,
                  bint single_node):
        self.node = node
        self.incarnation = incarnation
        self.nonce = nonce
        self.after = after
        self.ready = single_node
        self.next = 1
        self.floor = 1
        self.unsent = 1

    def __dealloc__(self):
        cdef uint64_t i
        for i in range(<uint64_t>PENDING):
            if self.pending[i] != NULL:
                Py_DECREF(<object>self.pending[i])

    cdef bint has_room(self) noexcept:
        return self.next - self.floor < PENDING and self.bytes < IN_FLIGHT_BYTES

    cdef int assign(self, Waiter waiter) except -1:
        if unlikely(not self.has_room() or waiter.command is None):
            raise InvariantError("too many writes in flight, or a waiter has no command")
        waiter.sequence = self.next
        stamp(PyBytes_AS_STRING(waiter.command), self.id, waiter.sequence, self.floor)
        Py_INCREF(waiter)
        self.pending[self.next % PENDING] = <PyObject *>waiter
        self.bytes += PyBytes_GET_SIZE(waiter.command)
        self.next += 1
        self.unsent = self.next
        waiter.sent = True
        return 0

    cdef PyObject *waiting(self, uint64_t sequence) noexcept:
        if sequence < self.floor or sequence >= self.next:
            return NULL
        return self.pending[sequence % PENDING]

    cdef bint is_awaited(self, uint64_t session, uint64_t sequence) noexcept:
        return session == self.id and self.waiting(sequence) != NULL

    cdef PyObject *withdraw(self, uint64_t sequence) noexcept:
        cdef PyObject *waiter = self.waiting(sequence)
        if waiter == NULL:
            return NULL
        self.pending[sequence % PENDING] = NULL
        self.bytes -= PyBytes_GET_SIZE((<Waiter>waiter).command)
        while self.floor < self.next and self.pending[self.floor % PENDING] == NULL:
            self.floor += 1
        return waiter

    cdef bint has_unsent(self) noexcept:
        if self.unsent < self.floor:
            self.unsent = self.floor
        while self.unsent < self.next and (
                self.pending[self.unsent % PENDING] == NULL
                or (<Waiter>self.pending[self.unsent % PENDING]).sent):
            self.unsent += 1
        return self.unsent < self.next

    cdef Waiter next_unsent(self):
        cdef Waiter waiter = <Waiter>self.pending[self.unsent % PENDING]
        self.unsent += 1
        waiter.sent = True
        return waiter

    cdef int mark_unsent(self) noexcept:
        cdef uint64_t i
        cdef PyObject *waiter
        for i in range(self.floor, self.next):
            waiter = self.pending[i % PENDING]
            if waiter != NULL:
                (<Waiter>waiter).sent_earlier |= (<Waiter>waiter).sent
                (<Waiter>waiter).sent = False
        self.unsent = self.floor
        return 0

    cdef PyObject *refused(self, uint64_t sequence, bint no_space) noexcept:
        cdef PyObject *waiter = self.waiting(sequence)
        if waiter == NULL:
            return NULL
        (<Waiter>waiter).sent = False
        if no_space and not (<Waiter>waiter).sent_earlier:
            return self.withdraw(sequence)
        if sequence < self.unsent:
            self.unsent = sequence
        return NULL

    cdef PyObject *resolve(self, uint64_t session, uint64_t sequence, uint64_t index) noexcept:
        if session != self.id or index <= self.after:
            return NULL
        return self.withdraw(sequence)

    cdef bint is_own(self, const Session *r) noexcept:
        return (r.node == self.node and r.incarnation == self.incarnation
                and r.nonce == self.nonce)

    cdef int begin(self, uint64_t id) noexcept:
        self.id = id
        self.ready = True
        return 0

    cdef int end(self) noexcept:
        """End the session. Writes in flight stay unresolved, and new ones need a new session."""
        self.ready = False
        self.id = NO_SESSION                        # not 0, which a single-node cluster uses
        return 0

    cdef int restore_session(self, Sessions sessions, Results to) except -1:
        cdef const Session *r
        cdef const WriteResult *a
        cdef PyObject *waiter
        cdef Outcome outcome
        cdef uint64_t sequence
        cdef int i
        self.end()
        for i in range(sessions.count):
            r = &sessions.table[i]
            if not self.is_own(r):
                continue
            self.begin(r.id)
            for sequence in range(self.floor, self.next):
                a = &r.results[sequence % PENDING]
                if a.sequence == sequence:
                    waiter = self.withdraw(sequence)
                    if waiter != NULL:
                        outcome.status = a.status
                        outcome.revision = a.revision
                        outcome.number = a.number
                        to.add_outcome(waiter, &outcome)
        return 0

    cdef int expire(self, uint64_t now_us, int status, Results to) except -1:
        """Fail the waiters whose deadline has passed; all of them if `now_us` is UINT64_MAX."""
        cdef uint64_t sequence = self.floor, end = self.next
        cdef PyObject *waiter
        cdef bint never_sent
        while sequence < end:
            waiter = self.pending[sequence % PENDING]
            if waiter != NULL and (<Waiter>waiter).deadline_us <= now_us:
                never_sent = not (<Waiter>waiter).sent and not (<Waiter>waiter).sent_earlier
                to.add(waiter, NOT_PROPOSED if never_sent else status, 0)
                self.withdraw(sequence)
            sequence += 1
        return 0
