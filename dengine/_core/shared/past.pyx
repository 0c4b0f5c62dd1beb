"""Rebuilds the pins that attached processes took before a restart, or did not take at all.

The first attempt of `transact` takes no pin if it can read the node's memory, so one is rebuilt on
demand. Too much history would stall the node, and the attempt then counts as a conflict.
"""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Item
from dengine._core.node.driver cimport Driver
from dengine._core.store.history cimport NONE, Edit, History, Position, value_before
from dengine._core.store.kv cimport Pin
from dengine._core.store.tree cimport item_drop, item_new, tree_insert, tree_remove

cdef enum:
    BRIEF_BYTES = 128 << 10     # of the history; undoing them takes at most a few milliseconds


def pin_at(Driver driver not None, uint64_t revision, bint briefly):
    """Rebuild a pin of an earlier revision from the history. Return None if that is impossible."""
    cdef History history = driver.core.state.history
    cdef Pin pin = driver.core.kv.pin()
    cdef const Edit *e
    cdef Position at
    cdef set restored = set()
    if revision == pin.revision:
        return pin
    if not history.limit or not history.base <= revision < pin.revision:
        return None
    if briefly and is_far_back(history, revision):
        return None
    pin.kv.least_pinned = pin.revision      # its own root shares items with the store
    history.seek(revision, &at)
    while (e := history.read(&at)) != NULL:
        at.offset += e.size
        key = e.data[:e.key_size]
        if key not in restored:
            restored.add(key)
            undo(pin, e, pin.entry(key) is not None)
    pin.revision = revision
    return pin


cdef bint is_far_back(History history, uint64_t revision) except -1:
    cdef const Edit *e
    cdef Position at
    cdef size_t size = 0
    history.seek(revision, &at)
    while size <= BRIEF_BYTES and (e := history.read(&at)) != NULL:
        at.offset += e.size
        size += e.size
    return size > BRIEF_BYTES


cdef int undo(Pin pin, const Edit *e, bint exists) except -1:
    """Give a key in the pin's own copy of the tree the state that it had before a change."""
    cdef Item *item
    pin.count += <size_t>(e.before_size != NONE) - exists
    if e.before_size == NONE:
        if tree_remove(&pin.root, e.data, e.key_size) < 0:
            raise MemoryError
        return 0
    item = item_new(e.data, e.key_size, value_before(e), e.before_size)
    if item == NULL:
        raise MemoryError
    item.create_revision = e.create_revision
    item.mod_revision = e.mod_revision
    item.version = e.version
    item.lease = e.before_lease
    if tree_insert(&pin.root, item) < 0:
        item_drop(item)
        raise MemoryError
    return 0
