"""Lets the exceptions of signal handlers pass through code that catches errors of its own.

Ctrl-C and the time limits of task queues raise at any point of a call, and with any class. An
`except` clause that could take one for an error of a socket or a validator calls `pass_interrupt`.

Our own waits end with a return value, or with a watch's marked TimeoutError, and catch no other.
Common paths must have no finalizer in Python, which would swallow the exception. A handler that
deletes or rebinds its frame argument is not recognized.
"""

from __future__ import annotations

from contextlib import suppress
from types import FrameType, TracebackType

CO_VARARGS = 4  # as in `inspect`, which is slow to import


def pass_interrupt(error: BaseException) -> None:
    """Raise the exception of a signal handler, if `error` is one or was converted from one."""
    # Reading the variables of the frame that has caught the error would put both into a cycle.
    catching = error.__traceback__ and error.__traceback__.tb_frame
    for each in (error, error.__cause__):
        trace = None if each is None else each.__traceback__
        while each is not None and trace is not None:
            if trace.tb_frame is not catching and _is_handler(trace.tb_frame):
                raise each
            trace = trace.tb_next


def pass_time_limit(error: BaseException) -> None:
    """The same, around calls without a timeout of their own. gevent raises one without a signal."""
    pass_interrupt(error)
    if isinstance(error, TimeoutError) and error.errno is None:
        raise error


class ignoring(suppress):
    """Like `contextlib.suppress`, but never for the exception of a signal handler."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        if error is not None:
            pass_interrupt(error)
        return super().__exit__(kind, error, trace)


def watch_timeout() -> TimeoutError:
    """Return the error of a watch that has had no event, marked for `ignoring_watch_timeout`."""
    error = TimeoutError("timed out waiting for a change; the watch is still open")
    vars(error)["_of_watch"] = True
    return error


class ignoring_watch_timeout(suppress):
    """Suppresses that error and the given ones, but no caller's time limit of whatever origin."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        return hasattr(error, "_of_watch") or super().__exit__(kind, error, trace)


def _is_handler(frame: FrameType) -> bool:
    """Python passes a handler the frame that it has interrupted, which no ordinary call does."""
    code = frame.f_code
    count = code.co_argcount + code.co_kwonlyargcount
    if code.co_flags & CO_VARARGS:
        count += 1
    names = code.co_varnames[:count]
    return frame.f_back is not None and any(
        each is frame.f_back
        for value in map(frame.f_locals.get, names)
        for each in (value[:4] if type(value) is tuple else (value,))
    )
