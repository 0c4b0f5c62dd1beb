"""Unix sockets at paths of any length."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import dengine
from dengine import _later as later

MAX_ADDRESS = 103  # bytes; the least that a supported system allows


@contextmanager
def address_of(path: str) -> Iterator[str]:
    """Yield an address for binding or connecting to `path`. May raise OSError."""
    if len(os.fsencode(path)) <= MAX_ADDRESS or sys.platform == "win32":
        yield path
        return
    if dengine._system.backend.PORTABLE or not os.path.isdir("/proc/self/fd"):
        # $TMPDIR is itself long on macOS.
        with later.tempfile.TemporaryDirectory(dir="/tmp") as short:
            os.symlink(os.path.dirname(os.path.abspath(path)), f"{short}/d")
            yield f"{short}/d/{os.path.basename(path)}"
        return
    directory = os.open(os.path.dirname(path) or ".", os.O_PATH | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{os.path.basename(path)}"
    finally:
        os.close(directory)
