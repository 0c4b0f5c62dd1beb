"""Hashes the source files of state machines, to notice when two processes run different code."""

from __future__ import annotations

import sys
import weakref
from contextlib import suppress

from dengine._digest import blake2b

HASH_BYTES = 8

hashes: weakref.WeakKeyDictionary[type, str] = weakref.WeakKeyDictionary()


def note_source(kind: type) -> None:
    """Hash the module of a class while it is imported. A deployment may replace the file later."""
    module = sys.modules.get(kind.__module__)
    path = getattr(module, "__file__", None)
    read = getattr(getattr(module, "__loader__", None), "get_data", None)  # also from an archive
    if isinstance(path, str) and path.endswith(".py"):  # compiled files vary with the platform
        with suppress(OSError):
            hashes[kind] = blake2b((read or read_file)(path), HASH_BYTES).hex()


def source_hash(kind: type) -> str:
    """Return the hash of the module that defined a machine's class, or "" if it has no source."""
    return hashes.get(kind, "")


def read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()
