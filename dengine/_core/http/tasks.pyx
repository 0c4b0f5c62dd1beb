"""A lightweight replacement for asyncio.Task, for request handlers.

A handler cannot tell the difference: it has its own context, can be cancelled, and can use
`asyncio.timeout`. But this task is not a future and is missing from `asyncio.all_tasks`, so its
owner must cancel it before the loop stops. It uses asyncio's interface for third-party tasks.
"""
import asyncio

cimport cython
from cpython.contextvars cimport PyContext_CopyCurrent, PyContext_Enter, PyContext_Exit
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF

cdef extern from "Python.h":
    int PYGEN_RETURN
    int PyIter_Send(object iterator, object value, PyObject **result) except -1

cdef object enter_task = asyncio._enter_task, leave_task = asyncio._leave_task


@cython.final
cdef class Tasks:
    cdef object loop
    cdef list new               # tasks that have not started; if any, `run` is scheduled

    def __cinit__(self, loop):
        self.loop = loop
        self.new = []

    def create_task(self, coroutine):
        cdef Task task = Task.__new__(Task)
        task.loop = self.loop
        task.coroutine = coroutine
        task.context = PyContext_CopyCurrent()
        if not self.new:
            self.loop.call_soon(self.run)
        self.new.append(task)
        return task

    def run(self):
        cdef Task task
        cdef list tasks = self.new
        self.new = []
        for task in tasks:
            PyContext_Enter(task.context)
            try:
                task.step()
            finally:
                PyContext_Exit(task.context)


@cython.final
cdef class Task:
    cdef object loop
    cdef object coroutine
    cdef object context
    cdef object waiter          # the future that the coroutine awaits, or None
    cdef bint must_cancel       # it was cancelled while it had no future to cancel
    cdef int cancellations      # calls of `cancel`, less those of `uncancel`

    def __call__(self, future):
        self.step()

    def cancel(self):
        self.cancellations += 1
        if self.waiter is None or not self.waiter.cancel():
            self.must_cancel = True

    def cancelling(self):
        return self.cancellations

    def uncancel(self):
        self.cancellations -= 1
        return self.cancellations

    cdef int step(self) except -1:
        enter_task(self.loop, self)
        try:
            self.advance()
        except (StopIteration, asyncio.CancelledError):
            pass
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            self.loop.call_exception_handler({"message": "a handler failed", "exception": error})
        finally:
            leave_task(self.loop, self)
        return 0

    cdef int advance(self) except -1:
        """Run the coroutine until it waits or ends. It fetches a future's result itself."""
        cdef PyObject *result
        cdef bint ended = False
        self.waiter = None
        if self.must_cancel:
            self.must_cancel = False
            future = self.coroutine.throw(asyncio.CancelledError())
        else:
            ended = PyIter_Send(self.coroutine, None, &result) == PYGEN_RETURN
            future = <object>result
            Py_DECREF(future)
        if ended:
            return 0
        # The coroutine yielded without a future, as asyncio.sleep(0) does.
        if future is None:
            self.loop.call_soon(self, None, context=self.context)
            return 0
        future._asyncio_future_blocking = False
        future.add_done_callback(self, context=self.context)
        self.waiter = future
        if self.must_cancel and future.cancel():
            self.must_cancel = False
        return 0
