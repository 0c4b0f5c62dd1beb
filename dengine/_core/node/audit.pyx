"""Finds what each of this node's writes has changed under the audited prefixes.

The changes come from the history, since a command does not say which branch ran or which keys a
range had. dengine/_security/audit.py writes the lines.
"""
cimport cython
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport OK, Waiter
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport BATCH, IN_SESSION, KEYED, LOCK, PUT, PUT_IF, REVOKE, TXN
from dengine._core.store.history cimport NONE, Edit, History, Position
from dengine._core.store.results cimport Result, Results


@cython.final
cdef class WriteAudit:
    cdef tuple prefixes
    cdef object current
    cdef object record
    cdef dict pending               # waiter -> its token and address, and its command

    def __init__(self, Driver driver not None, tuple prefixes not None, current, record):
        self.prefixes = prefixes
        self.current = current
        self.record = record
        self.pending = {}
        driver.audit = self

    def submitted(self, Waiter waiter not None):
        cdef bytes command = waiter.command
        cdef int op = command[0] & ~(KEYED | IN_SESSION)
        if op in (TXN, REVOKE) or ((op <= BATCH or op == LOCK) and any(
                [prefix in command for prefix in self.prefixes])):
            self.pending[waiter] = waiter.origin() or self.current(), command

    def record_results(self, Driver driver not None):
        """Call this before they are delivered. Recording must not run a step."""
        cdef Results results = driver.core.results
        cdef Result result
        cdef size_t i = 0
        while self.pending and i < results.count:
            result = results.items[i]
            self.done(driver, <Waiter>result.waiter, result.outcome.status, result.outcome.revision)
            i += 1

    cdef object done(self, Driver driver, Waiter waiter, int status, uint64_t revision):
        origin, command = self.pending.pop(waiter, (None, None))
        if origin is None or not (waiter.changed_at or (status == OK and not waiter.has_run)):
            return
        revision = waiter.changed_at or revision
        changes = self.changes_at(driver.core.state.history, revision)
        # A retry's first attempt may have no line. Only a put is sure to have made its revision.
        is_own = waiter.changed_at or <int>command[0] & ~(KEYED | IN_SESSION) in (PUT, PUT_IF)
        if changes is None:                     # a write beyond the size of the history
            changes = [(None, None)]
        elif not is_own:
            changes = [change for change in changes if change[0] in command]
        if changes:
            self.record(*origin, revision, changes, not is_own)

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
