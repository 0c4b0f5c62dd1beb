# Results that are delivered to their waiters in one batch, after the state has changed.
cimport cython
from libc.stdint cimport uint64_t

from cpython.ref cimport PyObject

from dengine._core.base.histogram cimport Histogram
from dengine._core.base.interfaces cimport Outcome, Waiter

ctypedef struct Result:
    PyObject *waiter            # one reference
    Outcome outcome


@cython.final
cdef class Results:
    cdef Result *items
    cdef size_t count
    cdef size_t capacity
    # Latency from accepting a request to its response, excluding immediate rejections.
    cdef Histogram writes
    cdef Histogram reads        # includes reads served immediately: see `count_instant`

    # These two steal the reference to the waiter.
    cdef int add(self, PyObject *waiter, int status, uint64_t revision) except -1
    cdef int add_outcome(self, PyObject *waiter, const Outcome *outcome) except -1
    cdef int add_status(self, Waiter waiter, int status) except -1      # takes a new reference
    # Fail the queued successful reads, because the store has since become unusable.
    cdef int refuse_reads(self, int status) noexcept
    cdef size_t deliver(self, uint64_t now_us) except? 0
    cdef void measure(self, const Result *r, uint64_t now_us) noexcept
