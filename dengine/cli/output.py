"""What becomes of a command whose words nobody can read: a full disk, a pipe that was closed.

Decides its exit status, which still has to be true: not that of an outcome that it did not have.
"""
from __future__ import annotations

import errno
import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, BinaryIO

import click

from dengine._system import stdio

if TYPE_CHECKING:
    from rich.console import Console

PIPE_COLUMNS = 1_000_000
LOST = 5  # the exit status where the command did its work and could not say so
# What a write to a file or pipe fails with. Where a command opens a file, the error has its name.
FAILED = (errno.EPIPE, errno.ENOSPC, errno.EIO, errno.EDQUOT, errno.EFBIG, errno.EBADF)


def standard_output() -> BinaryIO:
    """For bytes. Raises OSError where it was closed at the start: else all would seem well."""
    if "stdout" in stdio.closed:
        raise OSError(errno.EBADF, "standard output is closed")
    return sys.stdout.buffer


def console(*, wide: bool = False) -> Console:
    """Returns a console that prints text as it is: `[prod]` is no style, and `:id:` no emoji.
    `wide`: a row stays one line, however long, where a program reads it."""
    from rich.console import Console  # a node draws no tables

    made = Console(markup=False, emoji=False)
    if wide and not made.is_terminal:
        made.width = PIPE_COLUMNS
    return made


def complain(text: str) -> None:
    """One line on stderr. If that is lost too, the exit status says enough."""
    with suppress(OSError):
        click.echo(f"dengine: {text}", err=True)


def status_of(error: OSError) -> int:
    """Of a command that ended with it; says so, unless the reader of a pipe has had enough."""
    if error.filename is not None or error.errno not in FAILED:
        where = f"{os.fsdecode(error.filename)}: " if error.filename is not None else ""
        complain(f"{where}{error.strerror or error}; check path and permissions")
        return 1
    with suppress(OSError, ValueError, AttributeError):  # else Python tries again at its end
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, sys.stdout.fileno())
        os.close(devnull)
    if error.errno != errno.EPIPE:
        complain(f"the output could not be written: {error.strerror}; what was to be done is done")
    return LOST
