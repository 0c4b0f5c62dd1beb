"""Blocks a thread until sockets are ready.

It uses poll, because select fails on descriptors above 1023, and select where there is no poll.
Both are looked up on every call, since gevent may replace them at any time.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable, Collection
from functools import partial

from dengine._system.clock import monotonic

MAX_WAIT_S = 1e3  # longest single wait
SELECT_S = 0.25  # longest call of select, which Ctrl-C does not interrupt on Windows
HAS_POLL = hasattr(select, "poll")


def is_readable(fd: int, seconds: float = 0.0) -> bool:
    """Wait up to `seconds` for data, EOF or an error on `fd`, and return whether there is any."""
    return bool(wait((fd,), (), seconds))


def poller(fd: int) -> Callable[[float], object]:
    """Return a quicker `is_readable` for one descriptor, and for waits of up to MAX_WAIT_S."""
    if not HAS_POLL:
        return partial(is_readable, fd)
    kind = select.poll
    poll = kind()
    poll.register(fd, select.POLLIN)
    return lambda s: poll.poll(s * 1000) if select.poll is kind else is_readable(fd, s)


def wait(
    readers: Collection[int], writers: Collection[int], seconds: float
) -> list[tuple[int, int]]:
    """Wait up to `seconds`, and return what `poll` would. `writers` are among `readers`."""
    if not 0.0 <= seconds <= MAX_WAIT_S:  # a negative time would block forever
        seconds = min(max(0.0, seconds), MAX_WAIT_S)
    if HAS_POLL:
        poll = select.poll()
        for fd in readers:
            poll.register(fd, select.POLLIN | select.POLLOUT if fd in writers else select.POLLIN)
        return poll.poll(seconds * 1000)
    if not readers:  # an error for select on Windows
        time.sleep(seconds)
        return []
    end = monotonic() + seconds
    while True:
        # Windows reports a failed connect as an exceptional condition, and not as writable.
        found = select.select(readers, writers, writers, min(seconds, SELECT_S))
        if any(found) or (seconds := end - monotonic()) <= 0:
            return [(fd, 0) for ready in found for fd in ready]
