"""Identifies, verifies and opens a data directory for the offline commands.

A failed command leaves no partially created directory behind. A command run as root leaves no files
that the directory's owner cannot open.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import click

from dengine._node.datadir import Directory
from dengine._system.directories import ancestors
from dengine._system.files import Files
from dengine._system.ownership import SUBDIRECTORIES, chown_tree, owner_of
from dengine.cli.fsck.scan import lock_holder, scan_directory, total_bytes
from dengine.cli.fsck.verify import Verification
from dengine.cli.output import print_error
from dengine.cli.paths import diagnose_path
from dengine.cli.progress import Bar
from dengine.errors import LockedError

UNREADABLE = 3  # exit status of the read-only commands


def require_node(directory: str) -> None:
    """Exit if the path is clearly the wrong directory.

    A directory that is empty or has lost its `meta` passes, so that it can be examined.
    """
    if why := diagnose_path(directory):
        print_error(f"{directory} {why}")
        click.get_current_context().exit(UNREADABLE)


def require_stopped(directory: str) -> None:
    """Raise LockedError if a process has the directory open."""
    if pid := lock_holder(directory):
        raise LockedError(f"{directory} is open in process {pid}; stop it first")


def verify(directory: str) -> Verification:
    """Verify the directory, showing a progress bar."""
    with Bar("check", total_bytes(directory)) as bar:
        return scan_directory(directory, bar)


@contextmanager
def writable(path: str, *, like: str = "") -> Iterator[Directory]:
    """Open and lock the directory, creating it if needed. Raise LockedError or StorageError.

    A new directory gets the owner of the data directory `like`, or else of its parent.
    """
    path = os.path.abspath(path)
    above = ancestors(path)
    owner = next(
        os.stat(each)
        for each in (
            f"{path}/meta",
            f"{path}/log",
            path,
            *([f"{like}/meta"] if like else []),
            *above,
        )
        if os.path.exists(each)
    )
    new_directories = [each for each in above if not os.path.lexists(each)]
    new_parts = [
        name for name in (*SUBDIRECTORIES, "lock") if not os.path.lexists(f"{path}/{name}")
    ]
    with signals_raise():
        directory = Directory(path)
        try:
            yield directory
        except BaseException:
            if not directory.files.stat("meta"):  # clean up while we still hold the lock
                remove(directory.files, new_parts, new_directories)
            raise
        finally:
            with closing(directory):
                if (user := owner_of(owner)) and (
                    problem := chown_tree(directory.files, user, new_directories)
                ):
                    print_error(problem)


def remove(files: Files, parts: list[str], directories: list[str]) -> None:
    """Remove `parts` recursively, then those of `directories` that are empty."""
    for part in parts:
        shutil.rmtree(part, ignore_errors=True, dir_fd=files.fd)
        with suppress(OSError):
            files.remove(part)
    for directory in directories:
        with suppress(OSError):
            os.rmdir(directory)


@contextmanager
def signals_raise() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into SystemExit, so that cleanup code runs as it does on Ctrl-C."""

    def leave(number: int, _: object) -> None:
        sys.exit(128 + number)

    numbers = [
        number
        for number in (signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) == signal.SIG_DFL  # nohup ignores SIGHUP
        and threading.current_thread() is threading.main_thread()
    ]
    for number in numbers:
        signal.signal(number, leave)
    try:
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
