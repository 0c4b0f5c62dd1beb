"""Scans a local data directory without modifying or locking anything.

Checks file names, types and permissions, and finds the process that has the directory open. File
contents are checked in `findings` and `verify`.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable

from dengine._core.inspect.reader import Reader
from dengine._model.names import (
    ADMIN_TOKEN_FILE,
    CLOCK_FILE,
    HELPER_FILE,
    HOLDER_FILE,
    LOG_FILE,
    SERVED_FILE,
    SOCKET_FILE,
    START_FILE,
)
from dengine._security.audit_writer import PENDING_FILE
from dengine._system.backend import PORTABLE
from dengine._system.dirlock import locker, probe_holder
from dengine.cli.fsck.findings import SEGMENT_NAME, SNAPSHOT_NAME, Severity
from dengine.cli.fsck.verify import Verification

MAX_ATTEMPTS = 10  # a running node may compact files away during a scan


def scan_directory(path: str, progress: Callable[[int], None] = lambda _: None) -> Verification:
    """Verify a data directory, even while a node is using it. Errors are returned as findings."""
    for _ in range(MAX_ATTEMPTS):
        found = scan_once(path, progress)
        if not (found.gone and lock_holder(path)):
            break
    return found


def scan_once(path: str, progress: Callable[[int], None]) -> Verification:
    found = Verification(Reader(), os.fsencode(os.path.abspath(path)), progress)
    try:
        names, snapshots = list_files(found)
        has_meta = os.path.lexists(os.path.join(found.path, b"meta"))
    except OSError as error:
        found.gone = not os.path.lexists(error.filename)
        found.report(
            Severity.UNREADABLE,
            ".",
            f"{os.fsdecode(error.filename)} could not be read: {error.strerror}",
            "check the path and its permissions",
        )
        return found
    if found.verdict == Severity.UNREADABLE:
        return found
    return found.verify(has_meta, names, snapshots)


def list_files(found: Verification) -> tuple[list[str], list[str]]:
    """Check the type and mode of every file. Return the names in log/ and in snapshot/."""
    names = [os.fsdecode(n) for n in sorted(os.listdir(found.path))]
    inside: dict[str, list[str]] = {"log": [], "snapshot": []}
    for name in names:
        if name in ("lock", "meta", "log", "snapshot"):
            is_directory = name in inside
            is_valid = check_file_type(found, name, stat.S_ISDIR if is_directory else stat.S_ISREG)
            if is_valid and is_directory:
                inside[name] = [
                    os.fsdecode(n)
                    for n in sorted(os.listdir(os.path.join(found.path, os.fsencode(name))))
                ]
        elif name not in (
            ADMIN_TOKEN_FILE,
            CLOCK_FILE,
            HELPER_FILE,
            HOLDER_FILE,
            PENDING_FILE,
            SERVED_FILE,
            SOCKET_FILE,
            START_FILE,
            LOG_FILE,
            f"{LOG_FILE}.1",
        ):
            found.report_other_file(name)
    for where, names in inside.items():
        for name in names:
            if SEGMENT_NAME.fullmatch(name) or SNAPSHOT_NAME.fullmatch(name):
                check_file_type(found, f"{where}/{name}", stat.S_ISREG)
    return inside["log"], inside["snapshot"]


def check_file_type(found: Verification, name: str, is_expected: Callable[[int], bool]) -> bool:
    path = os.path.join(found.path, os.fsencode(name))
    mode = (os.stat if os.path.isdir(path) else os.lstat)(path).st_mode  # log/ may be a symlink
    if stat.S_ISLNK(mode) or not is_expected(mode):
        what = "a symbolic link" if stat.S_ISLNK(mode) else "the wrong type of file"
        found.report(
            Severity.UNREADABLE,
            name,
            f"is {what} and was not opened",
            "replace it with the actual file",
        )
        return False
    if mode & 0o077:
        found.report(
            Severity.FINE,
            name,
            f"has mode {stat.S_IMODE(mode):o}: open to other users",
            f"chmod {700 if stat.S_ISDIR(mode) else 600}",
        )
    return True


def lock_holder(path: str) -> int:
    """Return the pid of the process that has locked the directory, or 0."""
    try:
        fd = os.open(os.path.join(path, "lock"), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            lock = os.fstat(fd)
            written = os.pread(fd, 32, 0).decode(errors="replace").strip()
            # /proc may be missing, and does not show the locks of other containers.
            listed = not PORTABLE and locker((lock.st_dev, lock.st_ino), written)
            return listed or probe_holder(fd, written)
        finally:
            os.close(fd)
    except OSError:
        return 0


def total_bytes(path: str) -> int:
    """Return the total size of the log and snapshots for a progress bar, or 0 if unknown."""
    total = 0
    for name in ("log", "snapshot"):
        with contextlib.suppress(OSError), os.scandir(os.path.join(path, name)) as entries:
            total += sum(e.stat(follow_symlinks=False).st_size for e in entries)
    return total
