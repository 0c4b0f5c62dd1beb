"""Console output, and handling of output errors such as a full disk or a closed pipe.

A command whose output fails must not exit with a status that suggests its operation failed.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, BinaryIO, TextIO

import click

from dengine import _later as later
from dengine._system import stdio
from dengine._system.addresses import with_shown_addresses

if TYPE_CHECKING:
    from rich.console import Console

PIPE_COLUMNS = 1_000_000
LOST = 5  # exit status: the command succeeded, but its output could not be written
BROKEN_PIPE = (errno.EPIPE, errno.EINVAL) if sys.platform == "win32" else (errno.EPIPE,)
# Errors from writing to a file or pipe. They have no filename, unlike errors from opening a file.
FAILED = (*BROKEN_PIPE, errno.ENOSPC, errno.EIO, errno.EDQUOT, errno.EFBIG, errno.EBADF)


def standard_output() -> BinaryIO:
    """Return binary stdout. Raise OSError if it was closed at startup, as writes would vanish."""
    if "stdout" in stdio.closed:
        raise OSError(errno.EBADF, "standard output is closed")
    return sys.stdout.buffer


def make_private_if_file() -> None:
    """Call before printing secrets. If stdout is a file that everyone can read, make it private.

    A file that only a group can read was set up that way on purpose, and keeps its mode.
    """
    if sys.platform == "win32":
        return
    try:
        fd = sys.stdout.fileno()
        mode = os.fstat(fd).st_mode
    except (OSError, ValueError, AttributeError):  # it is closed, or has no descriptor
        return
    if stat.S_ISREG(mode) and mode & stat.S_IROTH:
        try:
            os.fchmod(fd, mode & stat.S_IRWXU)
        except OSError as error:  # it has another owner, or its file system has no modes
            print_error(
                "warning: everyone can read the output file, and its mode cannot be changed: "
                f"{error.strerror}; move it to a private directory"
            )


def console(*, wide: bool = False) -> Console:
    """Return a console that prints text literally, without rich's markup or emoji codes.

    With `wide`, table rows are not wrapped unless the output is a terminal.
    """
    result = later.rich.console.Console(markup=False, emoji=False)
    if wide and not result.is_terminal:
        result.width = PIPE_COLUMNS
    return result


def print_error(text: str) -> None:
    """Print one line on stderr, without the secrets of addresses, and ignore write errors."""
    print_to_stderr(f"dengine: {with_shown_addresses(text)}")


def print_to_stderr(line: str) -> None:
    try:
        click.echo(line, err=True)
    except OSError:
        discard_output(sys.stderr)


def status_of(error: OSError) -> int:
    """Report an OSError, unless it is a broken pipe, and return the exit status for it."""
    if error.filename is not None or error.errno not in FAILED:
        where = f"{os.fsdecode(error.filename)}: " if error.filename is not None else ""
        print_error(f"{where}{error.strerror or error}; check the path and its permissions")
        return 1
    discard_output(sys.stdout)
    if error.errno not in BROKEN_PIPE:
        print_error(f"the command succeeded, but its output could not be written: {error.strerror}")
    return LOST


def discard_output(stream: TextIO) -> None:
    """Drop what a stream has buffered, or Python would fail to flush it again at exit."""
    with suppress(OSError, ValueError, AttributeError):
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, stream.fileno())
        os.close(devnull)
