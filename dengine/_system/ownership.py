"""Gives the files that root created in another user's data directory to that user."""
from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from dengine._system.backend import PORTABLE

FILES = ("lock", "meta", "clock", "admin.token", "deletions")  # the beginnings of their names
SUBDIRECTORIES = ("log", "snapshot")


def chown_tree(path: str, owner: tuple[int, int], new_directories: Iterable[str] = ()) -> str:
    """Transfer root's files to `owner`, a uid and gid. Return a message on failure, else ""."""
    try:
        with descriptor(path) as top:
            for name in filter(lambda name: name.startswith(FILES), os.listdir(top)):
                chown_entry(name, top, owner)
            for name in {*SUBDIRECTORIES} & {*os.listdir(top)}:
                chown_entry(name, top, owner)
                with descriptor(name, top) as directory:
                    if os.fstat(directory).st_uid == owner[0]:  # a symlink could point anywhere
                        for file in os.listdir(directory):
                            chown_entry(file, directory, owner)
        for each in new_directories:
            chown_entry(each, None, owner)
    except OSError as error:
        return (f"cannot change the owner of root's files in {path} ({error.strerror}); run "
                f"`chown -R {owner[0]}:{owner[1]} {path}` before starting the node")
    return ""


def chown_entry(name: str, directory: int | None, owner: tuple[int, int]) -> None:
    """Change the owner of a file or directory that belongs to root.

    Symbolic and hard links are skipped, because the directory's owner could have planted them.
    """
    access = os.O_RDONLY | os.O_NONBLOCK if PORTABLE else os.O_PATH
    with descriptor(name, directory, access | os.O_NOFOLLOW) as fd:
        found = os.fstat(fd)
        if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or (
                stat.S_ISREG(found.st_mode) and found.st_nlink == 1)):
            os.chown(fd if PORTABLE else f"/proc/self/fd/{fd}", *owner)


@contextmanager
def descriptor(name: str, directory: int | None = None,
               flags: int = os.O_RDONLY | os.O_DIRECTORY) -> Iterator[int]:
    fd = os.open(name, flags, dir_fd=directory)
    try:
        yield fd
    finally:
        os.close(fd)
