"""Unix sockets at paths of any length."""
from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

MAX_ADDRESS = 103  # bytes; the least that a supported system allows


@contextmanager
def address_of(path: str) -> Iterator[str]:
    """Yield an address for binding or connecting to `path`. May raise OSError."""
    if len(os.fsencode(path)) <= MAX_ADDRESS or not hasattr(os, "O_PATH"):
        yield path
        return
    directory = os.open(os.path.dirname(path) or ".", os.O_PATH | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{os.path.basename(path)}"
    finally:
        os.close(directory)
