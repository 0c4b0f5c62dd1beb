# What is told to waiters after the state has changed, in one batch.
cimport cython
from libc.stdint cimport uint64_t

from cpython.ref cimport PyObject

from dengine._core.base.interfaces cimport Outcome, Waiter
from dengine._core.base.histogram cimport Histogram

ctypedef struct Result:
    PyObject *waiter            # one reference
    Outcome outcome


@cython.final
cdef class Results:
    cdef Result *items
    cdef size_t count
    cdef size_t capacity
    # From the moment a request was taken to its answer. What was refused at once is in neither.
    cdef Histogram writes
    cdef Histogram reads        # also those that never came here: see `count_instant`

    # Takes over the reference to the waiter.
    cdef int add(self, PyObject *waiter, int status, uint64_t revision) except -1
    cdef int add_outcome(self, PyObject *waiter, const Outcome *outcome) except -1
    cdef int tell(self, Waiter waiter, int status) except -1    # takes its own reference
    # The store fell apart after these were told that they may read it: they may not.
    cdef int refuse_reads(self, int status) noexcept
    cdef size_t deliver(self, uint64_t now_us) except? 0
    cdef void measure(self, const Result *r, uint64_t now_us) noexcept
