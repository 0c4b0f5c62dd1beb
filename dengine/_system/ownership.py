"""Gives the files that root created in another user's data directory to that user."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable
from functools import partial

from dengine._system.backend import PORTABLE
from dengine._system.files import Files

OWN_NAME = (
    r"lock(\.holder)?|clock|deletions|dengine-(serve|helper)|admin\.token|audit\.pending|times(\.1)?"
    r"|(meta|reserve)(\.new|\.lost)?|[0-9a-f]{16}\.(seg|snap)(\..*)?"
)
SUBDIRECTORIES = ("log", "snapshot")
is_own = partial(re.fullmatch, OWN_NAME)


def owner_of(found: os.stat_result | None) -> tuple[int, int] | None:
    """If this process is root and the file is another user's, return its uid and gid."""
    if found and os.geteuid() == 0 and found.st_uid != 0:
        return found.st_uid, found.st_gid
    return None


def chown_tree(files: Files, owner: tuple[int, int], new_directories: Iterable[str] = ()) -> str:
    """Transfer root's files to `owner`, a uid and gid. Return a message on failure, else ""."""
    path = files.path
    uid, gid = owner
    try:
        for name in filter(is_own, files.names()):
            chown_entry(name, files.fd, owner)
        for name in filter(files.stat, SUBDIRECTORIES):
            chown_entry(name, files.fd, owner)
            with files.opened(name) as directory:
                if os.fstat(directory).st_uid == uid:  # a symlink could point anywhere
                    for file in filter(is_own, os.listdir(directory)):
                        chown_entry(file, directory, owner)
        for each in filter(os.path.lexists, new_directories):
            chown_entry(each, None, owner)
    except OSError as error:
        return (
            f"cannot change the owner of root's files in {path} ({error.strerror}); run "
            f"`chown -R {uid}:{gid} {path}` before starting the node"
        )
    return ""


def chown_entry(name: str, directory: int | None, owner: tuple[int, int]) -> None:
    """Change the owner of a file or directory that belongs to root.

    Symbolic and hard links are skipped, because the directory's owner could have planted them.
    """
    access = os.O_RDONLY | os.O_NONBLOCK if PORTABLE else os.O_PATH
    fd = os.open(name, access | os.O_NOFOLLOW, dir_fd=directory)
    try:
        found = os.fstat(fd)
        if found.st_uid == 0 and (
            stat.S_ISDIR(found.st_mode) or (stat.S_ISREG(found.st_mode) and found.st_nlink == 1)
        ):
            os.chown(fd if PORTABLE else f"/proc/self/fd/{fd}", *owner)
    finally:
        os.close(fd)
