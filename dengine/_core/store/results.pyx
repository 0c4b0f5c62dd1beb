"""Collects results and delivers them to their waiters. See results.pxd."""
cimport cython
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.stdlib cimport free

from dengine._core.base.histogram cimport count, count_many
from dengine._core.base.interfaces cimport OK, RENEWAL, UNAVAILABLE, unlikely
from dengine._core.base.memory cimport grown
from dengine._core.store.command cimport GET


@cython.final
cdef class Results:
    def __dealloc__(self):
        cdef size_t i
        for i in range(self.count):
            Py_DECREF(<object>self.items[i].waiter)
        free(self.items)

    cdef int add(self, PyObject *waiter, int status, uint64_t revision) except -1:
        cdef Outcome outcome
        outcome.status = status
        outcome.revision = revision
        outcome.number = 0
        return self.add_outcome(waiter, &outcome)

    cdef int add_outcome(self, PyObject *waiter, const Outcome *outcome) except -1:
        if unlikely(self.count == self.capacity):
            self.items = <Result *>grown(self.items, self.count + 1, &self.capacity,
                                         sizeof(Result), 256)
        cdef Result *r = &self.items[self.count]
        r.waiter = waiter
        r.outcome = outcome[0]
        self.count += 1
        return 0

    cdef int add_status(self, Waiter waiter, int status) except -1:
        Py_INCREF(waiter)
        return self.add(<PyObject *>waiter, status, 0)

    cdef int refuse_reads(self, int status) noexcept:
        cdef size_t i
        for i in range(self.count):
            if (<Waiter>self.items[i].waiter).op == GET and self.items[i].outcome.status == OK:
                self.items[i].outcome.status = status
        return 0

    cdef void measure(self, const Result *r, uint64_t now_us) noexcept:
        """Record the latency of a request, including one that timed out.

        Rejections are excluded, since a node that rejects everything would otherwise look fast.
        """
        cdef uint64_t took_us = now_us - (<Waiter>r.waiter).begun_us
        if r.outcome.status > UNAVAILABLE:
            return
        if (<Waiter>r.waiter).op != GET:
            count(&self.writes, took_us)
        elif (<Waiter>r.waiter).policy != RENEWAL:
            count_many(&self.reads, took_us, 1 + (<Waiter>r.waiter).others)

    cdef size_t deliver(self, uint64_t now_us) except? 0:
        """Deliver all results and return their count. Results added meanwhile start a new batch."""
        cdef Result *items = self.items
        cdef size_t i, n = self.count, capacity = self.capacity
        cdef object failed = None
        if n == 0:
            return 0
        self.items = NULL
        self.count = 0
        self.capacity = 0
        for i in range(n):
            self.measure(&items[i], now_us)
            try:
                (<Waiter>items[i].waiter).done(&items[i].outcome)
            except BaseException as error:
                failed = error
            Py_DECREF(<object>items[i].waiter)
        if self.items == NULL:                  # keep the array for the next batch
            self.items = items
            self.capacity = capacity
        else:
            free(items)
        if failed is not None:
            raise failed
        return n
