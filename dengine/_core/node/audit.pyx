"""Finds what each of this node's writes has changed under the audited prefixes, and holds back its
result until that is recorded.

The changes come from the history, since a command does not say which branch ran or which keys a
range had. dengine/_security/audit.py writes the lines.

A put is acknowledged only once its lines are written, so its outcome is unknown if its deadline
comes first. A write that puts no audited key waits only briefly, and always gets its result.
"""
cimport cython
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from libc.stdint cimport uint64_t

from collections import OrderedDict, deque

from dengine._core.base.fields cimport Reader, read_from
from dengine._core.base.interfaces cimport CONFLICT, OK, OVERLOADED, UNKNOWN, Outcome, Waiter
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport (BATCH, DELETE, DELETE_IF, LOCK, PUT, PUT_IF, REVOKE, TXN,
                                          Command, command_decode, has_key, take_change)
from dengine._core.store.history cimport NONE, Edit, History, Position
from dengine._core.store.results cimport Results
from dengine._core.store.txn_codec cimport (ADD, CLEAR, NEST, REMOVE, SET, TOUCH, Operation, Parts,
                                            take_operation, take_parts)

cdef enum:
    LINE_BYTES = 200            # a typical line, as the estimate for one that is yet to be made
    DELETE_WAIT_US = 1000000    # long enough to keep a bulk delete from outrunning the log
    EXPIRE_US = 20000           # interval between deadline checks


@cython.final
cdef class AuditedWrite(Waiter):
    """A write from its submission until its result is released."""
    cdef Waiter waiter
    cdef tuple caller               # its token and address
    cdef bint has_put               # of an audited key
    cdef size_t reserved            # its part of WriteAudit.reserved
    cdef Outcome outcome
    cdef uint64_t last_line         # the number of its last line

    cdef int done(self, const Outcome *outcome) except -1:
        """Do nothing. It only takes the place of its waiter in a batch of results."""
        return 0


@cython.final
cdef class WriteAudit:
    cdef tuple prefixes
    cdef object current
    cdef object record
    cdef object writer
    cdef dict pending               # waiter -> AuditedWrite, until it has a result
    cdef object held                # a deque of AuditedWrite, in the order of their results
    cdef object last_lines          # revision -> its last line, at least while that is unwritten
    cdef size_t reserved            # bytes: the lines of pending puts, and commands of held ones
    cdef uint64_t expire_due_us

    def __init__(self, Driver driver not None, tuple prefixes not None, current, record, writer):
        self.prefixes = prefixes
        self.current = current
        self.record = record
        self.writer = writer
        self.pending = {}
        self.held = deque()
        self.last_lines = OrderedDict()
        driver.audit = self

    def admit(self, Core core not None, Waiter waiter not None) -> bool:
        """Return False if the write has got a refusal as its result. Any thread may call this."""
        cdef bytes command = waiter.command
        cdef AuditedWrite write
        cdef Command c
        if command_decode(command, len(command), &c):
            # The node rejects a malformed command itself, so there is nothing to audit.
            return True
        puts, deletes = self.keys_of(&c, False)
        if not (puts or deletes or c.op == TXN or c.op == REVOKE):
            return True
        if puts and not self.writer.takes_puts(self.reserved):
            refuse(core, waiter, &c)
            return False
        write = AuditedWrite.__new__(AuditedWrite)
        write.waiter = waiter
        write.command = command
        write.op = c.op
        write.caller = waiter.origin() or self.current()
        write.has_put = len(puts) != 0
        self.pending[waiter] = write
        self.reserve(write, len(puts) * LINE_BYTES)
        return True

    def record_results(self, Driver driver not None):
        """Call this before they are delivered. Recording must not run a step."""
        cdef Results results = driver.core.results
        cdef AuditedWrite write
        cdef size_t i = 0
        while self.pending and i < results.count:
            write = self.pending.pop(<object>results.items[i].waiter, None)
            if write is not None:
                self.reserve(write, 0)
                write.outcome = results.items[i].outcome
                try:
                    if self.record_changes(driver.core.state.history, write):
                        self.hold(write, results, i, driver.last_us)
                except MemoryError:
                    if write.has_put:
                        results.items[i].outcome.status = UNKNOWN
            i += 1
        if self.held:
            self.release_written(results)
        if self.held and (driver.last_us >= self.expire_due_us or driver.core.failed is not None):
            self.expire_due_us = driver.last_us + EXPIRE_US
            self.release_overdue(results, driver.last_us, driver.core.failed is not None)

    cdef bint record_changes(self, History history, AuditedWrite write) except -1:
        """Return whether the write has any lines."""
        cdef Waiter waiter = write.waiter
        cdef uint64_t revision = waiter.changed_at or write.outcome.revision
        cdef bint ran_otherwise = write.op == TXN and write.outcome.status == CONFLICT
        cdef Command c
        if not waiter.changed_at and (
                waiter.has_run or not (write.outcome.status == OK or ran_otherwise)):
            return False
        while self.last_lines and next(iter(self.last_lines.values())) <= self.writer.written:
            self.last_lines.popitem(last=False)
        # A retry waits for the lines of its first attempt, so that it adds none to the backlog.
        if write.has_put and revision in self.last_lines:
            write.last_line = self.last_lines[revision]
            return True
        changes = self.changes_at(history, revision)
        # A retry is recorded too, since its first attempt may have no line. Only a put is sure to
        # have made the revision in its result. For other retries, keep the keys that they name.
        is_own = waiter.changed_at or write.op in (PUT, PUT_IF)
        if not is_own:
            command_decode(write.command, len(write.command), &c)
            named = set().union(*self.keys_of(&c, ran_otherwise))
            if changes is not None or (ran_otherwise and not named):
                changes = [change for change in changes or () if change[0] in named]
        if changes is None:
            # The history no longer has the changes, as after a write that is larger than it.
            changes = [(None, None)]
        if not changes:
            return False
        write.last_line = self.record(*write.caller, revision, changes, not is_own, write.has_put)
        if is_own and write.has_put:
            self.last_lines[revision] = write.last_line
        return True

    # ----------------------------------------------------------------------------- held results
    cdef int hold(self, AuditedWrite write, Results results, size_t i, uint64_t now_us) except -1:
        """Take result `i` out of its batch."""
        write.deadline_us = max(write.waiter.deadline_us, now_us)
        # A write that puts no audited key always gets its result, so release it well before its
        # caller's deadline.
        if not write.has_put:
            write.deadline_us = now_us + min((write.deadline_us - now_us) // 2,
                                             <uint64_t>DELETE_WAIT_US)
        self.held.append(write)
        self.reserve(write, len(write.command) if write.has_put else 0)
        Py_INCREF(write)
        results.items[i].waiter = <PyObject *>write
        # The placeholder gets this status so that the write's latency is not counted twice.
        results.items[i].outcome.status = OVERLOADED
        Py_DECREF(write.waiter)
        return 0

    cdef int release_written(self, Results results) except -1:
        cdef uint64_t written = self.writer.written
        while self.held and (<AuditedWrite>self.held[0]).last_line <= written:
            self.release(self.held.popleft(), results)
        return 0

    cdef int release_overdue(self, Results results, uint64_t now_us, bint has_stopped) except -1:
        cdef bint is_stuck = self.writer.is_stuck()
        cdef AuditedWrite write
        for _ in range(len(self.held)):
            write = self.held.popleft()
            if has_stopped or now_us >= write.deadline_us or (is_stuck and not write.has_put):
                if write.has_put:
                    write.outcome = Outcome(UNKNOWN, 0, 0)
                self.release(write, results)
            else:
                self.held.append(write)
        return 0

    cdef int release(self, AuditedWrite write, Results results) except -1:
        self.reserve(write, 0)
        Py_INCREF(write.waiter)
        return results.add_outcome(<PyObject *>write.waiter, &write.outcome)

    cdef void reserve(self, AuditedWrite write, size_t n) noexcept:
        self.reserved += n - write.reserved
        write.reserved = n

    # ----------------------------------------------------------------------------- audited keys
    cdef tuple keys_of(self, const Command *c, bint only_otherwise):
        """Return the audited keys that a command may put, and those that it names to delete."""
        cdef list puts = [], deletes = []
        cdef Reader changes
        cdef Command change
        if c.op in (PUT, PUT_IF, LOCK):
            self.add_key(puts, c.key[:c.key_size])
        elif c.op in (DELETE, DELETE_IF):
            self.add_key(deletes, c.key[:c.key_size])
        elif c.op == TXN:
            self.add_txn_keys(puts, deletes, c.changes, only_otherwise)
        elif c.op == BATCH:
            changes = c.changes
            for _ in range(c.count):
                if take_change(&changes, &change):
                    break
                self.add_key(puts if change.op == PUT else deletes, change.key[:change.key_size])
        return puts, deletes

    cdef int add_txn_keys(self, list puts, list deletes, Reader r, bint only_otherwise) except -1:
        cdef Parts parts
        cdef Operation op
        cdef Reader inner
        take_parts(&r, &parts)
        while ((not only_otherwise and take_operation(&parts.then, &op))
               or take_operation(&parts.otherwise, &op)):
            if op.head.kind == NEST:
                read_from(&inner, op.value, op.head.value_size)
                self.add_txn_keys(puts, deletes, inner, False)
            elif op.head.kind in (SET, ADD, TOUCH):
                self.add_key(puts, op.key[:op.head.key_size])
            elif op.head.kind in (REMOVE, CLEAR):
                self.add_key(deletes, op.key[:op.head.key_size])
        return 0

    cdef int add_key(self, list keys, bytes key) except -1:
        if key.startswith(self.prefixes):
            keys.append(key)
        return 0

    cdef list changes_at(self, History history, uint64_t revision):
        cdef list changes = []
        cdef Position at
        cdef const Edit *e
        cdef const char *value
        if revision <= history.base:
            return None
        history.seek(revision - 1, &at)
        while (e := history.read(&at)) != NULL and e.revision <= revision:
            at.offset += e.size
            key = e.data[:e.key_size]
            if e.revision == revision and key.startswith(self.prefixes):
                value = e.data + e.key_size + max(e.before_size, 0)
                changes.append((key, None if e.value_size == NONE else value[:e.value_size]))
        return changes


cdef int refuse(Core core, Waiter waiter, const Command *c) except -1:
    """Refuse a put for which the audit trail has no room.

    A refusal says that nothing was changed, so the retry of an applied write gets UNKNOWN instead.
    """
    cdef Outcome earlier
    cdef bint is_applied = has_key(waiter.command) and core.state.cached_result(c, &earlier)
    waiter.begun_us = waiter.begun_us or core.io.now_us(core.io.ctx)
    return core.results.add_status(waiter, UNKNOWN if is_applied else OVERLOADED)
