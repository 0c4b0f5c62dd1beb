"""Helpers for the process's standard streams and controlling terminal."""

from __future__ import annotations

import io
import os
import select
import sys
from contextlib import suppress
from typing import BinaryIO

from dengine._system.unpatched import open

STANDARD = 3  # descriptors below this are the standard streams


closed: set[str] = set()  # names of the standard streams that were closed at startup


def occupy() -> None:
    """Open /dev/null on each closed standard stream (`<&-`).

    Otherwise the next file or socket would get that descriptor, and receive whatever is printed.
    """
    for fd, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        try:
            os.fstat(fd)
        except OSError:
            closed.add(name)
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)  # gets the lowest free: fd
        if getattr(sys, name) is None:
            setattr(sys, name, open(fd, mode, closefd=False))


def buffer_output() -> None:
    """Make stdout line-buffered under PYTHONUNBUFFERED, where a partial write raises no error."""
    out = sys.stdout
    if isinstance(getattr(out, "buffer", None), io.FileIO):
        sys.stdout = open(
            out.fileno(), "w", buffering=1, encoding=out.encoding, errors=out.errors, closefd=False
        )


def blocking_input() -> BinaryIO:
    """Return binary stdin. If it stayed non-blocking, a pause would look like its end."""
    with suppress(OSError, AttributeError):  # Windows before Python 3.12 has no set_blocking
        os.set_blocking(sys.stdin.fileno(), True)
    return sys.stdin.buffer


def hold() -> None:
    """Fill closed standard descriptors without touching `sys`.

    Call this before creating sockets, since their descriptors cannot be chosen.
    """
    while (fd := os.open(os.devnull, os.O_RDWR)) < STANDARD:
        pass
    os.close(fd)


def above_stdio(fd: int) -> int:
    """Move `fd` above 2, so that `print` cannot write to it if a standard stream was closed."""
    if fd >= STANDARD:
        return fd
    try:
        return above_stdio(os.dup(fd))
    finally:
        os.close(fd)


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal, whose hangup should end it."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True


def write(fd: int, data: bytes | memoryview) -> None:
    """Write all of `data`, even if another process made `fd` non-blocking. May raise OSError."""
    while data:
        try:
            data = data[os.write(fd, data) :]
        except BlockingIOError:
            select.select([], [fd], [])


def write_or_undo(fd: int, data: bytes) -> None:
    """Like `write`, but a failure removes the part that was appended to a regular file."""
    done = 0
    try:
        while done < len(data):
            try:
                done += os.write(fd, data[done:])
            except BlockingIOError:
                select.select([], [fd], [])
    except OSError:
        with suppress(OSError):  # it is a pipe, or may only be appended to
            if done and os.lseek(fd, 0, os.SEEK_CUR) == os.fstat(fd).st_size:
                os.ftruncate(fd, os.lseek(fd, -done, os.SEEK_CUR))
        raise
