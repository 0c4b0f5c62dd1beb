"""Locks a data directory, so that only one process has it open.

DIR/lock    held with flock while a process has the directory open; contains its pid.
            A read-only open shares the lock while it loads, and writers wait for that.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import time
from collections.abc import Iterator

from dengine import _later as later
from dengine._system.backend import PORTABLE
from dengine._system.clock import monotonic
from dengine._system.directories import (
    printable,
)
from dengine._system.files import UNSUPPORTED, Files
from dengine._system.unpatched import open
from dengine.errors import LockedError, StorageError, without_advice

log = later.Logger("dengine.lock")

RETRY_S = 0.05  # interval between attempts to acquire a lock
MAX_TIMEOUT_S = 1_000_000
READERS_S = 300.0  # the longest wait for read-only opens, which may load many gigabytes
PID = rb"(\d+\n)+\n?\Z"  # the lock file; a crash may leave the end of a longer pid
_held: set[Lock] = set()  # by this process


class Lock:
    """An exclusive lock on a data directory. Releasing it closes `files`."""

    def __init__(self, files: Files) -> None:
        self.files = files
        self.path = files.path
        self.releasing = False  # its holder in this process is about to release it
        self._fd: list[int] = []  # of the lock file; a list, so that only one thread closes it
        self.file = (0, 0)  # device and inode of the lock file

    def acquire(self) -> None:
        """Acquire the lock without waiting. Raise LockedError, StorageError or OSError."""
        self._fd.append(self.files.open("lock", os.O_RDWR | os.O_CREAT))
        fd = self._fd[0]
        file = os.fstat(fd)
        self.file = file.st_dev, file.st_ino
        try:
            lock_after_readers(fd, self.path)
        except BlockingIOError:
            try:
                raise self._locked_error(fd) from None
            finally:
                self.release()
        except OSError as error:
            self.release()
            if error.errno not in UNSUPPORTED:
                raise
            raise StorageError(
                f"the file system of {printable(self.path)} does not support locks "
                f"({error.strerror}), so two programs could write to the store at once; use a "
                "directory on a local disk"
            ) from None
        self._lock_directory()
        _held.add(self)
        with contextlib.suppress(OSError):  # the pid is informational, and the disk may be full
            if re.match(PID, os.pread(fd, 32, 0).strip(b"\0") or b"0\n"):  # else it is not ours
                os.ftruncate(fd, os.pwrite(fd, f"{os.getpid()}\n".encode(), 0))

    def _lock_directory(self) -> None:
        """Lock the directory itself too, because the lock file can be deleted while it is held."""
        try:
            lock_after_readers(self.files.fd, self.path)
        except BlockingIOError:
            self.release()
            raise LockedError(
                f"{printable(self.path)} is open elsewhere, and its lock file was deleted"
            )._advise("close it there first") from None
        except OSError:  # some network file systems can only lock files
            pass

    def release(self) -> None:
        """Release the lock. Safe to call more than once."""
        _held.discard(self)
        self.files.close()
        fds, self._fd = self._fd, []  # without a call, so that no thread or signal intervenes
        for fd in fds:
            os.close(fd)

    def _locked_error(self, fd: int) -> LockedError:
        """Return an error that identifies the holder. A pid is only valid in its own namespace.

        Each message is the problem, one "; " and the advice; LockTimeout splits it there.
        """
        name = printable(self.path)
        own = os.getpid()
        if error := own_lock_error(self.path):
            return error
        written = os.pread(fd, 32, 0).decode(errors="replace").strip() or "unknown"
        pid = locker(self.file, written)
        if pid == os.getppid() or (pid is None and written == str(os.getppid())):
            return LockedError(
                f"{name} is open in the parent of this process (pid {os.getppid()})"
            )._advise(
                "open it in only one of them, or with shared=True in both (a server with "
                "auto-reload runs the program twice)"
            )
        if pid == 0 or (pid is None and written == str(own)):
            return LockedError(
                f"{name} is open in another container or on another machine (pid {written} there)"
            )._advise(
                "close it there first, give each its own directory, or, on one machine, open it "
                "with shared=True in both"
            )
        return LockedError(f"{name} is open in another process (pid {pid or written})")._advise(
            "close it there first, or use another directory (processes that share data, such as "
            "web server workers, must all open it with shared=True)"
        )


def lock_after_readers(fd: int, path: str) -> None:
    """Lock a file exclusively. Raise BlockingIOError at once if a writer has it."""
    end = monotonic() + READERS_S
    while monotonic() < end:
        with contextlib.suppress(BlockingIOError):
            return fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.flock(fd, fcntl.LOCK_UN)
        time.sleep(RETRY_S / 10)
    raise LockedError(
        f"other processes have been loading {printable(path)} with readonly=True for "
        f"{READERS_S:g} s"
    )._advise("check whether one is paused")


@contextlib.contextmanager
def shared_lock(files: Files) -> Iterator[None]:
    """Keep writers out of a directory without changing it. Raise LockedError or OSError.

    Only the directory stays locked. A waiting writer can thus take the lock file, and keep further
    readers from overtaking it.
    """
    with contextlib.ExitStack() as held:
        fd = None
        with contextlib.suppress(FileNotFoundError):  # a copy may lack it
            fd = held.enter_context(files.opened("lock", os.O_RDONLY | os.O_NONBLOCK))
        has_file = fd is not None and share(fd, files.path, held)
        if share(files.fd, files.path, held) and fd is not None and has_file:
            fcntl.flock(fd, fcntl.LOCK_UN)
        yield


def share(fd: int, path: str, held: contextlib.ExitStack) -> bool:
    """Take a shared lock. Return False if the file system cannot lock this file for anyone."""
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        raise LockedError(
            f"{printable(path)} is open for writing, and can be read this way only when closed"
        )._advise("close it first, or use dengine.connect in every process") from None
    except OSError as error:
        if error.errno not in (*UNSUPPORTED, errno.EBADF):
            raise
        return False
    held.callback(fcntl.flock, fd, fcntl.LOCK_UN)  # a fork may have a copy by then
    return True


def own_lock_error(path: str) -> LockedError | None:
    """Return the error for a directory that this process has locked, or None if it has not."""
    try:
        file = os.stat(os.path.join(path, "lock"))
    except OSError:
        return None
    for lock in list(_held):
        if lock.file == (file.st_dev, file.st_ino):
            return LockedError(
                f"{printable(path)} is open in this process (pid {os.getpid()})",
                here=not lock.releasing,
            )._advise(
                "close it there first, use another directory, or open it with shared=True each time"
            )
    return None


def locker(file: tuple[int, int], written: str) -> int | None:
    """Return the pid that holds a lock on `file` (device, inode), or 0 if none is visible here.

    Return None if /proc is unusable or from another pid namespace. If the kernel reports another
    device than stat (overlayfs, btrfs), the holder is matched by the pid `written` in the file.
    """
    if PORTABLE:
        return int(written) if written.isdecimal() and written != str(os.getpid()) else None
    try:
        if os.readlink("/proc/self") != str(os.getpid()):
            return None
        with open("/proc/locks") as locks:
            flocks = [row for line in locks if (row := line.split())[1:4:2] == ["FLOCK", "WRITE"]]
    except OSError:
        return None
    device, inode = file
    device_name = f"{os.major(device):02x}:{os.minor(device):02x}"
    for _, _, _, _, pid, location, *_ in flocks:
        other_device, _, other_inode = location.rpartition(":")
        if int(other_inode) == inode and (other_device == device_name or pid == written):
            return int(pid)
    return 0


def probe_holder(fd: int, written: str) -> int:
    """Like `locker` without /proc. Return -1 if the holder has not written its pid.

    This takes the lock for an instant, as a read-only open does, so a starting node waits.
    """
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return int(written) if written.isdecimal() else -1
    fcntl.flock(fd, fcntl.LOCK_UN)
    return 0


class LockTimeout:
    """Limits the wait for a directory that another process has open.

    Waiting helps when a reloading server starts its new worker before the old one has exited.
    """

    def __init__(self, seconds: float) -> None:
        if not 0 <= seconds <= MAX_TIMEOUT_S:
            raise ValueError(
                "lock_timeout must be a number of seconds from 0 to "
                f"{MAX_TIMEOUT_S}, or None, not {seconds!r}"
            )
        self._seconds = seconds
        self._until = 0.0  # set by the first failed attempt

    def next_delay(self, error: LockedError) -> float:
        """Return the seconds until the next attempt, or raise the error if there will be none."""
        if error.here or self._seconds <= 0:
            raise error
        now = monotonic()
        if not self._until:
            self._until = now + self._seconds
            log.info("%s; waiting up to %g s", without_advice(error), self._seconds)
        if now >= self._until:
            raise LockedError(f"{error} (gave up after {self._seconds:g} s)") from None
        return RETRY_S
