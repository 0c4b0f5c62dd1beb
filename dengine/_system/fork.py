"""Runs a function in a forked child, on a copy-on-write snapshot of this process's memory.

The child runs only that function: no threads, event loop or exit handlers. It closes the files,
ports and connections that it inherits, so the parent can exit and restart in the meantime.
"""

from __future__ import annotations

import errno
import os
import signal
import threading
import time
import warnings
from collections.abc import Callable
from contextlib import suppress

from dengine._system.backend import PORTABLE
from dengine._system.reasons import traceback_of
from dengine._system.stdio import write
from dengine._system.threads import start_thread
from dengine._system.unpatched import open

TIMEOUT_S = 600.0  # a child that takes longer is killed
POLL_S = 0.001  # interval between checks whether a child has exited
CHUNK = 1 << 20
SIZE = 8  # bytes in the length prefix of the result
FILES = 4096  # descriptors to close if the open ones cannot be listed
FAILED = b"\xff" * SIZE  # replaces the length prefix when a traceback follows

Done = Callable[[bytes | None, str], object]


class Child:
    """A running child process. Once it is reaped, its pid may be reused and must not be killed."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.reaped = False
        self.lock = threading.Lock()

    def end(self) -> None:
        with self.lock, suppress(OSError):  # the application may have reaped it
            if self._is_running():
                os.kill(self.pid, signal.SIGKILL)

    def wait(self) -> None:
        """Reap the child. A blocking wait needs os.waitid, which macOS lacks before Python 3.13."""
        while True:
            with self.lock:
                if not self._is_running():
                    return
            time.sleep(POLL_S)

    def _is_running(self) -> bool:
        try:
            self.reaped = self.reaped or os.waitpid(self.pid, os.WNOHANG)[0] != 0
        except OSError:  # the application has reaped it
            self.reaped = True
        return not self.reaped


def fork(work: Callable[[], bytes], done: Done) -> Child:
    """Run `work` in a child process, then call `done(result, error)` in a new thread.

    On failure, `result` is None and `error` says why. Raises OSError if either cannot be started.
    """
    # Python warns about locks held by other threads, but the child only takes the interpreter's
    # own. The application may have put an "error" filter first, with which Python 3.15 raises.
    warnings.filterwarnings(
        "ignore", "This process .* is multi-threaded", DeprecationWarning, __name__
    )
    source, target = os.pipe()
    try:
        pid = os.fork()
    except OSError:
        os.close(source)
        os.close(target)
        raise
    if pid == 0:
        try:
            run(work, target)
        finally:
            os._exit(0)
    os.close(target)
    child = Child(pid)
    thread = threading.Thread(
        target=collect, args=(child, source, done), daemon=True, name="dengine-child"
    )
    try:
        start_thread(thread)
    except RuntimeError as error:
        os.close(source)
        child.end()
        child.wait()
        raise OSError(errno.EAGAIN, str(error)) from None
    return child


# ------------------------------------------------------------------------------------ in the child
def run(work: Callable[[], bytes], target: int) -> None:
    try:
        isolate(target)
        data = work()
        head = len(data).to_bytes(SIZE, "little")
    except BaseException as error:  # report it to the parent
        head = FAILED
        data = traceback_of(error).encode(errors="replace")
    write(target, head)
    write(target, memoryview(data))  # so that a partial write copies nothing


def isolate(target: int) -> None:
    """Reset signal handlers, and close every inherited descriptor except `target`."""
    signal.set_wakeup_fd(-1)
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, signal.SIG_DFL)
    devnull = os.open(os.devnull, os.O_RDWR)
    for fd in range(3):
        os.dup2(devnull, fd)
    close_other_descriptors(target)


def close_other_descriptors(keep: int = -1) -> None:
    """Close every descriptor except the standard streams and `keep`."""
    try:
        others = [int(name) for name in os.listdir("/dev/fd" if PORTABLE else "/proc/self/fd")]
    except OSError:  # a container may have no /proc
        others = [*range(FILES)]
    for fd in others:
        if fd > 2 and fd != keep:
            with suppress(OSError):  # listdir's own descriptor is already closed
                os.close(fd)


# ----------------------------------------------------------------------------------- in the parent
def collect(child: Child, source: int, done: Done) -> None:
    result = None
    why = "its process was killed, possibly for lack of memory"
    timer = threading.Timer(TIMEOUT_S, child.end)
    timer.daemon = True
    try:
        pieces = []
        with open(source, "rb", buffering=0) as pipe:
            start_thread(timer)
            head = pipe.read(SIZE)
            while piece := pipe.read(CHUNK):
                pieces.append(piece)
        data = b"".join(pieces)
        if head == FAILED:
            why = data.decode(errors="replace")
        elif head == len(data).to_bytes(SIZE, "little"):
            result = data
    except (MemoryError, OSError, RuntimeError) as error:
        child.end()
        why = f"its result could not be read: {error!r}"
    finally:
        timer.cancel()
        child.wait()
        done(result, why)
