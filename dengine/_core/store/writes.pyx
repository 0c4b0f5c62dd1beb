"""The writes of this process under way. See writes.pxd.

It decides who is told, and what is sent again. It knows no log and no roles.
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.string cimport memset

from dengine._core.base.interfaces cimport NOT_PROPOSED, Outcome, unlikely
from dengine._core.store.command cimport stamp
from dengine._core.store.sessions cimport Applied

from dengine.errors import InvariantError

cdef enum:
    IN_FLIGHT_BYTES = 32 << 20  # of commands of one node: bounds the logs' unacknowledged tail

cdef uint64_t NOBODYS = 0xFFFFFFFFFFFFFFFF      # a session that no entry has


@cython.final
cdef class Writes:
    def __cinit__(self, uint64_t node, uint64_t incarnation, uint64_t nonce, uint64_t after,
                  bint alone):
        self.node = node
        self.incarnation = incarnation
        self.nonce = nonce
        self.after = after
        self.ready = alone
        self.next = 1
        self.floor = 1
        self.unsent = 1
        memset(self.pending, 0, sizeof(self.pending))

    def __dealloc__(self):
        cdef uint64_t i
        for i in range(<uint64_t>PENDING):
            if self.pending[i] != NULL:
                Py_DECREF(<object>self.pending[i])

    cdef bint has_room(self) noexcept:
        return self.next - self.floor < PENDING and self.bytes < IN_FLIGHT_BYTES

    cdef int assign(self, Waiter waiter) except -1:
        if unlikely(not self.has_room() or waiter.command is None):
            raise InvariantError("a write without room, or a waiter without a command")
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

    cdef bint awaits(self, uint64_t session, uint64_t sequence) noexcept:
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

    cdef int send_again(self) noexcept:
        cdef uint64_t i
        cdef PyObject *waiter
        for i in range(self.floor, self.next):
            waiter = self.pending[i % PENDING]
            if waiter != NULL:
                (<Waiter>waiter).sent_earlier |= (<Waiter>waiter).sent
                (<Waiter>waiter).sent = False
        self.unsent = self.floor
        return 0

    cdef PyObject *refused(self, uint64_t sequence, bint no_room) noexcept:
        cdef PyObject *waiter = self.waiting(sequence)
        if waiter == NULL:
            return NULL
        (<Waiter>waiter).sent = False
        if no_room and not (<Waiter>waiter).sent_earlier:
            return self.withdraw(sequence)
        if sequence < self.unsent:
            self.unsent = sequence
        return NULL

    cdef PyObject *resolve(self, uint64_t session, uint64_t sequence, uint64_t index) noexcept:
        if session != self.id or index <= self.after:
            return NULL
        return self.withdraw(sequence)

    cdef bint is_own(self, const Registered *r) noexcept:
        return (r.node == self.node and r.incarnation == self.incarnation
                and r.nonce == self.nonce)

    cdef int begin(self, uint64_t id) noexcept:
        self.id = id
        self.ready = True
        return 0

    cdef int end(self) noexcept:
        """What is under way stays unknown; the next write needs another session."""
        self.ready = False
        self.id = NOBODYS                       # 0 is that of a node alone
        return 0

    cdef int recognise(self, Sessions sessions, Results to) except -1:
        cdef const Registered *r
        cdef const Applied *a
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
        """Waiters past their deadline are told; now_us = UINT64_MAX tells all."""
        cdef uint64_t sequence = self.floor, end = self.next
        cdef PyObject *waiter
        cdef bint sure
        while sequence < end:
            waiter = self.pending[sequence % PENDING]
            if waiter != NULL and (<Waiter>waiter).deadline_us <= now_us:
                sure = not (<Waiter>waiter).sent and not (<Waiter>waiter).sent_earlier
                to.add(waiter, NOT_PROPOSED if sure else status, 0)
                self.withdraw(sequence)
            sequence += 1
        return 0
