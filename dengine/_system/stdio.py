"""The standard streams of this process, and the terminal that it may have.

It decides nothing of what is written there.
"""
from __future__ import annotations

import os
import select
import sys

STANDARD = 3  # descriptors below it are a program's standard streams


closed: set[str] = set()  # of stdin, stdout and stderr, when this process began


def occupy() -> None:
    """Where a standard stream is closed (`<&-`), /dev/null takes its place. Else the next file or
    socket gets its number, and with it whatever is printed."""
    for fd, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        try:
            os.fstat(fd)
        except OSError:
            closed.add(name)
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)  # the lowest that is free: fd
        if getattr(sys, name) is None:
            setattr(sys, name, open(fd, mode, closefd=False))  # noqa: SIM115 - it lives as long


def hold() -> None:
    """The same for a library, which leaves `sys` alone. To be called before sockets are made:
    nobody can say which number they get."""
    while (fd := os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)) < STANDARD:
        pass
    os.close(fd)


def has_terminal() -> bool:
    """Does the end of a terminal or of an ssh connection mean that this process is to end too?"""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True


def write(fd: int, data: bytes) -> None:
    """All of it, also where another process made the stream non-blocking. Raises OSError."""
    while data:
        try:
            data = data[os.write(fd, data):]
        except BlockingIOError:
            select.select([], [fd], [])
