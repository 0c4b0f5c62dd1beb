# The compiled `put`, `delete` and `batch` of every Store and Engine, shared or not.
from libc.stdint cimport uint8_t

from dengine._core.base.interfaces cimport unlikely

# Whether the process was forked since the last `check_fork`. A pthread_atfork handler sets it,
# because uWSGI forks without running Python's hooks.
cdef bint has_forked

cdef int handle_fork() except -1


cdef inline int check_fork() except -1:
    """Give up the nodes that this process has inherited, if it was forked since the last call."""
    return handle_fork() if unlikely(has_forked) else 0


cdef class WriteCalls:
    # A subclass implements `send`, `check_open` and `_commit(write, timeout)`.
    cdef bint blocking          # writes return their results instead of futures

    # Submit a command that is not a transaction. The result is whether a deleted key existed, or
    # else the new revision. `key` and `revision` are the condition, if the command has one.
    cdef object send(self, uint8_t op, bytes command, bytes key, object revision, object timeout)
    cdef object send_put(self, bytes key, bytes value, object timeout)
    cdef int check_open(self) except -1
