"""Encodes the items of a range as JSON, a batch per call."""
from libc.stdlib cimport free

from dengine._core.base.interfaces cimport Item
from dengine._core.http.response cimport Out, pop_since, put, put_item
from dengine._core.store.scan cimport KEYS, Scan


def listing(Scan scan not None, size_t max_items, size_t max_bytes, bint lines=False) -> bytes:
    """Encode the next items as JSON objects, separated by commas or, with `lines`, one per line.

    Stops after `max_items`, or after the item that brings the output to `max_bytes`.
    """
    cdef Out out = Out(NULL, 0, 0)
    cdef const Item *item
    try:
        while max_items > 0 and out.size < max_bytes:
            item = scan.step()
            if item == NULL:
                break
            if out.size > 0 and not lines:
                put(&out, b",", 1)
            put_item(&out, item, scan.part != KEYS)
            if lines:
                put(&out, b"\n", 1)
            max_items -= 1
        return pop_since(&out, 0)
    finally:
        free(out.data)
