# The arguments `consistency` and `timeout` of the compiled calls. Invalid ones raise ArgumentError.
from libc.stdint cimport uint64_t

cdef int parse_policy(object name) except -1
cdef uint64_t microseconds(object timeout) except? 0


cdef inline int check_read(object consistency, object timeout) except -1:
    """Validate the arguments of an unshared Store's read, which is linearizable and never waits."""
    if consistency is not None:
        parse_policy(consistency)
    if timeout is not None:
        microseconds(timeout)
    return 0
