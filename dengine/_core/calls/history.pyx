"""What a store was at an earlier revision, and how far one may look back.

Present items and the history of this node make up the past; store/history says what it keeps.
"""
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint64_t

from dengine._core.calls.engine cimport Gate
from dengine._core.calls.machines cimport Numbered
from dengine._core.store.command cimport COMPACT, encode_compact
from dengine._core.store.history cimport Edit, History, Spot, row_before

from dengine.errors import CompactedError


def compact(Gate gate not None, uint64_t revision, *, timeout=None):
    """From now on nobody on any node is told what was before this revision. A future of 0; of 1
    where that was said before, of this revision or a later one; of 2 where it is still to come."""
    cdef Numbered task = Numbered.__new__(Numbered)
    task.op = COMPACT
    task.command = encode_compact(revision + 1)
    return gate.begin(task, timeout)


def position(Gate gate not None) -> tuple[int, int, int, int]:
    """(revision, term, `Machine.compacted`, the oldest revision that the history leads back to)."""
    gate.check()
    return (gate.core.kv.revision, gate.core.raft.saved_term, gate.core.machine.compacted,
            gate.core.machine.history.base)


def undo(Gate gate not None, uint64_t revision, bytes low not None, bytes high) -> dict:
    """What each key from `low` on and below `high` was at this revision, as far as it was changed
    later: a row, or None where there was none. Raises CompactedError."""
    cdef History history
    cdef const Edit *e
    cdef Spot at
    cdef dict found = {}
    gate.check()
    history = gate.core.machine.history
    if revision < history.base:
        raise CompactedError(f"revision {revision} is not to be had any more, only {history.base} "
                             "and later ones: nothing was read; read the newest", history.base)
    history.seek(revision, &at)
    e = history.read(&at)
    while e != NULL:
        key = PyBytes_FromStringAndSize(e.data, e.key_size)
        if low <= key and (high is None or key < high) and key not in found:
            found[key] = row_before(e)
        at.offset += e.size
        e = history.read(&at)
    return found
