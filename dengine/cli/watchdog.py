"""Kills a command and all its descendants when its leadership expires.

`dengine run` starts this file as a separate process, so that the deadline holds even if
`dengine run` is killed or paused. It imports nothing from dengine.

    python -I -S watchdog.py FD UNTIL GRACE COMMAND...

On the socket FD it receives new deadlines (UNTIL) and signals to forward (SIGNAL), and reports how
the command ended (ENDED).
"""

from __future__ import annotations

import ctypes
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress

UNTIL_TAG, SIGNAL_TAG = range(2)
UNTIL = struct.Struct("=Bd")  # UNTIL_TAG, deadline on CLOCK_BOOTTIME; 0.0 means immediately
SIGNAL = struct.Struct("=Bi")  # SIGNAL_TAG, signal number
ENDED = struct.Struct("=Bi")  # EXITED and exit status, NOT_STARTED and errno, or EXPIRED
EXITED, NOT_STARTED, EXPIRED = range(3)
POLL_S = 0.01  # interval between checks whether the signalled processes have exited
SCANS = 3  # listings of /proc that it takes to follow a double fork
STOPS = (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)  # a terminal sends them to the whole job
FORWARDED = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)
DEATH_SIGNAL = 1  # PR_SET_PDEATHSIG
SUBREAPER = 36  # PR_SET_CHILD_SUBREAPER
MARK = f"_DENGINE_RUN_{os.urandom(8).hex()}"  # an environment variable
libc = ctypes.CDLL(None)


def now() -> float:
    """Return a monotonic time that keeps advancing while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def adopt() -> None:
    """Become a subreaper, so that orphaned descendants are reparented to this process.

    Where that is impossible, as under older versions of gVisor, they inherit MARK instead.
    """
    if libc.prctl(SUBREAPER, 1, 0, 0, 0):
        os.environ[MARK] = "1"


def is_marked(pid: int) -> bool:
    with suppress(OSError), open(f"/proc/{pid}/environ", "rb") as file:
        return MARK.encode() in file.read()
    return False


def descendants() -> list[int]:
    """Return the pids of all live descendants of this process."""
    parents: dict[int, int] = {}
    seen: set[int] = set()
    # List again, because a daemon may fork and exit before its entry is read.
    for _pass in range(SCANS):
        new = {int(name) for name in os.listdir("/proc") if name.isdigit()} - seen
        seen |= new
        for pid in sorted(new):
            with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
                state, parent, *_, threads = file.read().rpartition(b") ")[2].split()[:18]
                # The state is only that of the main thread, so a zombie may still have live
                # threads.
                if state not in b"ZX" or int(threads) > 1:
                    is_ours = MARK in os.environ and pid != os.getpid() and is_marked(pid)
                    parents[pid] = os.getpid() if is_ours else int(parent)
    found = [os.getpid()]
    for pid in found:
        found += [child for child, parent in parents.items() if parent == pid]
    return found[1:]


def signal_all(number: int) -> bool:
    """Send a signal to all descendants. Return whether any of them received it."""
    sent = False
    for pid in descendants():
        # A process may have exited, or may have changed its user.
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            sent = True
    return sent


def kill_all() -> None:
    """Kill all descendants, including any forked meanwhile, and wait until they are dead."""
    while signal_all(signal.SIGKILL):
        time.sleep(POLL_S)


class Watchdog:
    def __init__(self, channel: socket.socket, until: float, grace: float) -> None:
        """`grace` is the time from SIGTERM to SIGKILL, in seconds."""
        self.channel = channel
        self.until = until
        self.grace = grace
        self.status: int | None = None  # the command's exit code; negative for a signal
        self.orphaned = False  # `dengine run` has exited
        self.signals: list[int] = []  # received, but not yet forwarded

    def has_expired(self) -> bool:
        return self.orphaned or now() >= self.until - self.grace

    def start(self, command: list[str]) -> bool:
        """Start the command, or return False if the deadline passed while this process started."""
        self.receive()
        if self.has_expired():
            return False
        self.command = subprocess.Popen(command, close_fds=False, preexec_fn=die_with(os.getpid()))
        self.forward_signals()
        return True

    def run(self, wakeup_fd: int) -> int:
        """Run until the command and its descendants are dead, and return EXITED or EXPIRED.

        `wakeup_fd` is a file descriptor that becomes readable when a signal arrives.
        """
        how = EXITED
        while self.status is None and how == EXITED:
            select.select(
                [self.channel.fileno(), wakeup_fd],
                [],
                [],
                max(0.0, min(self.until - self.grace - now(), 1.0)),
            )
            self.receive()
            self.forward_signals()
            self.reap(wakeup_fd)
            if self.status is None and self.has_expired():
                how = EXPIRED
        kill_at = min(self.until, now() + self.grace)
        if signal_all(signal.SIGTERM):
            while now() < kill_at and descendants():
                time.sleep(POLL_S)
                self.receive()  # the deadline may now be earlier
                self.forward_signals()
                kill_at = min(kill_at, self.until)
                self.reap(wakeup_fd)
            kill_all()
        self.reap(wakeup_fd)
        return how

    def receive(self) -> None:
        with suppress(BlockingIOError):
            while not self.orphaned:
                message = self.channel.recv(UNTIL.size)
                if not message:
                    self.orphaned = True
                elif message[0] == UNTIL_TAG:
                    _, self.until = UNTIL.unpack(message)
                else:
                    self.signals.append(SIGNAL.unpack(message)[1])

    def forward_signals(self) -> None:
        while self.signals and self.status is None:
            os.kill(self.command.pid, self.signals.pop(0))

    def reap(self, wakeup_fd: int) -> None:
        with suppress(BlockingIOError):
            os.read(wakeup_fd, 4096)
        with suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                if pid == self.command.pid:
                    self.command.returncode = self.status = os.waitstatus_to_exitcode(status)


def die_with(parent: int) -> Callable[[], None]:
    """Return a preexec_fn that makes the command receive SIGKILL when the watchdog dies."""

    def prepare() -> None:
        libc.prctl(DEATH_SIGNAL, int(signal.SIGKILL), 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)

    return prepare


def main() -> None:
    fd, until, grace, *command = sys.argv[1:]
    channel = socket.socket(fileno=int(fd))
    os.set_inheritable(channel.fileno(), False)
    channel.setblocking(False)
    adopt()
    wakeup_fd, wakeup_writer = os.pipe()
    os.set_blocking(wakeup_fd, False)
    os.set_blocking(wakeup_writer, False)
    signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)
    # These signals must not stop the watchdog. Except for SIGCHLD, they are meant for the command.
    for number in (signal.SIGCHLD, *STOPS, *FORWARDED):
        if signal.getsignal(number) is not signal.SIG_IGN or number == signal.SIGCHLD:
            signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, FORWARDED)
    watchdog = Watchdog(channel, float(until), float(grace))
    try:
        started = watchdog.start(command)
    except OSError as error:
        channel.send(ENDED.pack(NOT_STARTED, error.errno or 0))
        return
    how = watchdog.run(wakeup_fd) if started else EXPIRED
    with suppress(OSError):
        channel.send(ENDED.pack(how, watchdog.status or 0))


if __name__ == "__main__":
    main()
