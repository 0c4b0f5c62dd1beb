"""A bounded queue whose lines are delivered in order by a background thread.

Producers never block, however slow the consumer is. When the queue is full, the oldest lines are
dropped and the consumer receives their count.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from dengine._system.threads import start_thread

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")
MAX_LINES = 1000  # maximum queued lines
IDLE_S = 1.0  # the thread exits after this long without a line
FORK_S = 0.2  # how long a fork waits for a delivery in progress, which may hold locks


class LogQueue(Generic[T]):
    """Calls `deliver(line, lost)` for each line, where `lost` lines were dropped just before it.

    `deliver` must handle its own errors. A queue lives as long as its process.
    """

    def __init__(self, deliver: Callable[[T, int], None], name: str) -> None:
        self._deliver = deliver
        self._name = name
        self._reset()
        os.register_at_fork(  # the child discards the parent's lines
            before=self.before_fork, after_in_parent=self.after_fork, after_in_child=self._reset
        )

    def _reset(self) -> None:
        self._lines: deque[T] = deque()
        self._lost = 0
        self._queued = self._processed = 0  # totals; dropped lines count as processed
        self.late = False  # a wait timed out; skip further waits until the queue drains
        self._changed = threading.Condition()  # reentrant, since a signal handler may log
        self.delivering = threading.RLock()  # also held by those who deliver without the queue
        self._thread: threading.Thread | None = None
        self._keeps_thread = False

    def put(self, line: T) -> None:
        """Queue a line without blocking."""
        with self._changed:
            self._lines.append(line)
            self._queued += 1
            if len(self._lines) > MAX_LINES:
                self._lines.popleft()
                self._lost += 1
                self._processed += 1
            self._start_thread()
            self._changed.notify_all()

    def keep_thread(self) -> None:
        """Start the thread now, and keep it even while there are no lines."""
        with self._changed:
            self._keeps_thread = True
            self._start_thread()

    def _start_thread(self) -> None:
        if self._thread is None:
            thread = threading.Thread(target=self._run, name=self._name, daemon=True)
            try:
                start_thread(thread)
            except RuntimeError:  # out of threads; the next put() or wait() retries
                return
            self._thread = thread

    @property
    def behind(self) -> bool:
        """Whether any line is still undelivered."""
        return self._processed < self._queued

    def wait(self, seconds: float) -> bool:
        """Wait until all lines queued so far are delivered. Return False on timeout."""
        if threading.current_thread() is self._thread:
            return False
        with self._changed:
            idle = self._thread is None
            target = self._queued
            if not idle and not self.late:
                self.late = not self._changed.wait_for(lambda: self._processed >= target, seconds)
        while idle and self._next(0):  # no thread, so deliver the lines here
            continue
        return self._processed >= target

    def _run(self) -> None:
        try:
            while self._next(IDLE_S):
                continue
        finally:  # a handler may end the thread; the next line starts a new one
            with self._changed:
                if self._thread is threading.current_thread():
                    self._thread = None

    def _next(self, within_s: float) -> bool:
        """Deliver one line. Return False, which ends the thread, if none arrives in time."""
        with self._changed:
            if not self._lines:
                self.late = False
                if within_s:
                    self._changed.wait_for(lambda: self._lines, within_s)
                    self._changed.wait_for(lambda: self._lines or not self._keeps_thread)
            if not self._lines:
                self._thread = None
                return False
            line = self._lines.popleft()
            lost, self._lost = self._lost, 0
        try:
            with self.delivering:
                self._deliver(line, lost)
        finally:
            with self._changed:
                self._processed += 1
                self._changed.notify_all()
        return True

    def before_fork(self) -> None:
        """Wait for the current delivery, since its locks would never be released in the child."""
        self.delivering.acquire(timeout=FORK_S)

    def after_fork(self) -> None:
        """Resume delivery in the parent."""
        with suppress(RuntimeError):  # this thread's wait timed out
            self.delivering.release()
