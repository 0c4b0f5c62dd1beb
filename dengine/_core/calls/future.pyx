"""The futures of calls: see future.pxd. It decides what one says of itself, and whom it calls."""
cimport cython
from cpython.contextvars cimport PyContext_CopyCurrent, PyContext_Enter, PyContext_Exit
from cpython.object cimport PyObject, PyObject_GenericGetAttr
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.string cimport strcmp

from asyncio import Future, InvalidStateError
from reprlib import repr as shortened
from sys import intern

cdef extern from "Python.h":
    ctypedef struct PyMethodDef:
        const char *ml_name

    ctypedef struct PyCFunctionObject:
        PyMethodDef *m_ml

    bint PyCFunction_Check(object)
    object PyMethod_New(object function, object instance)


@cython.final
@cython.freelist(16)
cdef class Answered:
    """What a finished asyncio.Future is, and an instance of it to isinstance()."""

    def __init__(self):
        raise TypeError("a read makes these; for a future of your own use loop.create_future()")

    @property
    def __class__(self):
        return Future

    def __await__(self):
        return self                             # an iterator that ends at once: see below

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
        """False: it is too late."""
        return False

    def get_loop(self):
        return self.loop

    def add_done_callback(self, fn, /, *, context=None):
        """Called soon, by the loop."""
        self.loop.call_soon(fn, self, context=context)

    def remove_done_callback(self, fn, /):
        """0: each was handed to the loop when it was added."""
        return 0

    def set_result(self, result, /):
        raise InvalidStateError("invalid state")

    def set_exception(self, exception, /):
        raise InvalidStateError("invalid state")

    def __repr__(self):
        return f"<Future finished result={shortened(self.value)}>"


@cython.final
cdef class Common:
    def __cinit__(self, loop):
        self.loop = loop
        self.finished = loop.create_future()
        self.finished.set_result(None)
        self.get_loop = self.finished.get_loop


@cython.final
@cython.freelist(256)
cdef class Expected:
    """What an asyncio.Future is, and an instance of it to isinstance()."""

    def __init__(self):
        raise TypeError("a call makes these; for a future of your own use loop.create_future()")

    def __getattribute__(self, name):
        """A task asks for the first three each time that it waits. What this class does not have,
        such as the private names that asyncio and libraries use, asyncio's future may have."""
        if name is BLOCKING:
            return self._asyncio_future_blocking
        if self.common is None:
            raise AttributeError("no call has made this future")
        if name is GET_LOOP:
            return self.common.get_loop
        if name is ADD:
            return PyMethod_New(ADD_CALLBACK, self)
        try:
            return PyObject_GenericGetAttr(self, name)
        except AttributeError:
            return getattr(self.become_whole(), name)

    def __setattr__(self, name, value):
        if name is BLOCKING or name == BLOCKING:
            self._asyncio_future_blocking = value
        else:
            setattr(self.become_whole(), name, value)

    def __delattr__(self, name):
        delattr(self.become_whole(), name)

    @property
    def __class__(self):
        return Future

    def __await__(self):
        return iter(self.become_whole())        # where it is called by name: for `await` see below

    def __iter__(self):
        return iter(self.become_whole())

    cdef bint finish(self, object value) except -1:
        if self.whole is not None:
            if not self.whole.done():           # else it was cancelled
                self.whole.set_result(value)
            return False
        if not self.waits:
            return False
        self.waits = False
        self.value = value
        return self.callback is not None

    cdef int call_back(self) except -1:
        """As a handle of its loop would."""
        callback, context = self.callback, self.context
        self.callback = self.context = None
        try:
            PyContext_Enter(context)
            try:
                callback(self.common.finished if wakes_task(callback) else self)
            finally:
                PyContext_Exit(context)
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            self.common.loop.call_exception_handler(
                {"message": f"Exception in callback {callback!r}", "exception": error})
        return 0

    cdef object become_whole(self):
        if self.whole is None:
            self.whole = self.get_loop().create_future()
            if not self.waits:
                self.whole.set_result(self.value)
            elif self.callback is not None:
                self.whole.add_done_callback(Relay(self.callback, self), context=self.context)
                self.callback = self.context = None
        return self.whole

    def result(self):
        return self.become_whole().result() if self.waits else self.value

    def exception(self):
        return self.become_whole().exception() if self.waits else None

    def done(self):
        return not self.waits or (self.whole is not None and self.whole.done())

    def cancelled(self):
        return self.whole is not None and self.whole.cancelled()

    def cancel(self, msg=None):
        return self.waits and self.become_whole().cancel(msg)

    def get_loop(self):
        return self.common.loop

    def add_done_callback(self, fn, /, *, context=None):
        if context is None:
            context = PyContext_CopyCurrent()
        if self.waits and self.whole is None and self.callback is None:
            self.callback, self.context = fn, context
        else:
            self.become_whole().add_done_callback(Relay(fn, self), context=context)

    def remove_done_callback(self, fn, /):
        return self.become_whole().remove_done_callback(Relay(fn, self)) if self.waits else 0

    def set_result(self, result, /):
        if self.whole is not None or not self.waits:
            self.become_whole().set_result(result)
        elif self.finish(result):
            self.common.loop.call_soon(self.callback, self, context=self.context)
            self.callback = self.context = None

    def set_exception(self, exception, /):
        self.become_whole().set_exception(exception)

    def __repr__(self):
        if self.whole is not None:
            return repr(self.whole)
        return "<Future pending>" if self.waits else repr(answered(None, self.value))


cdef object ADD_CALLBACK = Expected.add_done_callback
cdef str BLOCKING = intern("_asyncio_future_blocking"), GET_LOOP = intern("get_loop")
cdef str ADD = intern("add_done_callback")


def call_back(list futures):
    """Runs in the futures' own loop: whoever waits for them goes on, one after the other."""
    cdef Py_ssize_t i = 0
    try:
        for i in range(len(futures)):
            (<Expected?>futures[i]).call_back()
    except BaseException:                       # it ends the loop, which may be run again
        futures[i].get_loop().call_soon(call_back, futures[i + 1:])
        raise


cdef inline bint wakes_task(object callback) noexcept:
    """That of asyncio's Task only asks its future whether it failed."""
    return PyCFunction_Check(callback) and strcmp(
        (<PyCFunctionObject *>callback).m_ml.ml_name, b"task_wakeup") == 0


@cython.final
cdef class Relay:
    """A callback of asyncio's future, which is given the one that stands for it."""
    cdef object callback
    cdef Expected future

    def __cinit__(self, callback, Expected future):
        self.callback = callback
        self.future = future

    def __call__(self, whole):
        self.callback(self.future)

    def __eq__(self, other):
        return type(other) is Relay and self.callback == (<Relay>other).callback

    def __repr__(self):
        return repr(self.callback)


# What `await` does, in two slots of the type that Cython has no names for. CPython 3.11 takes the
# value from the first; later ones use the second, where it comes in an exception. That needs no
# traceback, which costs more than the read.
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


cdef PySendResult end(PyObject *future, PyObject *sent, PyObject **result) except PYGEN_ERROR:
    value = (<Answered>future).value
    Py_INCREF(value)
    result[0] = <PyObject *>value
    return PYGEN_RETURN


cdef PyObject *end_by_exception(PyObject *future) except NULL:
    PyErr_SetObject(StopIteration, StopIteration((<Answered>future).value))
    return NULL


cdef PySendResult go_on(PyObject *future, PyObject *sent, PyObject **result) except PYGEN_ERROR:
    cdef Expected self = <Expected>future
    cdef bint waits = self.waits and (self.whole is None or not self.whole.done())
    result[0] = NULL
    if waits:
        self._asyncio_future_blocking = True
    value = self if waits else self.whole.result() if self.waits else self.value
    Py_INCREF(value)
    result[0] = <PyObject *>value
    return PYGEN_NEXT if waits else PYGEN_RETURN


cdef PyObject *go_on_by_exception(PyObject *future) except NULL:
    cdef PyObject *result
    if go_on(future, NULL, &result) == PYGEN_NEXT:
        return result
    value = <object>result
    Py_DECREF(value)
    PyErr_SetObject(StopIteration, StopIteration(value))
    return NULL


cdef PyTypeObject *kind = <PyTypeObject *><PyObject *>Answered
kind.tp_as_async.am_send = end
kind.tp_iternext = end_by_exception
kind = <PyTypeObject *><PyObject *>Expected
kind.tp_as_async.am_await = PyObject_SelfIter
kind.tp_as_async.am_send = go_on
kind.tp_iternext = go_on_by_exception
