"""Converts the arguments `consistency` and `timeout`. See arguments.pxd."""
from dengine._core.base.interfaces cimport EVENTUAL, LEASE, LINEARIZABLE

from sys import intern

from dengine.errors import ArgumentError

cdef str LINEARIZABLE_NAME = intern("linearizable")
cdef enum:
    MAX_TIMEOUT_S = 999999      # a longer timeout is cut to this, so that it fits in a request


cdef int parse_policy(object name) except -1:
    if name is LINEARIZABLE_NAME:                           # fast path for the interned literal
        return LINEARIZABLE
    if name == "lease":
        return LEASE
    if name == "linearizable":
        return LINEARIZABLE
    if name == "eventual":
        return EVENTUAL
    raise ArgumentError(f"consistency must be one of linearizable, lease, eventual, not {name!r}")


cdef uint64_t microseconds(object timeout) except? 0:
    if not timeout >= 0:
        raise ArgumentError("timeout must be None or a number of seconds, 0 or greater, not "
                            f"{timeout!r}")
    return <uint64_t>(min(timeout, MAX_TIMEOUT_S) * 1e6)
