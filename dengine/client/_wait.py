"""Blocks a thread until sockets are ready.

It uses poll, because select fails on descriptors above 1023, and select where there is no poll.
Both are looked up on every call, since gevent may replace them at any time.
"""

from __future__ import annotations

import select
import time
from collections.abc import Collection

from dengine._system.clock import monotonic

MAX_WAIT_S = 1e3  # longest single wait
SELECT_S = 0.25  # longest call of select, which Ctrl-C does not interrupt on Windows
HAS_POLL = hasattr(select, "poll")


def is_readable(fd: int, seconds: float = 0.0) -> bool:
    """Wait up to `seconds` for data, EOF or an error on `fd`, and return whether there is any."""
    if not HAS_POLL or not 0.0 <= seconds <= MAX_WAIT_S:
        return bool(wait((fd,), (), seconds))
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(seconds * 1000))


def wait(readers: Collection[int], writers: Collection[int], seconds: float) -> list[int]:
    """Wait up to `seconds`, and return the ready descriptors. `writers` are among `readers`."""
    seconds = min(max(0.0, seconds), MAX_WAIT_S)  # a negative time would block forever
    if HAS_POLL:
        poll = select.poll()
        for fd in readers:
            poll.register(fd, select.POLLIN | (select.POLLOUT if fd in writers else 0))
        return [fd for fd, _ in poll.poll(seconds * 1000)]
    if not readers:  # an error for select on Windows
        time.sleep(seconds)
        return []
    end = monotonic() + seconds
    while True:
        # Windows reports a failed connect as an exceptional condition, and not as writable.
        found = select.select(readers, writers, writers, min(seconds, SELECT_S))
        if any(found) or (seconds := end - monotonic()) <= 0:
            return list({fd for ready in found for fd in ready})
