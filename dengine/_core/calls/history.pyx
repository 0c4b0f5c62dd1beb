"""Compaction, and reads at past revisions.

A past state is reconstructed from the current items and this node's history (store/history).
"""
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint64_t

from dengine._core.calls.engine cimport EngineBase
from dengine._core.calls.machines cimport NumberCall
from dengine._core.store.command cimport COMPACT, encode_compact
from dengine._core.store.history cimport Edit, History, Position, row_before

from dengine.errors import CompactedError


def compact(EngineBase engine not None, uint64_t revision, *, timeout=None):
    """Make revisions before `revision` unreadable. The future resolves to 0 or a CompactRefusal."""
    cdef NumberCall call = NumberCall.__new__(NumberCall)
    call.op = COMPACT
    call.command = encode_compact(revision + 1)
    return engine.begin(call, timeout)


def position(EngineBase engine not None) -> tuple[int, int, int, int]:
    """Return (revision, term, last compacted revision + 1 or 0, oldest readable revision)."""
    engine.check()
    return (engine.core.kv.revision, engine.core.raft.saved_term, engine.core.machine.compacted,
            engine.core.machine.history.base)


def rows_at(EngineBase engine not None, uint64_t revision, bytes low not None, bytes high) -> dict:
    """Return the row at `revision` (or None) of each key in [low, high) that has changed since."""
    cdef History history
    cdef const Edit *e
    cdef Position at
    cdef dict found = {}
    engine.check()
    history = engine.core.machine.history
    if revision < history.base:
        raise CompactedError(f"revision {revision} has been compacted; the oldest available "
                             f"revision is {history.base}", history.base)
    history.seek(revision, &at)
    e = history.read(&at)
    while e != NULL:
        key = PyBytes_FromStringAndSize(e.data, e.key_size)
        if low <= key and (high is None or key < high) and key not in found:
            found[key] = row_before(e)
        at.offset += e.size
        e = history.read(&at)
    return found
