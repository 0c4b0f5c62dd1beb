"""Lines on their way to somebody who may not read: a thread of its own hands them over, in order.

It decides who waits: never who says something, however long the other side takes. The oldest lines
go where there are too many; their number is told. It does not know what a line is.
"""
from __future__ import annotations

import os
import threading
import weakref
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")
MOST = 1000  # that wait; the oldest make room
IDLE_S = 1.0  # without a line the thread ends
FORK_S = 0.2  # for a line under way to be handed over before a fork: it may hold locks

_all: weakref.WeakSet[Spool[object]] = weakref.WeakSet()


class Spool(Generic[T]):
    """`deliver(line, lost)` is called for one line after the other; `lost` were dropped before it.
    It handles its own errors."""

    def __init__(self, deliver: Callable[[T, int], None], name: str) -> None:
        self._deliver = deliver
        self._name = name
        self._reset()
        _all.add(self)  # type: ignore[arg-type]

    def _reset(self) -> None:
        self._lines: deque[T] = deque()
        self._lost = 0
        self._came = self._gone = 0  # lines so far; lost ones are gone
        self.late = False  # somebody waited in vain: until all is delivered nobody else does
        self._changed = threading.Condition()  # reentrant: a signal's handler may say something
        self._delivering = threading.RLock()
        self._thread: threading.Thread | None = None

    def put(self, line: T) -> None:
        """Returns at once."""
        with self._changed:
            self._lines.append(line)
            self._came += 1
            if len(self._lines) > MOST:
                self._lines.popleft()
                self._lost += 1
                self._gone += 1
            if self._thread is None:
                thread = threading.Thread(target=self._run, name=self._name, daemon=True)
                try:
                    thread.start()
                except RuntimeError:  # no more threads: the next line tries again, or `wait`
                    return
                self._thread = thread
            self._changed.notify_all()

    @property
    def behind(self) -> bool:
        """Is something not delivered yet?"""
        return self._gone < self._came

    def wait(self, seconds: float) -> bool:
        """Until all that was put is delivered. False: not in time."""
        if threading.current_thread() is self._thread:
            return False
        with self._changed:
            idle = self._thread is None
            target = self._came
            if not idle and not self.late:
                self.late = not self._changed.wait_for(lambda: self._gone >= target, seconds)
        while idle and self._next(0):  # the interpreter ends, or has no more threads
            continue
        return self._gone >= target

    def _run(self) -> None:
        try:
            while self._next(IDLE_S):
                continue
        finally:  # of a handler that ends its thread: the next line begins another
            with self._changed:
                if self._thread is threading.current_thread():
                    self._thread = None

    def _next(self, within_s: float) -> bool:
        """Delivers one line. False: none came, and the thread ends."""
        with self._changed:
            if not self._lines:
                self.late = False
                if within_s:
                    self._changed.wait_for(lambda: self._lines, within_s)
            if not self._lines:
                self._thread = None
                return False
            line, lost, self._lost = self._lines.popleft(), self._lost, 0
        try:
            with self._delivering:
                self._deliver(line, lost)
        finally:
            with self._changed:
                self._gone += 1
                self._changed.notify_all()
        return True

    def before_fork(self) -> None:
        """A lock that is held now would be held in the child for ever."""
        self._held = self._delivering.acquire(timeout=FORK_S)

    def after_fork(self, *, child: bool) -> None:
        """The lines are the parent's."""
        if child:
            self._reset()
        elif self._held:
            self._delivering.release()


def _before_fork() -> None:
    for spool in list(_all):
        spool.before_fork()


def _after_fork(*, child: bool) -> None:
    for spool in list(_all):
        spool.after_fork(child=child)


os.register_at_fork(before=_before_fork, after_in_parent=partial(_after_fork, child=False),
                    after_in_child=partial(_after_fork, child=True))
