"""Keeps a second node out of a directory whose locks it may not see, as in another sandbox.

On such a file system, the holder of the lock also renews a mark in DIR/lock.holder, and removes it
when it closes. An opener that finds a mark watches it, and takes over only if it stays the same.
A holder that was paused for that long then finds another's mark, and stops. Each step
checks the age of the last renewal, so that it finds out before it writes.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

import dengine
from dengine._model.interrupts import ignoring
from dengine._model.names import HOLDER_FILE
from dengine._system.backend import PORTABLE
from dengine._system.clock import monotonic
from dengine._system.directories import printable
from dengine._system.dirlock import RETRY_S
from dengine._system.files import Files
from dengine._system.threads import start_thread
from dengine.errors import LockedError

if TYPE_CHECKING:
    from dengine._core.disk.mark import Mark

RENEW_S = 0.25
WATCH_S = 2.0


class HolderMark:
    """The mark of this process. If it is lost, another thread calls `on_lost`."""

    def __init__(self, files: Files) -> None:
        self.files = files
        self.mark: Mark | None = None
        self.on_lost: Callable[[], None] | None = None
        # This is a queue and not an Event, because Ctrl-C can leave an Event locked.
        self._stop: SimpleQueue[None] = SimpleQueue()
        self._thread: threading.Thread | None = None

    def acquire(self) -> None:
        """Call this with the directory's lock. Raise LockedError or OSError."""
        files = self.files
        if is_abandoned := watch_mark(files):
            files.remove(HOLDER_FILE)
        if not needs_mark(files):
            return
        first = int.from_bytes(os.urandom(7))
        try:
            with files.opened(HOLDER_FILE, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as fd:
                os.write(fd, first.to_bytes(8, "little"))
        except FileExistsError:
            raise open_elsewhere(files) from None
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):  # a full store must open, to be emptied
                files.remove(HOLDER_FILE)
                return
            raise
        self.mark = mark = dengine._core.disk.mark.Mark(
            files, HOLDER_FILE, first, WATCH_S / 2, taken_over(files)
        )
        mark.renew()
        # Another process may also have found the old mark abandoned, and may remove this new one.
        # So wait, and then check that it is still there.
        if is_abandoned:
            time.sleep(RENEW_S)
        if not mark.renew():
            raise open_elsewhere(files)
        self._thread = threading.Thread(
            target=self._keep, args=(mark,), name="dengine-mark", daemon=True
        )
        try:
            start_thread(self._thread)
        except RuntimeError as error:
            raise OSError(errno.EAGAIN, str(error)) from None

    def release(self) -> None:
        """Call this before releasing the directory's lock. Safe to call more than once."""
        mark, self.mark, self.on_lost = self.mark, None, None
        if mark is None:
            return
        self._stop.put(None)
        if self._thread is not None:
            # join() raises if the thread has not started, or if it is the current one.
            with suppress(RuntimeError):
                self._thread.join()
        if mark.renew():
            with ignoring(OSError):
                self.files.remove(HOLDER_FILE)
        mark.close()

    def _keep(self, mark: Mark) -> None:
        while self.mark is mark and mark.renew():
            with suppress(Empty):
                self._stop.get(timeout=RENEW_S)
        if on_lost := self.on_lost:
            on_lost()


def needs_mark(files: Files) -> bool:
    if PORTABLE:
        return False
    return dengine._core.base.linux.has_private_locks(files.fd)


def watch_mark(files: Files) -> bool:
    """Return whether a holder has abandoned its mark. Raise LockedError if one renews it."""
    first = mark = read_mark(files)
    end = monotonic() + WATCH_S
    while mark is not None and monotonic() < end:
        time.sleep(RETRY_S)
        if (mark := read_mark(files)) not in (first, None):
            raise open_elsewhere(files)
    return mark is not None


def read_mark(files: Files) -> bytes | None:
    with suppress(FileNotFoundError), files.opened(HOLDER_FILE, os.O_RDONLY | os.O_NONBLOCK) as fd:
        return os.read(fd, 8)
    return None


def open_elsewhere(files: Files) -> LockedError:
    return LockedError(
        f"{printable(files.path)} is open in another sandbox or on another machine, which cannot "
        "share it with this one"
    )._advise("close it there first, or give each its own directory")


def taken_over(files: Files) -> LockedError:
    return LockedError(
        f"{printable(files.path)} was taken over by another sandbox or machine while this process "
        f"was paused, or {HOLDER_FILE} is gone or unusable"
    )._advise("give each its own directory")
