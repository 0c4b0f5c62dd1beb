"""Helpers that populate, inspect and damage the data directory of a test."""

import contextlib
import os
from pathlib import Path

import dengine


def segments(directory: Path) -> list[Path]:
    """Return the log segments, oldest first."""
    return sorted((directory / "log").glob("*.seg"))


def populate(directory: Path, keys: int = 100) -> None:
    """Create a store with the keys "key 000", "key 001" and so on, and close it."""
    with dengine.open(directory) as store:
        for i in range(keys):
            store[b"key %03d" % i] = b"value"


def overwrite(file: Path, offset: int, data: bytes) -> None:
    with file.open("r+b") as opened:
        opened.seek(offset)
        opened.write(data)


def fail_log(directory: Path) -> None:
    """Make further log writes fail for a node that runs in this process."""
    for file in directory.rglob("*.seg"):
        break_descriptors(file)


def break_descriptors(file: Path) -> None:
    """Replace this process's descriptors for `file` with read-only ones."""
    null = os.open("/dev/null", os.O_RDONLY)
    for fd in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if os.readlink(f"/proc/self/fd/{fd}") == str(file):
                os.dup2(null, int(fd), inheritable=False)
    os.close(null)
