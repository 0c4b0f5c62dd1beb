"""Compaction, and reads at past revisions.

A past state is reconstructed from the current items and this node's history (store/history).
"""
cimport cython
from libc.stdint cimport SIZE_MAX, int64_t, uint64_t, uintptr_t
from libc.stdlib cimport free, malloc, qsort

from dengine._core.base.fields cimport compare_bytes
from dengine._core.base.interfaces cimport Item
from dengine._core.base.native cimport PyGC_Disable, PyGC_Enable, prefetch
from dengine._core.calls.engine cimport LocalEngine, NumberCall
from dengine._core.store.command cimport COMPACT, encode_compact
from dengine._core.store.history cimport (MAX_CHUNKS, Edit, History, Position, compare_key,
                                          row_before)
from dengine._core.store.scan cimport Scan, row_of
from dengine._core.store.state cimport CompactRefusal

from dengine.errors import CompactedError

cdef enum:
    STEP = 4096                 # changes or keys that one call passes over: about a millisecond
    SKIM = 16 * STEP            # the same, if it does not look at their keys
    STEP_BYTES = 4 << 20        # old values that one call copies
    MAX_PAGE = 16384            # rows; for more, tracking the lowest keys costs more than it saves
    PREFETCH_EDITS = 16

ALREADY_COMPACTED = <int>CompactRefusal.ALREADY_COMPACTED


def compact(LocalEngine engine not None, uint64_t revision, *, timeout=None):
    """Make revisions before `revision` unreadable. The future resolves to 0 or a CompactRefusal."""
    cdef NumberCall call = NumberCall.__new__(NumberCall)
    call.op = COMPACT
    call.command = encode_compact(revision + 1)
    return engine.begin(call, timeout)


def position(LocalEngine engine not None) -> tuple[int, int, int, int]:
    """Return (revision, term, last compacted revision + 1 or 0, oldest readable revision)."""
    engine.check()
    return (engine.core.kv.revision, engine.core.raft.saved_term, engine.core.state.compacted,
            engine.core.state.history.base)


def fraction_after(LocalEngine engine not None, uint64_t revision) -> float:
    """Return roughly what fraction of the history's capacity the changes after `revision` take."""
    cdef History history
    cdef uint64_t number
    cdef size_t size = 0
    engine.check()
    history = engine.core.state.history
    if revision < history.base:
        return 1.0
    for number in range(history.first + 1, history.next):
        if history.chunk[(number - 1) % MAX_CHUNKS].last >= revision:
            size += history.chunk[number % MAX_CHUNKS].size
    return size / <double>max(min(history.limit, history.ceiling or history.limit), <size_t>1)


def trim(LocalEngine engine not None, uint64_t revision, size_t keep_bytes):
    """Drop changes up to `revision` from this node's history, but keep `keep_bytes` of it."""
    engine.check()
    (<object>engine.core.state.history).trim(revision, keep_bytes)


def deletions(LocalEngine engine not None, uint64_t since, size_t key_bytes):
    """Return the next deletions after `since`, and the revision up to which they are complete."""
    cdef History history
    cdef Position at
    cdef const Edit *e
    cdef list found = []
    cdef size_t passed = 0
    cdef bint gc_was_enabled = PyGC_Disable()       # a finalizer could let the history change
    try:
        engine.check()
        history = engine.core.state.history
        history.seek(since, &at)
        while (e := history.read(&at)) != NULL:
            if e.revision > since and (len(found) >= STEP or passed >= SKIM):
                return found, since
            since = e.revision
            if e.value_size < 0:
                key = e.data[:min(<size_t>e.key_size, key_bytes)]
                found.append((key, key, since, since))
            at.offset += e.size
            passed += 1
        return found, engine.core.kv.revision
    finally:
        if gc_was_enabled:
            PyGC_Enable()


@cython.final
cdef class Rewind:
    """Reads the keys in [low, high) at an earlier revision, a bounded amount of work at a time.

    A row of that revision is either unchanged in the pinned store, or is the previous state in
    exactly one later Edit: the one whose previous item is not newer than that revision.
    """

    cdef LocalEngine engine
    cdef uint64_t revision
    cdef uint64_t newest        # revision of the pinned store
    cdef bytes low
    cdef bytes high             # None: unbounded
    cdef list first             # the lowest `limit` keys found so far
    cdef bytes last             # the highest of them once there are that many, else None
    cdef size_t limit
    cdef Position at
    cdef readonly bint ended
    cdef readonly int64_t added

    def __cinit__(self, LocalEngine engine not None, uint64_t revision, uint64_t newest,
                  bytes low not None, bytes high, limit):
        self.engine = engine
        self.revision = revision
        self.newest = newest
        self.low = low
        self.high = high
        self.first = []
        self.limit = SIZE_MAX if limit is None else limit

    def replaced(self):
        cdef const Edit **edits = <const Edit **>malloc(STEP * sizeof(Edit *))
        cdef size_t i, n
        cdef bint gc_was_enabled = PyGC_Disable()   # a finalizer could let the history change
        try:
            if edits == NULL:
                raise MemoryError
            n = self.collect(edits)
            qsort(edits, n, sizeof(Edit *), by_key)
            rows = [row_before(edits[i]) for i in range(min(n, self.limit))]
            if rows and self.limit <= MAX_PAGE:
                self.first = sorted(self.first + [row[0] for row in rows])[:self.limit]
                if <size_t>len(self.first) == self.limit:
                    self.last = self.first[self.limit - 1]
            return rows
        finally:
            free(edits)
            if gc_was_enabled:
                PyGC_Enable()

    def unchanged(self, Scan scan not None, size_t limit, size_t max_bytes):
        cdef list rows = []
        cdef const Item *item
        cdef size_t size = 0
        for _ in range(STEP):
            item = scan.step()
            if item == NULL:
                break
            if item.mod_revision <= self.revision:
                rows.append(row_of(item))
                size += item.key_size + item.value_size
                if <size_t>len(rows) >= limit or size >= max_bytes:
                    break
        return rows

    cdef size_t collect(self, const Edit **edits) except? 0:
        """Pass over the next changes. Store those that replaced a wanted row, and count them."""
        cdef History history
        cdef const Edit *e
        cdef size_t n = 0, size = 0
        cdef uintptr_t ahead
        cdef bytes low = self.low, high = self.high, last = self.last
        self.engine.check()
        history = self.engine.core.state.history
        if self.revision < history.base:
            raise CompactedError(f"revision {self.revision} has been compacted; the oldest "
                                 f"available revision is {history.base}", history.base)
        if not history.has(&self.at):
            history.seek(self.revision, &self.at)
        for _ in range(STEP):
            e = history.read(&self.at)
            self.ended = e == NULL or e.revision > self.newest
            if self.ended or size > STEP_BYTES:
                break
            self.at.offset += e.size
            # Guess where a later edit is, since neighbouring edits often have equal sizes.
            ahead = <uintptr_t>e + PREFETCH_EDITS * e.size
            prefetch(<void *>ahead)
            prefetch(<void *>(ahead + sizeof(Edit)))            # its key
            if compare_key(e, low) < 0 or high is not None and compare_key(e, high) >= 0:
                continue
            self.added += (e.value_size >= 0) - (e.before_size >= 0)
            if (e.before_size >= 0 and e.mod_revision <= self.revision and self.limit
                    and (last is None or compare_key(e, last) < 0)):
                edits[n] = e
                n += 1
                size += e.before_size
        return n


cdef int by_key(const void *one, const void *other) noexcept nogil:
    cdef const Edit *a = (<const Edit **>one)[0]
    cdef const Edit *b = (<const Edit **>other)[0]
    return compare_bytes(a.data, a.key_size, b.data, b.key_size)
