"""A descriptor through which worker threads wake an event loop."""

from __future__ import annotations

import os
from contextlib import suppress

from dengine._system.backend import PORTABLE
from dengine._system.stdio import above_stdio

PIPE_BYTES = 1 << 16


class Wakeup:
    """An eventfd, or a pipe. Writing eight bytes to `writer` makes `reader` readable.

    Neither end blocks. A write to a full pipe fails, which is harmless: the loop is awake anyway.
    """

    def __init__(self) -> None:
        if PORTABLE:
            self.reader, self.writer = map(above_stdio, os.pipe())
            os.set_blocking(self.reader, False)
            os.set_blocking(self.writer, False)
        else:
            self.reader = self.writer = above_stdio(os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK))

    def clear(self) -> None:
        with suppress(BlockingIOError):
            if PORTABLE:
                os.read(self.reader, PIPE_BYTES)
            else:
                os.eventfd_read(self.reader)

    def close(self) -> None:
        for fd in {self.reader, self.writer}:
            os.close(fd)
