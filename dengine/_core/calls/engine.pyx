"""Futures for asyncio tasks. It decides which loop is told what; the core decides what is true.

What a status means to a task stands in the table of dengine/_model/outcomes.py.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.list cimport PyList_GetSlice
from cpython.object cimport PyObject
from libc.stdint cimport uint8_t, uint32_t

from dengine._core.base.interfaces cimport (CONFLICT, EVENTUAL, LEASE, LINEARIZABLE, MISSING, OK,
                                         STOPPED, Item, Outcome, unlikely)
from dengine._core.base.histogram cimport count_at_once
from dengine._core.base.stopwatch cimport coarse_us
from dengine._core.calls.future cimport answered, expected
from dengine._core.node.queue cimport Queue, newest
from dengine._core.store.batch cimport MADE
from dengine._core.store.command cimport (BATCH, DELETE, DELETE_IF, GET, IS_REVISION, PUT, PUT_IF,
                                          RISE, TXN, encode_delete, encode_delete_if, encode_put,
                                          encode_put_if, encode_rise, revision_of, text)
from dengine._core.store.kv cimport KV, Pin, Place, value_of

from dengine._core.base.interfaces import Entry, Status
from dengine._core.calls import writes
from dengine._core.calls.future import call_back
from dengine._core.calls.writes import told_of
from dengine.errors import ArgumentError, ClosedError, Error
from dengine._model.outcomes import conflict, failure, told_by

from asyncio import get_running_loop
from sys import intern
from threading import Lock


cdef extern from "Python.h":
    PyObject *PyThreadState_GetDict() noexcept          # borrowed, like what is in it
    PyObject *PyDict_GetItemWithError(PyObject *, object) except? NULL

cdef str ROUND = intern("linearizable")
cdef dict NAMES = told_by(Status.__members__)           # of the outcomes, by Status
cdef enum:
    LONGEST_S = 1000000         # longest timeout of a call, seconds
    AT_ONCE = 256               # tasks that go on in one iteration of a loop, which has other work
    AHEAD = 8                   # reads between asking the memory for an item and copying it


cdef object running():
    """What asyncio notes in a thread that runs a loop: while the note is the same, so is the loop.

    get_running_loop() says which, but makes a system call each time in CPython 3.11. None: no note.
    """
    cdef PyObject *notes = PyThreadState_GetDict()
    cdef PyObject *note = NULL
    if notes != NULL:
        note = PyDict_GetItemWithError(notes, "__asyncio_running_event_loop__")
    return None if note == NULL else <object>note


cdef int policy_of(object name) except -1:
    if name is ROUND:                           # as a program writes it
        return LINEARIZABLE
    if name == "lease":
        return LEASE
    if name == "linearizable":
        return LINEARIZABLE
    if name == "eventual":
        return EVENTUAL
    raise ArgumentError(f"consistency is one of linearizable, lease, eventual, not {name!r}")


cdef class Mailbox:
    def __init__(self, Driver driver, loop, bint direct):
        self.driver = driver
        self.loop = loop
        self.common = Common(loop)
        self.direct = direct
        self.futures = []
        self.values = []

    cdef int add(self, Expected future, object value) except -1:
        self.values.append(value)
        self.futures.append(future)
        return 0

    cdef int call(self, bint inside) except -1:
        self.called = True
        try:
            (self.loop.call_soon if inside else self.loop.call_soon_threadsafe)(self.deliver)
        except BaseException:                   # the next results try again
            self.called = False
            raise
        return 0

    def deliver(self):
        """Runs in its loop. The calls of a node that has stopped end together."""
        cdef Py_ssize_t n = 0, calls = 0
        while n < len(self.futures) and (calls < AT_ONCE or self.driver.core.failed is not None):
            calls += 1 + ((<Readers>self.values[n]).others if self.futures[n] is None else 0)
            n += 1
        self.called = False
        if len(self.futures) > n:
            self.call(True)
        call_back(self.finish(n))

    cdef list finish(self, Py_ssize_t n):
        """The oldest futures get their results; which of them have somebody to call."""
        # Cython's own slices keep a pointer while they allocate, and another thread may add then.
        cdef list futures = PyList_GetSlice(self.futures, 0, n)
        cdef list values = PyList_GetSlice(self.values, 0, len(futures)), finished = []
        cdef Expected future
        cdef Py_ssize_t i
        del self.futures[:len(futures)], self.values[:len(futures)]
        for i in range(len(futures)):
            future, value = <Expected>futures[i], values[i]
            if future is None:
                (<Readers>value).read(finished)
            elif type(value) is not Failure:
                if future.finish(value):
                    finished.append(future)
            elif not future.done():
                future.set_exception((<Failure>value).error)
        return finished


cdef class Failure:
    def __init__(self, error):
        self.error = error


cdef class Task(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef object value
        if self.op == TXN and outcome.status <= CONFLICT:
            value = self.told(outcome)
        elif outcome.status == CONFLICT:
            value = Failure(conflict(self.key, self.want, outcome.revision))
        elif outcome.status > MISSING:
            value = Failure(error_of(self.mailbox.driver.core, outcome.status))
        elif self.op == GET:
            value = self.read(self.mailbox.driver.core.kv)
        elif self.op == DELETE or self.op == DELETE_IF:
            value = outcome.status == OK
        else:
            value = outcome.revision
        return self.mailbox.add(self.future, value)

    cdef object told(self, const Outcome *outcome):
        """What a transaction is to its caller."""
        try:
            return self.want(told_of(outcome.status == OK, outcome.revision, outcome.number,
                                     self.results))
        except Error as error:
            return Failure(error)

    cdef object read(self, KV kv):
        """What a read gives, once it may be answered."""
        cdef const Item *item = kv.get(PyBytes_AS_STRING(self.key),
                                       <uint32_t>PyBytes_GET_SIZE(self.key))
        if item == NULL:
            return self.want
        return Entry(value_of(item), item.mod_revision, kv.revision) if self.whole else value_of(
            item)


cdef object error_of(Core core, int status):
    return failure(NAMES[status], core.failed, core.error_detail(status))


cdef class Readers(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        if outcome.status == OK:
            return self.mailbox.add(None, self)
        for future in self.futures:
            self.mailbox.add(future, Failure(error_of(self.mailbox.driver.core, outcome.status)))
        return 0

    cdef int read(self, list finished) except -1:
        """What the store holds by now is no older than what their policy asked for."""
        cdef Core core = self.mailbox.driver.core
        cdef Place places[AT_ONCE]
        cdef Py_ssize_t i, n = len(self.futures), size = 0
        cdef const Item *item
        cdef Expected future
        cdef list values = []
        cdef object error = None
        cdef KV kv = core.kv
        try:
            if unlikely(kv.torn):
                raise error_of(core, STOPPED)
            for i in range(n):                  # no other thread runs until all are copied
                future = <Expected>self.futures[i]
                kv.seek(PyBytes_AS_STRING(future.key), PyBytes_GET_SIZE(future.key), &places[i])
            for i in range(n):
                if i + AHEAD < n:
                    kv.approach(&places[i + AHEAD], size)
                future = <Expected>self.futures[i]
                item = kv.find(&places[i], PyBytes_AS_STRING(future.key),
                               PyBytes_GET_SIZE(future.key))
                values.append(future.value if item == NULL else value_of(item))
                size = item.key_size + item.value_size if item != NULL else size
        except (Error, MemoryError) as raised:
            error = raised
        for i in range(n):
            future = <Expected>self.futures[i]
            if unlikely(error is not None):
                if not future.done():
                    future.set_exception(error)
            elif future.finish(values[i]):
                finished.append(future)
        return 0


cdef class Sight(Task):
    cdef object read(self, KV kv):
        return kv.pin()


cdef class Post:
    def __init__(self, Driver driver, home):
        self.lock = Lock()
        self.boxes = {home: Mailbox(driver, home, True)}

    def flush(self):
        """After each batch of results: one call into each loop that has any."""
        cdef Mailbox box
        for box in self.boxes.values():
            if not box.futures:
                continue
            try:
                if box.direct and unlikely(box.driver.core.failed is not None):
                    box.loop.call_soon(call_back, box.finish(len(box.futures)))     # it may end
                elif not box.called:
                    box.call(box.direct)
            except RuntimeError:                # that loop was closed: nobody waits any more
                box.futures, box.values = [], []

    cdef Mailbox box_of(self, Driver driver, object loop):
        cdef Mailbox box = self.boxes.get(loop)
        if box is None:
            box = Mailbox(driver, loop, False)
            with self.lock:                     # a new dict: flush may be iterating over the old
                boxes = {k: v for k, v in self.boxes.items() if not k.is_closed()}
                boxes[loop] = box
                self.boxes = boxes
        return box


cdef class Gate:
    """The calls of an Engine, which may come from any event loop and thread."""

    def attach(self, Driver driver not None, home, double timeout, str policy):
        """Opens the gate. `home`: the loop that runs the turn, where results need no wake-up."""
        self.driver = driver
        self.core = driver.core
        if driver.post is None:
            driver.post = Post(driver, home)
        self.post = driver.post
        self.timeout_us = <uint64_t>(timeout * 1e6)
        self.policy = policy_of(policy)
        self.usable = True

    def shut(self):
        """Every later call raises what `refusal()` returns."""
        self.usable = False

    def refusal(self):
        """The exception that a call raises while the gate is shut."""
        return ClosedError("the node is not open: nothing was changed; open it first")

    @property
    def is_open(self):
        """Are calls answered?"""
        return self.usable and self.core.failed is None

    cdef int check(self) except -1:
        if unlikely(not self.usable or self.core.failed is not None or self.core.kv.torn):
            raise self.refusal()
        return 0

    cdef Mailbox mailbox(self):
        cdef Mailbox box = self.last
        cdef object note = running()
        if note is not None and box is not None and box.note is note:
            return box
        try:
            loop = get_running_loop()
        except RuntimeError:
            raise RuntimeError("no running event loop: nothing was changed; call an Engine in an "
                               "`async def`, or use a Store or a Client, which block") from None
        box = self.post.box_of(self.driver, loop)
        box.note = note
        self.last = box
        return box

    cdef object begin(self, Task task, object timeout):
        cdef uint64_t timeout_us = self.timeout_us
        if timeout is not None:
            if not 0 <= timeout < LONGEST_S:
                raise ArgumentError(f"timeout is a number of seconds from 0 to {LONGEST_S}, or "
                                    f"None, not {timeout!r}")
            timeout_us = <uint64_t>(timeout * 1e6)
        self.check()
        task.mailbox = self.mailbox()
        task.future = expected(task.mailbox.common)
        self.submit(task, timeout_us)
        return task.future

    cdef int submit(self, Waiter waiter, uint64_t timeout_us) except -1:
        if unlikely(self.driver.on_results is None):      # a node that only serves HTTP has none
            self.driver.on_results = self.post.flush
        self.check()                            # again: making a future may have run other threads
        waiter.begun_us = self.core.io.now_us(self.core.io.ctx)
        waiter.deadline_us = waiter.begun_us + timeout_us
        return self.driver.submit(waiter)

    cdef object join(self, bytes k, object default, uint8_t policy):
        """A read waits with those before it, while no turn has taken them: so their round begins
        after it, too. Near the limit of waiting reads each is taken or refused by itself."""
        cdef Mailbox box = self.mailbox()
        cdef Expected future = expected(box.common)
        cdef const Queue *inbox = &self.driver.requests.inbox
        cdef uint64_t now = coarse_us(self.core.io)
        cdef Waiter last = newest(inbox) if inbox.count else None
        cdef Readers readers = <Readers>last if type(last) is Readers else None
        future.key = k
        future.value = default
        if (readers is not None and readers.mailbox is box and readers.policy == policy
                and readers.coarse_us == now and readers.others + 1 < AT_ONCE
                and self.core.reads.waiting + inbox.count * AT_ONCE
                <= self.driver.requests.waiting_reads):
            readers.futures.append(future)
            readers.others += 1
            return future
        readers = Readers.__new__(Readers)
        readers.op = GET
        readers.policy = policy
        readers.mailbox = box
        readers.futures = [future]
        readers.coarse_us = now
        self.submit(readers, self.timeout_us)
        return future

    cdef object write(self, uint8_t op, bytes command, object timeout):
        cdef Task task = Task.__new__(Task)
        task.op = op
        task.command = command
        return self.begin(task, timeout)

    cdef object write_if(self, uint8_t op, bytes command, bytes key, object revision,
                         object timeout):
        cdef Task task = Task.__new__(Task)
        task.op = op
        task.command = command
        task.key = key
        task.want = revision
        return self.begin(task, timeout)

    def put(self, key, value, *, if_revision=None, ttl=None, lease=None, fence=None, timeout=None):
        """Sets `key`; the future gives its revision once the write is committed and applied here.

        if_revision: only if the key is at that revision, 0: only if it does not exist
        (ConflictError). timeout in seconds, default http.request_timeout_ms. Raises
        NotProposedError, OutcomeUnknownError, TooLargeError, ClosedError.
        """
        cdef bytes k = text(key)
        if ttl is not None or lease is not None or fence is not None:
            return self.commit(writes.put(key, value, if_revision, ttl, lease, fence),
                               timeout=timeout)
        if if_revision is None:
            return self.write(PUT, encode_put(k, text(value)), timeout)
        command = encode_put_if(k, text(value), IS_REVISION, revision_of(if_revision))
        return self.write_if(PUT_IF, command, k, if_revision, timeout)

    def delete(self, key, *, if_revision=None, fence=None, timeout=None):
        """Deletes `key`; the future gives True if it existed. Raises like `put`."""
        cdef bytes k = text(key)
        if fence is not None:
            return self.commit(writes.delete(key, if_revision, fence), timeout=timeout)
        if if_revision is None:
            return self.write(DELETE, encode_delete(k), timeout)
        command = encode_delete_if(k, IS_REVISION, revision_of(if_revision))
        return self.write_if(DELETE_IF, command, k, if_revision, timeout)

    def commit(self, write, *, timeout=None):
        """Writes what calls/writes has made; a future of what that is to the caller."""
        cdef Task task = Task.__new__(Task)
        task.op = TXN
        task.command = write.command
        task.want = write.result
        return self.begin(task, timeout)

    def batch(self, *, if_revisions=None, fence=None, timeout=None):
        """Many changes as one write: `async with engine.batch() as b: b[key] = value`.

        It is committed and applied here when the `async with` ends, all of it at `b.revision`, or
        nothing is. Which changes it takes: see Store.batch. timeout and errors: like `put`.
        """
        cdef Batch b = Batch.__new__(Batch)
        self.check()
        b.gate = self
        b.large = self.core.machine.level >= 3
        b.timeout = timeout
        b.if_revisions = if_revisions
        b.fence = fence
        b.stage = MADE
        return b

    def entry(self, key, *, consistency=None, timeout=None):
        """Like `get`; a future of an Entry(value, mod_revision, revision), or of None."""
        return self.read(text(key), None, True, consistency, timeout)

    def get(self, key, default=None, *, consistency=None, timeout=None):
        """A future of the value of `key` as bytes, or of `default`.

        consistency: "linearizable", "lease" or "eventual"; by default the configured policy. Raises
        UnavailableError, ClosedError.
        """
        return self.read(text(key), default, False, consistency, timeout)

    cdef object read(self, bytes k, object default, bint whole, object consistency,
                     object timeout):
        cdef uint8_t policy = self.policy
        cdef const Item *item
        cdef object value = default
        cdef uint64_t changed = 0, revision
        cdef Task task
        if consistency is not None:
            policy = policy_of(consistency)
        self.check()
        if policy != LINEARIZABLE or self.core.alone:
            item = self.core.kv.get(PyBytes_AS_STRING(k), <uint32_t>PyBytes_GET_SIZE(k))
            if item != NULL:
                value = value_of(item)
                changed = item.mod_revision
            revision = self.core.kv.revision
            if self.core.may_read(policy):      # no other thread ran since the value was copied
                count_at_once(&self.core.results.reads)
                if whole and item != NULL:
                    value = Entry(value, changed, revision)
                return answered(self.mailbox().loop, value)
        if timeout is None and not whole:
            return self.join(k, default, policy)
        task = Task.__new__(Task)
        task.op = GET
        task.policy = policy
        task.key = k
        task.want = default
        task.whole = whole
        return self.begin(task, timeout)

    def pin(self, *, consistency=None, timeout=None):
        """A future of the whole store as one state, for whoever reads more than one key.

        It waits as `get` does.
        """
        cdef uint8_t policy = self.policy
        cdef Sight sight
        cdef Pin pin
        if consistency is not None:
            policy = policy_of(consistency)
        self.check()
        if self.core.may_read(policy):
            pin = self.core.kv.pin()
            if self.core.may_read(policy):      # it may have stood still meanwhile
                count_at_once(&self.core.results.reads)
                return answered(self.mailbox().loop, pin)
        sight = Sight.__new__(Sight)
        sight.op = GET
        sight.policy = policy
        return self.begin(sight, timeout)

    def get_eventual(self, key, default=None):
        """The value of `key` in this node's own state, at once; it may be old."""
        cdef bytes k = text(key)
        self.check()
        count_at_once(&self.core.results.reads)
        cdef const Item *item = self.core.kv.get(PyBytes_AS_STRING(k),
                                                 <uint32_t>PyBytes_GET_SIZE(k))
        return default if item == NULL else value_of(item)


def rise(Gate gate not None, timeout=None):
    """A future, done when the cluster has the highest level that this version knows."""
    return gate.write(RISE, encode_rise(), timeout)


cdef class Batch(Changes):
    """Changes that an engine writes together, at the end of the `async with`."""

    async def __aenter__(self):
        self.begin()
        return self

    async def __aexit__(self, kind, error, trace):
        cdef bytes command = self.end()
        if kind is not None or command is None:
            return
        if self.if_revisions is None and self.fence is None:
            self.revision = await self.gate.write(BATCH, command, self.timeout)
        else:
            self.revision = await self.gate.commit(
                writes.batch(command, self.if_revisions or {}, self.fence), timeout=self.timeout)
