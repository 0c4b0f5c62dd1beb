"""Starts the helper process that runs the node of a shared store (_server/shared/helper.py).

The helper's standard streams are one socket. It reads its options from there as a line of JSON, and
writes back PID and REPORT, followed by an exception if it could not start. Any number of helpers
may be started at once, since only one gets the directory's lock. Locks on DIR/start keep that
number low, and make a helper give way to `dengine serve` or to one with newer state machines.

Whatever this module imports delays `early_helper`.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from dengine._model.names import SOCKET_FILE, START_FILE
from dengine._shared.handshake import NO_SIGNAL, WAIT_S
from dengine._system import readiness
from dengine._system.files import Files
from dengine._system.fork_hooks import call_after_fork
from dengine._system.ownership import owner_of
from dengine._system.stdio import hold
from dengine._system.threads import start_thread
from dengine.errors import ConfigError, Error, StorageError

HELPER = "dengine._server.helper"
REPORT = b"\0report\0"
PID = b"\0pid %b\n"
ANY_PID = PID % rb"(\d+)"
SEARCH_PATH = sys.path  # which is None by the time that destructors run at exit
REAP_S = 0.2  # between checks whether a helper that this process adopted has exited
CLAIM_S = 2  # how long one process may take to start a helper before another one tries too
_claims: set[tuple[str, int]] = set()  # of this process, whose threads lockf does not tell apart
_early: dict[str, Launch] = {}  # by directory
call_after_fork(_claims.clear)
call_after_fork(_early.clear)


class Launch(ExitStack):
    """A claim to start a helper and, if it was granted, the process, which waits for its options.

    Closing it releases the claim, and ends a helper that has not detached itself.
    """

    def __init__(self, directory: str, waited_s: float) -> None:
        super().__init__()
        self.output = bytearray()
        with ExitStack() as stack:
            self.claimed = stack.enter_context(claim(directory, waited_s))
            if self.claimed:
                self.channel, theirs = socket.socketpair()
                stack.enter_context(self.channel)
                with theirs:
                    os.set_blocking(theirs.fileno(), True)
                    stack.callback(self._reap, spawn(directory, theirs.fileno()))
            self.push(stack.pop_all())

    def run(self, options: bytes, check: Callable[[], object]) -> bytes:
        """Send the options, and return the output and report. `check` raises to give up."""
        self.channel.setblocking(False)
        exchange(self.channel, options + b"\n", self.output, check)
        return re.sub(ANY_PID, b"", bytes(self.output), count=1)

    def _reap(self, pid: int) -> None:
        with suppress(OSError):  # the application may have reaped it
            # This child only forks the helper and exits, so it should not be running any more.
            if os.waitpid(pid, os.WNOHANG)[0] == 0:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
        if helper := re.search(ANY_PID, self.output):
            reap_if_adopted(int(helper[1]))


def launch(directory: str, waited_s: float) -> Launch:
    """Take over the launch of `early_helper`, or begin one. May raise OSError."""
    return _early.pop(directory, None) or Launch(directory, waited_s)


@contextmanager
def early_helper(directory: str) -> Iterator[None]:
    """Let the helper of a closed store load its modules while the block loads ours and opens it."""
    with suppress(OSError, ValueError, Error):  # opening the store reports them
        directory = os.path.realpath(os.path.abspath(os.fsdecode(directory)))  # as in Attachment
        if os.path.exists(f"{directory}/meta") and not os.path.exists(f"{directory}/{SOCKET_FILE}"):
            hold()
            begun = Launch(directory, 0)
            if not begun.claimed or _early.setdefault(directory, begun) is not begun:
                begun.close()
    try:
        yield
    finally:
        if unused := _early.pop(directory, None):
            unused.close()


@contextmanager
def claim(directory: str, waited_s: float) -> Iterator[bool]:
    """Yield whether it is this caller's turn to start a helper.

    The claim is a lock on one byte of DIR/start. Callers move on to the next byte whenever their
    wait has doubled, so a process that is stopped while it holds a claim delays the others briefly.
    """
    byte = 1 + int(waited_s / CLAIM_S).bit_length()
    key = directory, byte
    if key in _claims:
        yield False
        return
    claimed = True
    with ExitStack() as stack:
        stack.callback(_claims.discard, key)
        _claims.add(key)
        try:
            files = stack.enter_context(Files(directory))
            fd = stack.enter_context(files.opened(START_FILE, os.O_RDWR | os.O_CREAT))
            found = os.fstat(fd)
            if (owner := helper_user(files)) and (found.st_nlink, found.st_size) == (1, 0):
                os.fchown(fd, *owner)
            try:
                os.lockf(fd, os.F_TEST, 1)  # see `reserve`
                fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, byte)
            except (BlockingIOError, PermissionError):
                claimed = False
        except OSError as error:
            # Only a denied access is raised. The helper reports other errors better, or may not be
            # affected by them.
            if error.errno == errno.EACCES:
                raise
        yield claimed


@contextmanager
def reserve(directory: str) -> Iterator[bool]:
    """Make the directory's helper stop, and keep others from starting: lock byte 0 of DIR/start.

    Yield False if the directory was never shared, or is reserved already.
    """
    with ExitStack() as stack:
        reserved = False
        with suppress(OSError), Files(directory) as files:
            os.lockf(stack.enter_context(files.opened(START_FILE, os.O_RDWR)), os.F_TLOCK, 1)
            reserved = True
        yield reserved


def is_reserved(files: Files) -> bool:
    with suppress(OSError), files.opened(START_FILE, os.O_RDWR) as fd:
        try:
            os.lockf(fd, os.F_TEST, 1)
        except (BlockingIOError, PermissionError):
            return True
    return False


def helper_user(files: Files) -> tuple[int, int] | None:
    """For root, return the other user who owns the store or, before it exists, its directory."""
    return owner_of(files.stat("meta") or files.stat("."))


def reap_if_adopted(pid: int) -> None:
    """Leave no zombie if this process adopts orphans, as process 1 of a container does."""

    def is_running() -> bool:
        with suppress(ChildProcessError):
            return os.waitpid(pid, os.WNOHANG)[0] == 0
        return False

    def wait() -> None:
        while is_running():  # a blocking wait would stop all greenlets under gevent
            time.sleep(REAP_S)

    if is_running():
        with suppress(RuntimeError):  # out of threads, or the interpreter is exiting
            start_thread(threading.Thread(target=wait, name="dengine-reaper", daemon=True))


def standard_first(path: list[str]) -> list[str]:
    """Sort a `sys.path`, so that an application's types.py does not replace a standard module."""
    standard = os.path.dirname(os.__file__)
    return sorted(path, key=lambda each: each not in (standard, f"{standard}/lib-dynload"))


def spawn(directory: str, channel: int) -> int:
    """Run the helper without fork(), which is unsafe or slow in many applications."""
    python = interpreter()
    search_path = sys.path or SEARCH_PATH
    path = os.pathsep.join(standard_first([each for each in search_path if isinstance(each, str)]))
    try:
        return os.posix_spawn(
            python,
            [python, "-P", "-m", HELPER, directory],
            {**os.environ, "PYTHONPATH": path},
            file_actions=[(os.POSIX_SPAWN_DUP2, channel, fd) for fd in range(3)],
            setpgroup=0,
            setsigmask=(),
        )
    except OSError as error:
        raise StorageError(
            f"cannot start {python} to run {directory!r}: {error.strerror}"
        ) from None


def interpreter() -> str:
    """Return this Python. In a program that embeds it, such as uWSGI, sys.executable is not."""
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    candidates = [os.path.join(prefix, "bin", name) for prefix in (sys.prefix, sys.base_prefix)]
    if os.path.basename(sys.executable or "").startswith("python"):
        candidates.insert(0, sys.executable)
    for candidate in candidates:
        if os.access(candidate, os.X_OK):
            return candidate
    raise ConfigError(
        "a shared store needs a Python interpreter for its node, and "
        f"{candidates[-1]} cannot be run; start `dengine serve` first"
    )


def exchange(
    channel: socket.socket, request: bytes, output: bytearray, check: Callable[[], object]
) -> None:
    """Send the request, and append everything up to the end of the stream to `output`."""
    fd = channel.fileno()
    with suppress(ConnectionError):
        while True:
            if not readiness.wait([fd], [fd] if request else [], WAIT_S):
                check()
            with suppress(BlockingIOError):
                if request:
                    request = request[channel.send(request, NO_SIGNAL) :]
                elif piece := channel.recv(1 << 16):
                    output += piece
                else:
                    break
