"""How a command opens a data directory in which it writes.

A command that fails leaves no half-made directory. A command that root runs leaves no file that the
user of the directory cannot open.
"""
from __future__ import annotations

import os
import shutil
import signal
import stat
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from dengine._node.datadir import Directory, has_node
from dengine._system.dirlock import ancestors
from dengine.cli.output import complain

FOLDERS = ("log", "snapshot")


@contextmanager
def writable(path: str, *, like: str = "") -> Iterator[Directory]:
    """Opens and locks the directory, and makes it if there is none. A new one gets the owner of the
    directory `like`, or of the folder in which it is made. Raises LockedError, StorageError."""
    path = os.path.abspath(path)
    above = ancestors(path)
    owner = next(os.stat(each) for each in (
        f"{path}/meta", f"{path}/log", path, *([f"{like}/meta"] if like else []), *above)
        if os.path.exists(each))
    new_folders = [each for each in above if not os.path.lexists(each)]
    new_parts = [f"{path}/{name}" for name in (*FOLDERS, "lock")
                 if not os.path.lexists(f"{path}/{name}")]
    with signals_raise():
        directory = Directory(path)
        try:
            yield directory
        except BaseException:
            if not has_node(path):  # while it is locked, so that nobody else is using it
                remove(new_parts, new_folders)
            raise
        finally:
            directory.close()
            if os.geteuid() == 0 and owner.st_uid != 0 and os.path.isdir(path):
                hand_over(path, new_folders, owner)


def remove(parts: list[str], folders: list[str]) -> None:
    """Removes the parts with all that is in them, and the folders if they are empty then."""
    for part in parts:
        shutil.rmtree(part, ignore_errors=True)
        with suppress(OSError):
            os.unlink(part)
    for folder in folders:
        with suppress(OSError):
            os.rmdir(folder)


def hand_over(path: str, new_folders: list[str], owner: os.stat_result) -> None:
    """Gives what root has made in the directory to `owner`, or says how to."""
    try:
        with descriptor(path) as top:
            for name in filter(lambda name: name.startswith(("lock", "meta")), os.listdir(top)):
                give(name, top, owner)
            for name in {*FOLDERS} & {*os.listdir(top)}:
                give(name, top, owner)
                with descriptor(name, top) as folder:
                    if os.fstat(folder).st_uid == owner.st_uid:  # a link may lead anywhere
                        for file in os.listdir(folder):
                            give(file, folder, owner)
        for each in new_folders:
            give(each, None, owner)
    except OSError as error:
        complain(f"files in {path} belong to root, and could not be given to its user "
                 f"({error.strerror}): run `chown -R {owner.st_uid}:{owner.st_gid} {path}` before "
                 "the node starts")


def give(name: str, folder: int | None, owner: os.stat_result) -> None:
    """Changes the owner of a folder or a file of root. It follows no link, neither a symbolic nor a
    hard one, since the user of the directory could have made that."""
    with descriptor(name, folder, os.O_PATH | os.O_NOFOLLOW) as fd:
        found = os.fstat(fd)
        if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or (
                stat.S_ISREG(found.st_mode) and found.st_nlink == 1)):
            os.chown(f"/proc/self/fd/{fd}", owner.st_uid, owner.st_gid)


@contextmanager
def descriptor(name: str, folder: int | None = None,
                  flags: int = os.O_RDONLY | os.O_DIRECTORY) -> Iterator[int]:
    fd = os.open(name, flags, dir_fd=folder)
    try:
        yield fd
    finally:
        os.close(fd)


@contextmanager
def signals_raise() -> Iterator[None]:
    """So that nothing half done is left behind, as with Ctrl-C."""
    def leave(number: int, _: object) -> None:
        sys.exit(128 + number)

    numbers = [number for number in (signal.SIGTERM, signal.SIGHUP)
               if signal.getsignal(number) == signal.SIG_DFL  # under nohup one is ignored
               and threading.current_thread() is threading.main_thread()]
    for number in numbers:
        signal.signal(number, leave)
    try:
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
