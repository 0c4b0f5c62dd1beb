"""Finds the threads that a test has started. Those of earlier tests may end at any moment."""

import threading
from collections.abc import Callable


def new_threads() -> Callable[[], list[str]]:
    """Return a function that names the threads that have started since, and are still alive.

    It leaves out the log's thread, which serves the whole process and ends when it is idle.
    """
    before = set(threading.enumerate())
    return lambda: [
        each.name for each in set(threading.enumerate()) - before if each.name != "dengine-log"
    ]
