"""Creates data directories, and explains why a path cannot be one."""

from __future__ import annotations

import errno
import os

from dengine._system.files import DIRECTORY_MODE, Files
from dengine.errors import StorageError


def make_dirs_durably(path: str) -> None:
    """Create a directory and its parents, and sync their directory entries."""
    if not os.path.isdir(path):
        make_dirs_durably(os.path.dirname(path))
        try:
            os.mkdir(path, DIRECTORY_MODE)
        except FileExistsError:
            if not os.path.isdir(path):  # otherwise another process created it first
                raise
        sync_directory(os.path.dirname(path))


def sync_directory(path: str) -> None:
    """Sync a directory's entries to disk."""
    with Files(path) as files:
        files.sync()


def unusable(path: str, error: OSError) -> StorageError:
    """Return an error that explains why `path` cannot be a data directory, and how to fix it."""
    at = printable(os.fsdecode(error.filename)) if error.filename else printable(path)
    file = next((p for p in ancestors(path) if os.path.lexists(p) and not os.path.isdir(p)), "")
    if error.errno in (errno.EEXIST, errno.ENOTDIR) and file:
        kind = "a broken symbolic link" if os.path.islink(file) else "a file"
        why = f"{printable(file)} is {kind}, not a directory"
        fix = "use another path"
    elif error.errno in (errno.EACCES, errno.EPERM):
        action = "write to" if os.path.lexists(error.filename or path) else "create"
        why = f"user {os.geteuid()} may not {action} {at}"
        fix = "make that user its owner (chown), or use another path"
    elif error.errno == errno.EMFILE:
        why = "this process has too many open files"
        fix = "raise its limit (ulimit -n)"
    elif error.errno == errno.EROFS:
        why = f"{at} is on a read-only file system"
        fix = "mount it writable, or use another path"
    elif error.errno in (errno.ENOSPC, errno.EDQUOT):
        why = f"no space for {at} ({error.strerror})"
        fix = "free some space, or use another path"
    else:
        why = f"{error.strerror or error} ({at})"
        fix = "correct that, or use another path"
    return StorageError(f"{printable(path)} cannot be used as a data directory: {why}; {fix}")


def unshareable(path: str, why: str) -> StorageError:
    """Return the error for a system that lacks what a shared store needs, as sandboxes may."""
    return StorageError(
        f"{printable(path)} cannot be shared: {why}; correct that, use another directory on a "
        "local disk, or use dengine.open, which needs neither sockets nor shared memory"
    )


def ancestors(path: str) -> list[str]:
    """Return the path followed by its parents, up to the root."""
    found = [path]
    while (above := os.path.dirname(found[-1])) != found[-1]:
        found.append(above)
    return found


def printable(path: str) -> str:
    """Return the path with undecodable bytes escaped, so that it can be logged."""
    return os.fsencode(path).decode(errors="backslashreplace")
