# A FIFO queue of waiters. Unlike a list, it keeps its memory when empty. None of its operations
# runs Python code, so any thread that holds the GIL may push at any time.
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from libc.stdlib cimport free
from libc.string cimport memmove

from dengine._core.base.interfaces cimport Waiter, unlikely
from dengine._core.base.memory cimport grown

cdef enum:
    WAITING = 255               # instead of a Status: the write must wait

ctypedef struct Queue:          # zero-initialised means empty
    PyObject **waiters          # `count` owned references, starting at `first`
    size_t first
    size_t count
    size_t capacity


cdef inline int push(Queue *q, Waiter waiter) except -1:
    if unlikely(q.first + q.count == q.capacity):
        if q.first > q.count:
            memmove(q.waiters, q.waiters + q.first, q.count * sizeof(PyObject *))
            q.first = 0
        else:
            q.waiters = <PyObject **>grown(q.waiters, q.capacity + 1, &q.capacity,
                                           sizeof(PyObject *), 16)
    Py_INCREF(waiter)
    q.waiters[q.first + q.count] = <PyObject *>waiter
    q.count += 1
    return 0


cdef inline PyObject *front(const Queue *q) noexcept:
    """Return a borrowed reference to the oldest waiter."""
    return q.waiters[q.first]


cdef inline Waiter oldest(const Queue *q):
    return <Waiter>q.waiters[q.first]


cdef inline Waiter newest(const Queue *q):
    return <Waiter>q.waiters[q.first + q.count - 1]


cdef inline Waiter pop(Queue *q):
    """Remove and return the oldest waiter. The queue must not be empty."""
    cdef Waiter waiter = oldest(q)
    Py_DECREF(waiter)
    q.count -= 1
    q.first = q.first + 1 if q.count else 0
    return waiter


cdef inline int queue_free(Queue *q) except -1:
    while q.count:
        pop(q)
    free(q.waiters)
    return 0
