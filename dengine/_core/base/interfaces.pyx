"""The borders that are classes: where a result goes, one connection; what users are given whole."""
from collections import namedtuple

# value: bytes. mod_revision: when the key was last changed. revision: of the store when it was
# read.
Entry = namedtuple("Entry", "value mod_revision revision", module="dengine")
# value: bytes; None: the key was deleted. previous: the value before, where it is asked for.
Change = namedtuple("Change", "key value revision previous", defaults=(None,), module="dengine")
# changes: a tuple, one for each key that was changed at this revision.
Event = namedtuple("Event", "revision changes", module="dengine")


cdef class Waiter:
    cdef int done(self, const Outcome *outcome) except -1:
        raise NotImplementedError


cdef class Link:
    cdef int send(self, const iovec *parts, int n) except -1:
        raise NotImplementedError

    cdef int close(self) except -1:
        raise NotImplementedError


cdef class Work:
    cpdef bint step(self) except -1:
        raise NotImplementedError

    cpdef int close(self) except -1:
        raise NotImplementedError
