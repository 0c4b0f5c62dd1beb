"""Runs another thread's action at each point of a call in turn, which makes a race repeatable.

    for point in switch_points():
        with dengine.open(...) as store, point(store.close):
            store.put("key", "value")

The loop ends with the first call that is over before it reaches its point.
"""

import gc
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from itertools import count
from typing import Any

from tests.campaigns.threads.switches import may_switch
from tests.support.processes import WAIT_S

# After this time the call goes on, as the action may need a lock that the call holds.
BLOCKED_S = 0.2
FREE_OBJECTS = 2100  # Python reuses up to 2,000 tuples, and that starts no collection


class Point:
    """One point of a call. Call it with the action to get a context manager."""

    def __init__(self, number: int, hook: Callable[[Callable[[], None]], Any]) -> None:
        self.number = number
        self.hook = hook
        self.is_reached = False

    @contextmanager
    def __call__(self, action: Callable[[], object], *, here: bool = False) -> Iterator[None]:
        """With `here`, the action runs in the calling thread, as a finalizer does."""
        visits, started = count(), []

        def visit() -> None:
            if next(visits) == self.number:
                self.is_reached = True
                if here:
                    action()
                else:
                    started.append(other.submit(action))
                    wait(started, BLOCKED_S)

        with ThreadPoolExecutor(1) as other:
            try:
                with self.hook(visit):
                    yield
            finally:
                for each in started:
                    each.result(WAIT_S)


def points(hook: Callable[[Callable[[], None]], Any]) -> Iterator[Point]:
    for number in count():
        yield (point := Point(number, hook))
        if not point.is_reached:
            return


def switch_points(within: str = "") -> Iterator[Point]:
    """Where CPython may switch threads, in all functions or in those of this name."""

    @contextmanager
    def hook(visit: Callable[[], None]) -> Iterator[None]:
        def profile(frame: Any, event: str, function: Any) -> None:
            code = frame.f_code
            is_wanted = code.co_qualname == within if within else code.co_filename != __file__
            if is_wanted and may_switch(frame, event, function):
                visit()

        sys.setprofile(profile)
        try:
            yield
        finally:
            sys.setprofile(None)

    return points(hook)


def collection_points() -> Iterator[Point]:
    """Each allocation that can start a collection. On Python 3.11, compiled code has them too."""

    @contextmanager
    def hook(visit: Callable[[], None]) -> Iterator[None]:
        thread, kept, threshold = threading.get_ident(), [], gc.get_threshold()

        def use_up_free_objects() -> None:
            kept.append([(i, i) for i in range(FREE_OBJECTS)])
            kept.append([([], {}, (i,), (i, i, i), slice(i)) for i in range(100)])

        def after_collection(phase: str, _: object) -> None:
            if phase == "stop" and threading.get_ident() == thread:
                visit()
                use_up_free_objects()

        use_up_free_objects()
        gc.callbacks.append(after_collection)
        gc.set_threshold(1, 1 << 30, 1 << 30)
        try:
            yield
        finally:
            gc.callbacks.remove(after_collection)
            gc.set_threshold(*threshold)

    return points(hook)
