# The futures that calls give: one that is finished when it is made, and one that waits.
#
# asyncio's own costs more than all the rest of a read: it asks its loop for the debug mode, is made
# and resolved by Python calls, and wakes each task by a handle of its own. Whoever is given one of
# these need not know: the tests ask both kinds the same.
cimport cython


@cython.final
cdef class Answered:
    cdef object value
    cdef object loop                            # the caller's; None only if Python called __new__
    cdef object __weakref__
    cdef public bint _asyncio_future_blocking   # asyncio's protocol: what has it is a future


cdef inline Answered answered(object loop, object value):
    cdef Answered future = Answered.__new__(Answered)
    future.loop = loop
    future.value = value
    return future


@cython.final
cdef class Common:
    # What all futures of one loop share.
    cdef object loop
    cdef object finished                        # one of asyncio's, which a task takes at a glance
    cdef object get_loop                        # its method


@cython.final
cdef class Expected:
    # It knows the usual case itself: one callback, and a result. For all else (an exception, to be
    # cancelled, more callbacks, attributes) it makes a future of asyncio, and stands for that.
    cdef Common common
    cdef bytes key                              # of a read that waits with others; else None
    cdef object value                           # until then what that read gives for a missing key
    cdef object callback                        # None: there is none, or it was called
    cdef object context                         # of the callback
    cdef object whole                           # asyncio's; None
    cdef object __weakref__
    cdef bint waits                             # it has no result yet, or `whole` knows
    cdef public bint _asyncio_future_blocking

    # Gives it its result. True: the caller owes it `call_back`, in its loop and outside of tasks.
    cdef bint finish(self, object value) except -1
    cdef int call_back(self) except -1
    cdef object become_whole(self)


cdef inline Expected expected(Common common):
    cdef Expected future = Expected.__new__(Expected)
    future.common = common
    future.waits = True
    return future
