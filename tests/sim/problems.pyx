"""The responses that a node sends for problems, for tests that play the node's part."""
from libc.stdlib cimport free

from dengine._core.http.response cimport CLOSE, Out, Shape, put_problem


def problem(int which, bint head_only=False) -> bytes:
    """Return the complete response for a problem, with Connection: close."""
    cdef Out out = Out(NULL, 0, 0)
    try:
        put_problem(&out, Shape(CLOSE, head_only, False, NULL), which, 0)
        return out.data[:out.size]
    finally:
        free(out.data)
