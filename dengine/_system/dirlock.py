"""Who has a data directory: how it is made, and the lock that one process holds on it.

    DIR/lock    held (flock) while a process has the directory open; its text is that pid

It decides who gets the directory, how long somebody waits for it, and what is said to who does not
get it. It knows nothing of what lies in it.
"""
from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import os
import time

from dengine._system.stdio import STANDARD
from dengine.errors import LockedError, StorageError

log = logging.getLogger("dengine.lock")

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600
AGAIN_S = 0.05  # between two attempts to get a lock
LONGEST_S = 1_000_000
NO_LOCKS = (errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS)
_held: set[Lock] = set()  # by this process


class Lock:
    """That of the data directory `path`, which is there."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.given_up = False  # its holder in this process is about to release it
        self._fd: list[int] = []  # its descriptors, while it is held
        self._file = (0, 0)  # device and inode

    def acquire(self) -> None:
        """Raises LockedError, StorageError, OSError."""
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._fd.append(beyond_streams(os.open(os.path.join(self.path, "lock"), flags, FILE_MODE)))
        fd = self._fd[0]
        file = os.fstat(fd)
        self._file = file.st_dev, file.st_ino
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            refusal = self._refusal(fd)
            self.release()
            raise refusal from None
        except OSError as error:
            self.release()
            if error.errno not in NO_LOCKS:
                raise
            raise StorageError(
                f"the file system of {shown(self.path)} knows no locks ({error.strerror}), so it "
                "cannot hold a store: two programs could write into it at once; nothing was "
                "changed; use a directory on a local disk") from None
        self._lock_directory()
        _held.add(self)
        with contextlib.suppress(OSError):  # it only tells others; a full disk takes not even that
            os.ftruncate(fd, os.pwrite(fd, f"{os.getpid()}\n".encode(), 0))

    def _lock_directory(self) -> None:
        """The file can be deleted while it is held, so the directory itself is locked too."""
        self._fd.append(beyond_streams(os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)))
        try:
            fcntl.flock(self._fd[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self.release()
            raise LockedError(f"{shown(self.path)} is open elsewhere, and its lock file was "
                              "deleted: nothing was changed; close it there first") from None
        except OSError:  # some network file systems lock only files
            pass

    def release(self) -> None:
        """May be called again."""
        _held.discard(self)
        with contextlib.suppress(IndexError):  # whoever comes second
            while True:
                os.close(self._fd.pop())

    def _refusal(self, fd: int) -> LockedError:
        """Says who has it, as far as that can be known: a pid counts only where it was given."""
        name, own = shown(self.path), os.getpid()
        here = [lock for lock in list(_held) if lock._file == self._file]
        if here:
            return LockedError(
                f"{name} is open in this process (pid {own}): nothing was changed; close it there "
                "first, or use another directory", here=not here[0].given_up)
        written = os.pread(fd, 32, 0).decode(errors="replace").strip() or "unknown"
        pid = locker(self._file, written)
        if pid == os.getppid():
            return LockedError(
                f"{name} is open in the parent of this process (pid {pid}): nothing was changed; "
                "open it in one of the two only: a server that reloads runs a program twice")
        if pid == 0 or (pid is None and written == str(own)):
            return LockedError(
                f"{name} is open in another container or on another machine (there the process has "
                f"the pid {written}): nothing was changed; close it there first, or give each a "
                "directory of its own")
        return LockedError(f"{name} is open in another process (pid {pid or written}): nothing was "
                           "changed; close it there first, or use another directory; processes that"
                           " share data, such as the workers of a web server, need a node each, or "
                           "a Client of `dengine serve`")


def locker(file: tuple[int, int], written: str) -> int | None:
    """The pid of who holds a lock on that file; 0: no process that is seen here. None: unknown.

    Where the kernel names another device than stat does (overlayfs, btrfs), the pid that the holder
    wrote into the file tells.
    """
    try:
        if os.readlink("/proc/self") != str(os.getpid()):  # its pids are those of another container
            return None
        with open("/proc/locks") as locks:
            held = [words for line in locks if (words := line.split())[1] == "FLOCK"]
    except OSError:
        return None
    device = f"{os.major(file[0]):02x}:{os.minor(file[0]):02x}"
    for _, _, _, _, pid, place, *_ in held:
        other, _, inode = place.rpartition(":")
        if int(inode) == file[1] and (other == device or pid == written):
            return int(pid)
    return 0


class Patience:
    """With another process that has the directory: a server that is reloaded starts its new worker
    before the old one has ended."""

    def __init__(self, seconds: float) -> None:
        if not 0 <= seconds <= LONGEST_S:
            raise ValueError(f"lock_timeout is a number of seconds from 0 to {LONGEST_S}, or None, "
                             f"not {seconds!r}")
        self._seconds = seconds
        self._until = 0.0  # as soon as it has begun

    def again(self, error: LockedError) -> float:
        """Seconds until the next attempt. Raises the error where there is to be none."""
        if error.here or self._seconds <= 0:
            raise error
        now = time.monotonic()
        if not self._until:
            self._until = now + self._seconds
            log.info("%s; this one waits for it, up to %g s",
                     str(error).partition(": nothing was changed")[0], self._seconds)
        if now >= self._until:
            raise LockedError(f"{error} (it was waited for {self._seconds:g} s)") from None
        return AGAIN_S


# ------------------------------------------------------------------------------------- directories
def make_durably(path: str) -> None:
    """Makes the directory and its parents; their names are on disk when it returns."""
    if not os.path.isdir(path):
        make_durably(os.path.dirname(path))
        try:
            os.mkdir(path, DIRECTORY_MODE)
        except FileExistsError:
            if not os.path.isdir(path):  # else another process was faster
                raise
        sync_directory(os.path.dirname(path))


def sync_directory(path: str) -> None:
    """The names in the directory are on disk."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    except OSError as error:
        if error.errno not in (errno.EINVAL, *NO_LOCKS):
            raise
        raise OSError(error.errno, "its file system cannot sync a directory, so new files could be "
                      "lost in a power cut", path) from None
    finally:
        os.close(fd)


def unusable(path: str, error: OSError) -> StorageError:
    """Why `path` is no data directory, and what helps."""
    at = shown(os.fsdecode(error.filename)) if error.filename else shown(path)
    file = next((p for p in ancestors(path) if os.path.lexists(p) and not os.path.isdir(p)), "")
    if error.errno in (errno.EEXIST, errno.ENOTDIR) and file:
        kind = "a link to a place that is not there" if os.path.islink(file) else "a file"
        why, fix = f"{shown(file)} is {kind}, a store is a folder", "name another path"
    elif error.errno in (errno.EACCES, errno.EPERM):
        may_not = "write to" if os.path.lexists(error.filename or path) else "make"
        why = f"user {os.geteuid()} may not {may_not} {at}"
        fix = "give that user the folder (chown), or name another one"
    elif error.errno == errno.EROFS:
        why, fix = f"{at} is on a read-only file system", "mount it writable, or name another one"
    elif error.errno in (errno.ENOSPC, errno.EDQUOT):
        why, fix = f"no room for {at} ({error.strerror})", "make room, or name another path"
    else:
        why, fix = f"{error.strerror or error} ({at})", "correct that, or name another path"
    return StorageError(f"{shown(path)} cannot be used as a data directory: {why}; nothing was "
                        f"changed; {fix}")


def ancestors(path: str) -> list[str]:
    """The path itself, and what it lies in, upwards."""
    found = [path]
    while (above := os.path.dirname(found[-1])) != found[-1]:
        found.append(above)
    return found


def shown(path: str) -> str:
    """As text that any log can hold."""
    return os.fsencode(path).decode(errors="backslashreplace")


def beyond_streams(fd: int) -> int:
    """The same file under a number that no `print` of a program without standard streams meets."""
    if fd >= STANDARD:
        return fd
    try:
        return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, STANDARD)
    finally:
        os.close(fd)
