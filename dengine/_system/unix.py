"""Unix sockets at paths of any length."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

MAX_ADDRESS = 103  # bytes; the least that a supported system allows


@contextmanager
def address_of(path: str) -> Iterator[str]:
    """Yield an address for binding or connecting to `path`. May raise OSError."""
    if len(os.fsencode(path)) <= MAX_ADDRESS or sys.platform == "win32":
        yield path
        return
    from dengine._system.backend import PORTABLE  # cannot be imported on Windows

    if PORTABLE or not os.path.isdir("/proc/self/fd"):
        from tempfile import TemporaryDirectory

        with TemporaryDirectory(dir="/tmp") as short:  # $TMPDIR is itself long on macOS
            os.symlink(os.path.dirname(os.path.abspath(path)), f"{short}/d")
            yield f"{short}/d/{os.path.basename(path)}"
        return
    directory = os.open(os.path.dirname(path) or ".", os.O_PATH | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{os.path.basename(path)}"
    finally:
        os.close(directory)
