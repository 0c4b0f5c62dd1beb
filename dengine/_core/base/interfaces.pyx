"""Abstract base classes of the core's interfaces, and the named tuples returned to users."""
from collections import namedtuple

# mod_revision is the revision of the key's last change; revision is the store's at the read.
Entry = namedtuple("Entry", "value mod_revision revision", module="dengine")
# value is None if the key was deleted. previous is the prior value, if the watch requested it.
Change = namedtuple("Change", "key value revision previous", defaults=(None,), module="dengine")
# changes is a tuple with one Change per key changed at this revision.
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
