"""Items of a range as JSON, many in one call. It decides how many, and what stands between them."""
from libc.stdlib cimport free

from dengine._core.base.interfaces cimport Item
from dengine._core.http.response cimport Out, cut, put, put_item
from dengine._core.store.scan cimport KEYS, Scan


def listing(Scan scan not None, size_t most, size_t most_bytes, bint lines=False) -> bytes:
    """The next items as JSON objects with commas between them or, as `lines`, each with a line end.

    They are at most so many, and end with the one that reaches so many bytes.
    """
    cdef Out out = Out(NULL, 0, 0)
    cdef const Item *item
    try:
        while most > 0 and out.size < most_bytes:
            item = scan.step()
            if item == NULL:
                break
            if out.size > 0 and not lines:
                put(&out, b",", 1)
            put_item(&out, item, scan.part != KEYS)
            if lines:
                put(&out, b"\n", 1)
            most -= 1
        return cut(&out, 0)
    finally:
        free(out.data)
