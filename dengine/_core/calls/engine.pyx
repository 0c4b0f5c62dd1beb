"""The asyncio interface: submits calls to the core and delivers each result to its event loop.

dengine/_model/outcomes.py maps statuses to exceptions.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.list cimport PyList_GetSlice
from libc.stdint cimport uint32_t

from dengine._core.base.histogram cimport count_instant
from dengine._core.base.interfaces cimport (CONFLICT, LINEARIZABLE, MISSING, NOT_PROPOSED, OK,
                                            STOPPED, Item, unlikely)
from dengine._core.base.stopwatch cimport coarse_us
from dengine._core.calls.arguments cimport microseconds, parse_policy
from dengine._core.calls.future cimport (done_future, pending_future, running_loop,
                                         running_loop_marker)
from dengine._core.calls.writes cimport check_fork
from dengine._core.node.queue cimport Queue, newest
from dengine._core.store.command cimport DELETE, DELETE_IF, GET, TXN, has_key, text
from dengine._core.store.kv cimport Lookup, Pin, value_of
from dengine._core.store.txn cimport evaluate, is_read_only

from dengine._core.base.interfaces import Status
from dengine._core.calls.future import run_callbacks
from dengine._core.calls.writes import txn_result
from dengine._model.outcomes import conflict, failure, names_by_status
from dengine._model.types import Entry
from dengine.errors import ClosedError, Error

from contextvars import ContextVar

write_expires_ms = ContextVar("write_expires_ms", default=0)

cdef dict OUTCOME_NAMES = names_by_status(Status.__members__)           # Status -> outcome name
cdef enum:
    MAX_GROUP = 256               # tasks resumed per loop iteration, so that other work gets to run
    PREFETCH_DISTANCE = 8                   # reads between prefetching an item and copying it


cdef class Mailbox:
    def __init__(self, Driver driver, loop, bint direct):
        self.driver = driver
        self.loop = loop
        self.loop_state = LoopState(loop)
        self.direct = direct
        self.futures = []
        self.values = []

    cdef int add(self, PendingFuture future, object value) except -1:
        self.values.append(value)
        self.futures.append(future)
        return 0

    cdef int schedule(self, bint in_loop) except -1:
        self.scheduled = True
        try:
            (self.loop.call_soon if in_loop else self.loop.call_soon_threadsafe)(self.deliver)
        except BaseException:                   # retry with the next results
            self.scheduled = False
            raise
        return 0

    def deliver(self):
        """Resolve a batch of futures, or all if the node has stopped. Runs in their loop."""
        cdef Py_ssize_t n = 0, calls = 0
        while n < len(self.futures) and (calls < MAX_GROUP or self.driver.core.failed is not None):
            calls += 1 + ((<ReadGroup>self.values[n]).others if self.futures[n] is None else 0)
            n += 1
        self.scheduled = False
        if len(self.futures) > n:
            self.schedule(True)
        run_callbacks(self.finish(n))

    cdef list finish(self, Py_ssize_t n):
        """Resolve the oldest `n` futures, and return those with a callback to run."""
        # Cython's slicing holds a pointer while it allocates, and another thread may append then.
        cdef list futures = PyList_GetSlice(self.futures, 0, n)
        cdef list values = PyList_GetSlice(self.values, 0, len(futures)), finished = []
        cdef PendingFuture future
        cdef Py_ssize_t i
        del self.futures[:len(futures)], self.values[:len(futures)]
        for i in range(len(futures)):
            future = <PendingFuture>futures[i]
            value = values[i]
            if future is None:
                (<ReadGroup>value).read(finished)
            elif type(value) is not Failure:
                if future.finish(value):
                    finished.append(future)
            elif not future.done():
                future.set_exception((<Failure>value).error)
        return finished


cdef class Failure:
    def __init__(self, error):
        self.error = error


cdef class AsyncCall(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef object value
        if self.op == TXN and outcome.status <= CONFLICT:
            value = self.convert_txn(outcome)
        elif outcome.status == CONFLICT:
            value = Failure(conflict(self.key, self.argument, outcome.revision))
        elif outcome.status > MISSING:
            value = Failure(error_of(self.mailbox.driver.core, outcome.status))
        elif self.op == GET:
            value = self.read(self.mailbox.driver.core.kv)
        elif self.op == DELETE or self.op == DELETE_IF:
            value = outcome.status == OK
        else:
            value = outcome.revision
        return self.mailbox.add(self.future, value)

    cdef object convert_txn(self, const Outcome *outcome):
        """Return the caller's result of a transaction, or a Failure."""
        try:
            return self.argument(txn_result(outcome.status == OK, outcome.revision, outcome.number,
                                            self.results))
        except Exception as error:
            return Failure(error)

    cdef object read(self, KV kv):
        """Return the result of a read whose consistency requirement has been met."""
        cdef const Item *item = kv.get(PyBytes_AS_STRING(self.key),
                                       <uint32_t>PyBytes_GET_SIZE(self.key))
        if item == NULL:
            return self.argument
        return Entry(value_of(item), item.mod_revision, kv.revision) if self.as_entry else value_of(
            item)


cdef object error_of(Core core, int status):
    return failure(OUTCOME_NAMES[status], core.failed, core.error_detail(status))


cdef class ReadGroup(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        if outcome.status == OK:
            return self.mailbox.add(None, self)
        for future in self.futures:
            self.mailbox.add(future, Failure(error_of(self.mailbox.driver.core, outcome.status)))
        return 0

    cdef int read(self, list finished) except -1:
        """Read all keys of the group. The store is now at least as fresh as they require."""
        cdef Core core = self.mailbox.driver.core
        cdef Lookup lookups[MAX_GROUP]
        cdef Py_ssize_t i, n = len(self.futures), size = 0
        cdef const Item *item
        cdef PendingFuture future
        cdef list values = []
        cdef object error = None
        cdef KV kv = core.kv
        try:
            if unlikely(kv.torn):
                raise error_of(core, NOT_PROPOSED if core.failed is None else STOPPED)
            for i in range(n):                  # the GIL is held until all values are copied
                future = <PendingFuture>self.futures[i]
                kv.seek(PyBytes_AS_STRING(future.key), PyBytes_GET_SIZE(future.key), &lookups[i])
            for i in range(n):
                if i + PREFETCH_DISTANCE < n:
                    kv.prefetch_item(&lookups[i + PREFETCH_DISTANCE], size)
                future = <PendingFuture>self.futures[i]
                item = kv.find(&lookups[i], PyBytes_AS_STRING(future.key),
                               PyBytes_GET_SIZE(future.key))
                values.append(future.value if item == NULL else value_of(item))
                size = item.key_size + item.value_size if item != NULL else size
        except (Error, MemoryError) as raised:
            error = raised
        for i in range(n):
            future = <PendingFuture>self.futures[i]
            if unlikely(error is not None):
                if not future.done():
                    future.set_exception(error)
            elif future.finish(values[i]):
                finished.append(future)
        return 0


cdef class NumberCall(AsyncCall):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef Outcome result = outcome[0]
        result.revision = result.number
        return AsyncCall.done(self, &result)


cdef class PinCall(AsyncCall):
    """A multi-key read. It resolves to a Pin of the whole store, from which the caller reads."""

    cdef object read(self, KV kv):
        return kv.pin()


cdef class TxnRead(AsyncCall):
    """A transaction that only reads. `key` is its command."""

    cdef object read(self, KV kv):
        try:
            return self.argument(txn_result(*evaluate(kv, self.key)))
        except Exception as error:
            return Failure(error)


cdef class Mailboxes:
    def __init__(self, Driver driver, node_loop):
        self.boxes = {node_loop: Mailbox(driver, node_loop, True)}

    def flush(self):
        """Schedule one callback in each loop that has results. Called after each batch."""
        cdef Mailbox box
        for box in self.boxes.values():
            if not box.futures:
                continue
            try:
                if box.direct and unlikely(box.driver.core.failed is not None):
                    # The loop may be about to stop, so resolve everything now.
                    box.loop.call_soon(run_callbacks, box.finish(len(box.futures)))
                elif not box.scheduled:
                    box.schedule(box.direct)
            except RuntimeError:                # the loop is closed, so nothing is waiting
                box.futures = []
                box.values = []

    cdef Mailbox mailbox_for(self, Driver driver, object loop):
        cdef dict old
        while loop not in (old := self.boxes):
            boxes = {k: v for k, v in old.items() if not k.is_closed()}
            boxes[loop] = Mailbox(driver, loop, False)
            if self.boxes is old:               # unless another thread or a finalizer was faster
                self.boxes = boxes
        return old[loop]


cdef class LocalEngine(WriteCalls):
    """Base class of Engine with its key-value calls, usable from any event loop and thread."""

    def _attach(self, Driver driver not None, node_loop, double timeout, str policy,
                bint can_fail_over=False):
        """Start accepting calls. `node_loop` runs the driver, so its results need no wake-up."""
        self.driver = driver
        self.core = driver.core
        if driver.mailboxes is None:
            driver.mailboxes = Mailboxes(driver, node_loop)
        self.mailboxes = driver.mailboxes
        self.timeout_us = <uint64_t>(timeout * 1e6)
        self.policy = parse_policy(policy)
        self.can_fail_over = can_fail_over
        self.usable = True

    @property
    def _driver(self):
        return self.driver

    def _disable(self):
        """Make every later call raise the exception from `_closed_error()`."""
        self.usable = False

    def _closed_error(self):
        """Return the exception that calls raise while the engine is not open."""
        return ClosedError("the node is not open")

    @property
    def is_open(self):
        """Whether the engine accepts calls."""
        return self.usable and self.core.failed is None

    cdef int check(self) except -1:
        check_fork()
        if unlikely(not self.usable or self.core.failed is not None or self.core.kv.torn):
            # While it is open, the store is only torn as a snapshot is loaded in its place.
            raise error_of(self.core, NOT_PROPOSED) if self.is_open else self._closed_error()
        return 0

    cdef int begin_read(self, object consistency) except -1:
        """Check that the engine is usable, and return the read's policy."""
        cdef uint8_t policy = self.policy if consistency is None else parse_policy(consistency)
        self.check()
        return self.core.remote_policy(policy) if self.can_fail_over else policy

    cdef Mailbox mailbox(self):
        cdef Mailbox box = self.last
        cdef object marker = running_loop_marker()
        if marker is not None and box is not None and box.marker is marker:
            return box
        box = self.mailboxes.mailbox_for(self.driver, running_loop())
        box.marker = marker
        self.last = box
        return box

    cdef object begin(self, AsyncCall call, object timeout):
        cdef uint64_t timeout_us = self.timeout_us if timeout is None else microseconds(timeout)
        self.check()
        if call.command is not None and has_key(PyBytes_AS_STRING(call.command)):
            call.expires_ms = write_expires_ms.get()
        call.mailbox = self.mailbox()
        call.future = pending_future(call.mailbox.loop_state)
        self.submit(call, timeout_us)
        return call.future

    cdef int submit(self, Waiter waiter, uint64_t timeout_us) except -1:
        if unlikely(self.driver.on_results is None):    # unset on a node that only serves HTTP
            self.driver.on_results = self.mailboxes.flush
        self.check()                                   # again: other threads may have run meanwhile
        waiter.begun_us = self.core.io.now_us(self.core.io.ctx)
        waiter.deadline_us = waiter.begun_us + timeout_us
        waiter.can_fail_over = self.can_fail_over
        return self.driver.submit(waiter)

    cdef object join_read_group(self, bytes k, object default, uint8_t policy):
        """Add a read to the newest ReadGroup, or start a new group, and return its future.

        Only a group that is still in the inbox is joined, so its heartbeat round starts after
        this read. Near the limit on waiting reads, each is admitted or rejected individually.
        """
        cdef Mailbox box = self.mailbox()
        cdef PendingFuture future = pending_future(box.loop_state)
        cdef const Queue *inbox = &self.driver.requests.inbox
        cdef uint64_t now = coarse_us(self.core.io)
        cdef Waiter last = newest(inbox) if inbox.count else None
        cdef ReadGroup group = <ReadGroup>last if type(last) is ReadGroup else None
        future.key = k
        future.value = default
        if (group is not None and group.mailbox is box and group.policy == policy
                and group.coarse_us == now and group.others + 1 < MAX_GROUP
                and self.core.reads.waiting + inbox.count * MAX_GROUP
                <= self.driver.requests.waiting_reads):
            group.futures.append(future)
            group.others += 1
            return future
        group = ReadGroup.__new__(ReadGroup)
        group.op = GET
        group.policy = policy
        group.mailbox = box
        group.futures = [future]
        group.coarse_us = now
        self.submit(group, self.timeout_us)
        return future

    cdef object write(self, uint8_t op, bytes command, object timeout):
        return self.send(op, command, None, None, timeout)

    cdef object send(self, uint8_t op, bytes command, bytes key, object revision, object timeout):
        cdef AsyncCall call = AsyncCall.__new__(AsyncCall)
        call.op = op
        call.command = command
        call.key = key
        call.argument = revision
        return self.begin(call, timeout)

    def _commit(self, write, timeout=None):
        """Submit a Write built by calls.writes. The future resolves to its result."""
        cdef AsyncCall call
        cdef bytes command = write.command
        if is_read_only(command):
            call = TxnRead.__new__(TxnRead)
            call.op = GET
            call.policy = LINEARIZABLE
            call.key = command
        else:
            call = AsyncCall.__new__(AsyncCall)
            call.op = TXN
            call.command = command
        call.argument = write.result
        return self.begin(call, timeout)

    cdef int check_open(self) except -1:
        return self.check()

    def entry(self, key, *, consistency=None, timeout=None):
        return self.read(text(key), None, True, consistency, timeout)

    def get(self, key, default=None, *, consistency=None, timeout=None):
        return self.read(text(key), default, False, consistency, timeout)

    cdef object read(self, bytes k, object default, bint as_entry, object consistency,
                     object timeout):
        cdef uint8_t policy
        cdef const Item *item
        cdef object value = default
        cdef uint64_t mod_revision = 0, revision
        cdef AsyncCall call
        policy = self.begin_read(consistency)
        if policy != LINEARIZABLE or self.core.single_node:
            item = self.core.kv.get(PyBytes_AS_STRING(k), <uint32_t>PyBytes_GET_SIZE(k))
            if item != NULL:
                value = value_of(item)
                mod_revision = item.mod_revision
            revision = self.core.kv.revision
            if self.core.may_read(policy):      # no other thread has run since the copy
                count_instant(&self.core.results.reads)
                if as_entry and item != NULL:
                    value = Entry(value, mod_revision, revision)
                return done_future(self.mailbox().loop, value)
        if timeout is None and not as_entry:
            return self.join_read_group(k, default, policy)
        call = AsyncCall.__new__(AsyncCall)
        call.op = GET
        call.policy = policy
        call.key = k
        call.argument = default
        call.as_entry = as_entry
        return self.begin(call, timeout)

    def _pin(self, *, consistency=None, timeout=None):
        """Wait like `get`, then resolve to an immutable view of the store for multi-key reads."""
        cdef uint8_t policy
        cdef PinCall pin_call
        cdef Pin pin
        policy = self.begin_read(consistency)
        if self.core.may_read(policy):
            pin = self.core.kv.pin()
            if self.core.may_read(policy):      # the process may have been paused meanwhile
                count_instant(&self.core.results.reads)
                return done_future(self.mailbox().loop, pin)
        pin_call = PinCall.__new__(PinCall)
        pin_call.op = GET
        pin_call.policy = policy
        return self.begin(pin_call, timeout)

    def get_eventual(self, key, default=None):
        """Return the local, possibly stale value of `key`, or `default`. Never waits."""
        cdef bytes k = text(key)
        self.check()
        count_instant(&self.core.results.reads)
        cdef const Item *item = self.core.kv.get(PyBytes_AS_STRING(k),
                                                 <uint32_t>PyBytes_GET_SIZE(k))
        return default if item == NULL else value_of(item)
