"""Lightweight replacements for asyncio.Future. See future.pxd."""
cimport cython
from cpython.contextvars cimport PyContext_CopyCurrent, PyContext_Enter, PyContext_Exit
from cpython.object cimport PyObject, PyObject_GenericGetAttr
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.string cimport strcmp

from reprlib import repr as shortened
from sys import intern

cdef extern from "Python.h":
    ctypedef struct PyMethodDef:
        const char *ml_name

    ctypedef struct PyCFunctionObject:
        PyMethodDef *m_ml

    bint PyCFunction_Check(object)
    object PyMethod_New(object function, object instance)
    PyObject *PyThreadState_GetDict() noexcept          # borrowed, as are its items
    PyObject *PyDict_GetItemWithError(PyObject *, object) except? NULL

from dengine import _later as later

cdef object get_running_loop = None


cdef object running_loop_marker():
    """Return asyncio's per-thread marker of the running loop, or None.

    The same marker implies the same loop. This avoids get_running_loop(), which makes a system
    call every time in CPython 3.11.
    """
    cdef PyObject *thread_dict = PyThreadState_GetDict()
    cdef PyObject *marker = NULL
    if thread_dict != NULL:
        marker = PyDict_GetItemWithError(thread_dict, "__asyncio_running_event_loop__")
    return None if marker == NULL else <object>marker


cdef object running_loop():
    global get_running_loop
    # Look it up on first use, because a Store loads this module and must not import asyncio.
    if get_running_loop is None:
        get_running_loop = later.asyncio.get_running_loop
    try:
        return get_running_loop()
    except RuntimeError:
        raise RuntimeError("no running event loop; call an Engine from an `async def`, or use a "
                           "blocking Store or Client") from None


@cython.final
@cython.freelist(16)
cdef class DoneFuture:
    """Behaves like a done asyncio.Future, including for isinstance()."""

    def __init__(self):
        raise TypeError("cannot create this future directly; use loop.create_future()")

    @property
    def __class__(self):
        return later.asyncio.Future

    def __await__(self):
        return self                             # an exhausted iterator; see `done_send`

    def __iter__(self):
        return self

    def result(self):
        return self.value

    def exception(self):
        return None

    def done(self):
        return True

    def cancelled(self):
        return False

    def cancel(self, msg=None):
        """Return False, since the future is already done."""
        return False

    def get_loop(self):
        return self.loop

    def add_done_callback(self, fn, /, *, context=None):
        """Schedule `fn` on the loop."""
        self.loop.call_soon(fn, self, context=context)

    def remove_done_callback(self, fn, /):
        """Return 0, since callbacks are scheduled as soon as they are added."""
        return 0

    def set_result(self, result, /):
        raise later.asyncio.InvalidStateError("invalid state")

    def set_exception(self, exception, /):
        raise later.asyncio.InvalidStateError("invalid state")

    def __repr__(self):
        return f"<Future finished result={shortened(self.value)}>"


@cython.final
cdef class LoopState:
    def __cinit__(self, loop):
        self.loop = loop
        self.finished = loop.create_future()
        self.finished.set_result(None)
        self.get_loop = self.finished.get_loop


@cython.final
@cython.freelist(256)
cdef class PendingFuture:
    """Behaves like an asyncio.Future, including for isinstance()."""

    def __init__(self):
        raise TypeError("cannot create this future directly; use loop.create_future()")

    def __getattribute__(self, name):
        """Look up an attribute, with fast paths for the three that a task reads on every wait.

        Unknown names, such as private ones used by asyncio and libraries, go to the delegate.
        """
        if name is BLOCKING:
            return self._asyncio_future_blocking
        if self.loop_state is None:
            raise AttributeError("the future is not initialized")
        if name is GET_LOOP:
            return self.loop_state.get_loop
        if name is ADD:
            return PyMethod_New(ADD_CALLBACK, self)
        try:
            return PyObject_GenericGetAttr(self, name)
        except AttributeError:
            return getattr(self.get_delegate(), name)

    def __setattr__(self, name, value):
        if name is BLOCKING or name == BLOCKING:
            self._asyncio_future_blocking = value
        else:
            setattr(self.get_delegate(), name, value)

    def __delattr__(self, name):
        delattr(self.get_delegate(), name)

    @property
    def __class__(self):
        return later.asyncio.Future

    def __await__(self):
        return iter(self.get_delegate())        # explicit calls only; `await` uses `pending_send`

    def __iter__(self):
        return iter(self.get_delegate())

    cdef bint finish(self, object value) except -1:
        if self.delegate is not None:
            # The delegate is already done if the caller has cancelled it.
            if not self.delegate.done():
                self.delegate.set_result(value)
            return False
        if not self.pending:
            return False
        self.pending = False
        self.value = value
        return self.callback is not None

    cdef int run_callback(self) except -1:
        """Run the callback the way an asyncio.Handle would."""
        callback = self.callback
        context = self.context
        self.callback = self.context = None
        try:
            PyContext_Enter(context)
            try:
                callback(self.loop_state.finished if is_task_wakeup(callback) else self)
            finally:
                PyContext_Exit(context)
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            self.loop_state.loop.call_exception_handler(
                {"message": f"Exception in callback {callback!r}", "exception": error})
        return 0

    cdef object get_delegate(self):
        if self.delegate is None:
            self.delegate = self.get_loop().create_future()
            if not self.pending:
                self.delegate.set_result(self.value)
            elif self.callback is not None:
                self.delegate.add_done_callback(Relay(self.callback, self), context=self.context)
                self.callback = self.context = None
        return self.delegate

    def result(self):
        return self.get_delegate().result() if self.pending else self.value

    def exception(self):
        return self.get_delegate().exception() if self.pending else None

    def done(self):
        return not self.pending or (self.delegate is not None and self.delegate.done())

    def cancelled(self):
        return self.delegate is not None and self.delegate.cancelled()

    def cancel(self, msg=None):
        return self.pending and self.get_delegate().cancel(msg)

    def get_loop(self):
        return self.loop_state.loop

    def add_done_callback(self, fn, /, *, context=None):
        if context is None:
            context = PyContext_CopyCurrent()
        if self.pending and self.delegate is None and self.callback is None:
            self.callback = fn
            self.context = context
        else:
            self.get_delegate().add_done_callback(Relay(fn, self), context=context)

    def remove_done_callback(self, fn, /):
        return self.get_delegate().remove_done_callback(Relay(fn, self)) if self.pending else 0

    def set_result(self, result, /):
        if self.delegate is not None or not self.pending:
            self.get_delegate().set_result(result)
        elif self.finish(result):
            self.loop_state.loop.call_soon(self.callback, self, context=self.context)
            self.callback = self.context = None

    def set_exception(self, exception, /):
        self.get_delegate().set_exception(exception)

    def __repr__(self):
        if self.delegate is not None:
            return repr(self.delegate)
        return "<Future pending>" if self.pending else repr(done_future(None, self.value))


cdef object ADD_CALLBACK = PendingFuture.add_done_callback
cdef str BLOCKING = intern("_asyncio_future_blocking"), GET_LOOP = intern("get_loop")
cdef str ADD = intern("add_done_callback")


def run_callbacks(list futures):
    """Run the callbacks of `futures` in order. Must be called in their event loop."""
    cdef Py_ssize_t i = 0
    try:
        for i in range(len(futures)):
            (<PendingFuture?>futures[i]).run_callback()
    except BaseException:
        # The exception stops the loop. It may be run again, and must then call the rest.
        futures[i].get_loop().call_soon(run_callbacks, futures[i + 1:])
        raise


cdef inline bint is_task_wakeup(object callback) noexcept:
    """Return whether this is a Task's wake-up callback, which only checks for an exception."""
    return PyCFunction_Check(callback) and strcmp(
        (<PyCFunctionObject *>callback).m_ml.ml_name, b"task_wakeup") == 0


@cython.final
cdef class Relay:
    """A callback on the delegate that passes the PendingFuture to the real callback."""
    cdef object callback
    cdef PendingFuture future

    def __cinit__(self, callback, PendingFuture future):
        self.callback = callback
        self.future = future

    def __call__(self, delegate):
        self.callback(self.future)

    def __eq__(self, other):
        return type(other) is Relay and self.callback == (<Relay>other).callback

    def __repr__(self):
        return repr(self.callback)


# `await` is implemented by two type slots that Cython does not expose. CPython 3.11 gets the value
# from am_send. Later versions use tp_iternext, which returns it in a StopIteration. Setting the
# exception directly avoids a traceback, which would cost more than the read.
cdef extern from "Python.h":
    ctypedef enum PySendResult:
        PYGEN_RETURN
        PYGEN_ERROR
        PYGEN_NEXT

    ctypedef struct PyAsyncMethods:
        PyObject *(*am_await)(PyObject *) noexcept
        PySendResult (*am_send)(PyObject *, PyObject *, PyObject **) except PYGEN_ERROR

    ctypedef struct PyTypeObject:
        PyAsyncMethods *tp_as_async
        PyObject *(*tp_iternext)(PyObject *) except NULL

    PyObject *PyObject_SelfIter(PyObject *) noexcept
    void PyErr_SetObject(object, object) noexcept


cdef PySendResult done_send(PyObject *future, PyObject *sent, PyObject **result) except PYGEN_ERROR:
    value = (<DoneFuture>future).value
    Py_INCREF(value)
    result[0] = <PyObject *>value
    return PYGEN_RETURN


cdef PyObject *done_next(PyObject *future) except NULL:
    PyErr_SetObject(StopIteration, StopIteration((<DoneFuture>future).value))
    return NULL


cdef PySendResult pending_send(PyObject *future, PyObject *sent,
                               PyObject **result) except PYGEN_ERROR:
    cdef PendingFuture self = <PendingFuture>future
    cdef bint pending = self.pending and (self.delegate is None or not self.delegate.done())
    result[0] = NULL
    if pending:
        self._asyncio_future_blocking = True
    value = self if pending else self.delegate.result() if self.pending else self.value
    Py_INCREF(value)
    result[0] = <PyObject *>value
    return PYGEN_NEXT if pending else PYGEN_RETURN


cdef PyObject *pending_next(PyObject *future) except NULL:
    cdef PyObject *result
    if pending_send(future, NULL, &result) == PYGEN_NEXT:
        return result
    value = <object>result
    Py_DECREF(value)
    PyErr_SetObject(StopIteration, StopIteration(value))
    return NULL


cdef PyTypeObject *kind = <PyTypeObject *><PyObject *>DoneFuture
kind.tp_as_async.am_send = done_send
kind.tp_iternext = done_next
kind = <PyTypeObject *><PyObject *>PendingFuture
kind.tp_as_async.am_await = PyObject_SelfIter
kind.tp_as_async.am_send = pending_send
kind.tp_iternext = pending_next
