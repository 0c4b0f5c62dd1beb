"""Encodes watch events as server-sent events."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdlib cimport free

from dengine._core.http.response cimport Out, pop_since, put, put_field, put_number


def event_text(event, bint previous) -> bytes:
    """Encode a server-sent event. With `previous`, include the previous values."""
    cdef Out out = Out(NULL, 0, 0)
    cdef bint first = True
    try:
        put(&out, b"id: ", 4)
        put_number(&out, event.revision)
        put(&out, b"\ndata: [", 8)
        for key, value, revision, before in event.changes:
            put_bytes(&out, b"{\"key" if first else b",{\"key", key)
            put_bytes(&out, b",\"value", value)
            put(&out, b",\"revision\":", 12)
            put_number(&out, revision)
            if previous:
                put_bytes(&out, b",\"previous", before)
            put(&out, b"}", 1)
            first = False
        put(&out, b"]\n\n", 3)
        return pop_since(&out, 0)
    finally:
        free(out.data)


cdef int put_bytes(Out *out, bytes name, bytes value) except -1:
    """Write a JSON field; None becomes null."""
    if value is not None:
        return put_field(out, name, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
    put(out, name, len(name))
    return put(out, b"\":null", 6)
