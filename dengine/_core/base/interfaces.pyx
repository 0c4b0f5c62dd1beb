"""Abstract base classes of the core's interfaces."""


cdef class Waiter:
    cdef int done(self, const Outcome *outcome) except -1:
        raise NotImplementedError

    cdef tuple origin(self):
        return None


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
