# Lightweight replacements for asyncio.Future: one that is created done, and one that is pending.
#
# An asyncio.Future costs more than the rest of a read: it queries the loop's debug mode, is created
# and resolved through Python calls, and wakes each task with a separate handle. Callers cannot tell
# the difference; the same tests run against these classes and asyncio's.
cimport cython


@cython.final
cdef class DoneFuture:
    cdef object value
    cdef object loop                            # the caller's; None if Python called __new__
    cdef object __weakref__
    cdef public bint _asyncio_future_blocking   # asyncio recognises futures by this attribute


cdef inline DoneFuture done_future(object loop, object value):
    cdef DoneFuture future = DoneFuture.__new__(DoneFuture)
    future.loop = loop
    future.value = value
    return future


@cython.final
cdef class LoopState:
    # State shared by all futures of one event loop.
    cdef object loop
    cdef object finished                        # a done asyncio.Future, for a task's fast path
    cdef object get_loop                        # its bound method


@cython.final
cdef class PendingFuture:
    # Handles the common case itself: one callback and a result. For anything else (exceptions,
    # cancellation, more callbacks, attributes) it creates an asyncio.Future and delegates to it.
    cdef LoopState loop_state
    cdef bytes key                              # key of a read in a ReadGroup, else None
    cdef object value                           # the result; while pending, that read's default
    cdef object callback                        # None if there is none or it has run
    cdef object context                         # the callback's context
    cdef object delegate                        # the asyncio.Future, or None
    cdef object __weakref__
    cdef bint pending                           # no result yet, or `delegate` has the state
    cdef public bint _asyncio_future_blocking

    # Set the result. If True is returned, the caller must call `run_callback` in the future's loop,
    # outside any task.
    cdef bint finish(self, object value) except -1
    cdef int run_callback(self) except -1
    cdef object get_delegate(self)


cdef inline PendingFuture pending_future(LoopState loop_state):
    cdef PendingFuture future = PendingFuture.__new__(PendingFuture)
    future.loop_state = loop_state
    future.pending = True
    return future


cdef object running_loop()                                      # raises RuntimeError
cdef object running_loop_marker()
