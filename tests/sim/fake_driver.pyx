"""A Driver without Raft or a log. It applies requests to a real KV, when the test chooses.

With `hold` set, requests wait for `release` or `fail`. Otherwise all requests submitted in one
iteration of the event loop are completed together in the next.
"""
import asyncio

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport CONFLICT, EVENTUAL, MISSING, OK, Item, Outcome, Waiter
from dengine._core.base.kernel cimport kernel
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport (DELETE, DELETE_IF, EXISTS, GET, PUT_IF, TXN, Command,
                                          command_decode)
from dengine._core.store.kv cimport KV
from dengine._core.store.state cimport ReplicatedState, change_one
from dengine._core.store.txn cimport Txn
from dengine._core.store.writes cimport Writes


cdef class FakeCore(Core):
    cdef bint lease
    cdef int refuse_after

    cdef bint may_read(self, uint8_t policy) noexcept:
        if self.refuse_after == 0:
            return False
        if self.refuse_after > 0:
            self.refuse_after -= 1
        return policy == EVENTUAL or policy != 0 and self.lease


cdef class FakeDriver(Driver):
    cdef public bint hold
    cdef public object error        # raised by submit
    cdef FakeCore fake
    cdef KV kv
    cdef ReplicatedState state      # applies the changes of transactions
    cdef list waiting

    def __init__(self):
        self.core = self.fake = FakeCore()
        self.kv = self.core.kv = KV()
        self.requests.deadlines.core = self.core
        self.state = self.core.state = ReplicatedState(self.kv, Writes(1, 1, 1, 0, True))
        self.core.io = kernel()
        self.loop = asyncio.get_running_loop()
        self.waiting = []
        self.refuse_after = -1

    @property
    def lease(self) -> bool:
        """Whether a lease read may be served immediately."""
        return self.fake.lease

    @lease.setter
    def lease(self, bint value):
        self.fake.lease = value

    @property
    def refuse_after(self) -> int:
        """The number of calls of may_read before it returns False; -1: never."""
        return self.fake.refuse_after

    @refuse_after.setter
    def refuse_after(self, int value):
        self.fake.refuse_after = value

    cdef int submit(self, Waiter waiter) except -1:
        if self.error is not None:
            raise self.error
        self.waiting.append(waiter)
        if not self.hold and not self.scheduled:
            self.scheduled = True
            self.loop.call_soon(self.release)
        return 0

    @property
    def submitted(self) -> int:
        return len(self.waiting)

    @property
    def timeouts_ms(self) -> list:
        """How long each pending request may wait."""
        cdef Waiter waiter
        return [(waiter.deadline_us - waiter.begun_us) // 1000 for waiter in self.waiting]

    @property
    def revision(self) -> int:
        return self.kv.revision

    def put(self, bytes key not None, bytes value not None):
        self.kv.put(key, <unsigned>len(key), value, <unsigned>len(value), 0)

    def release(self, object which=None):
        """Complete all pending requests, or those at the given positions in the given order."""
        cdef Waiter waiter
        cdef list waiters = self.waiting
        self.scheduled = False
        self.waiting = []
        if which is not None:
            self.waiting = [w for i, w in enumerate(waiters) if i not in which]
            waiters = [waiters[i] for i in which]
        for waiter in waiters:
            self.complete(waiter)
        self.notify()

    def fail(self, int status, uint64_t revision=0):
        """Complete all pending requests with this Status, without applying them."""
        cdef Waiter waiter
        cdef list waiters = self.waiting
        self.waiting = []
        for waiter in waiters:
            finish(waiter, status, revision)
        self.notify()

    cdef int notify(self) except -1:
        if self.on_results is not None:
            self.on_results()
        return 0

    cdef int complete(self, Waiter waiter) except -1:
        cdef Command c
        cdef const Item *item
        if waiter.op == GET:
            return finish(waiter, OK, 0)
        memset(&c, 0, sizeof(c))
        if command_decode(waiter.command, len(waiter.command), &c):
            raise ValueError("not a command")
        if c.op == TXN:
            return self.transact(waiter, &c)
        item = self.kv.get(c.key, c.key_size)
        if c.op == PUT_IF or c.op == DELETE_IF:
            if (item == NULL if c.compare == EXISTS
                    else c.revision != (0 if item == NULL else item.mod_revision)):
                return finish(waiter, CONFLICT, 0 if item == NULL else item.mod_revision)
        if c.op == DELETE or c.op == DELETE_IF:
            deleted = self.kv.delete(c.key, c.key_size)
            return finish(waiter, OK if deleted else MISSING, self.kv.revision)
        self.kv.put(c.key, c.key_size, c.value, c.value_size, 0)
        return finish(waiter, OK, self.kv.revision)

    cdef int transact(self, Waiter waiter, const Command *c) except -1:
        cdef Txn txn = Txn()
        cdef Outcome outcome
        txn.max_result_bytes = 16 << 20
        txn.run(self.state, change_one, no_lease, self.kv, c, True, &outcome)
        waiter.results = txn.results
        return waiter.done(&outcome)


cdef bint no_lease(object state, uint64_t id, uint64_t keys) noexcept:
    return False


cdef int finish(Waiter waiter, int status, uint64_t revision) except -1:
    cdef Outcome outcome
    outcome.status = status
    outcome.revision = revision
    outcome.number = 0
    return waiter.done(&outcome)
