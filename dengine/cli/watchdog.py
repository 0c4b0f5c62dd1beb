"""Ends a command, and all that it has started, when the lead that it needs is over.

A program of its own, `python -I -S keeper.py FD UNTIL GRACE COMMAND...`: `dengine run` starts it,
and may be killed or stand still itself. It decides by what it was told last, and by the clock.

On FD it is told by when all has to be dead (UNTIL), and which signals the command gets (SIGNAL).
There it says how the command ended (ENDED). It loads nothing of dengine.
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

UNTIL = struct.Struct("=Bd")  # 0: by then all has to be dead, as CLOCK_BOOTTIME; 0.0: now
SIGNAL = struct.Struct("=Bi")  # 1: the command gets this signal
ENDED = struct.Struct("=Bi")  # how: BY_ITSELF with its exit status, NOT_STARTED with an errno, LATE
BY_ITSELF, NOT_STARTED, LATE = range(3)
AGAIN_S = 0.01  # between two looks whether all that was killed is dead
PASSED = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1,
          signal.SIGUSR2)
DEATH_SIGNAL, SUBREAPER = 1, 36  # of prctl
prctl = ctypes.CDLL(None).prctl


def now() -> float:
    """Goes on while the machine sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def adopt() -> None:
    """From now on a process whose parent has ended becomes a child of this one."""
    prctl(SUBREAPER, 1, 0, 0, 0)


def started_here() -> list[int]:
    """The children of this process, their children, and so on."""
    parents: dict[int, int] = {}
    for name in os.listdir("/proc"):
        if name.isdigit():
            with suppress(OSError), open(f"/proc/{name}/stat", "rb") as file:
                state, parent = file.read().rpartition(b") ")[2].split()[:2]
                if state not in b"ZX":
                    parents[int(name)] = int(parent)
    found = [os.getpid()]
    for pid in found:
        found += [child for child, parent in parents.items() if parent == pid]
    return found[1:]


def tell_all(number: int) -> bool:
    """Gives all of them a signal. Whether there was one that could be given it."""
    told = False
    for pid in started_here():
        with suppress(ProcessLookupError, PermissionError):  # it may have become another user's
            os.kill(pid, number)
            told = True
    return told


def kill_all() -> None:
    """Returns when all are dead, also those that were started meanwhile."""
    while tell_all(signal.SIGKILL):
        time.sleep(AGAIN_S)


class Keeper:
    def __init__(self, channel: socket.socket, until: float, grace: float,
                 command: list[str]) -> None:
        """`grace`: seconds from SIGTERM to SIGKILL."""
        self.channel, self.until, self.grace = channel, until, grace
        self.status: int | None = None  # of the command, as waitpid has it
        self.orphaned = False  # `dengine run` has ended
        self.command = subprocess.Popen(command, close_fds=False, preexec_fn=die_with(os.getpid()))

    def run(self, woken: int) -> int:
        """To the end of the command and all that it has started. `woken`: readable after a signal.
        Gives how it ended."""
        how = BY_ITSELF
        while self.status is None and how == BY_ITSELF:
            select.select([self.channel.fileno(), woken], [], [], max(0.0, min(
                self.until - self.grace - now(), 1.0)))
            self.hear()
            self.reap(woken)
            if self.status is None and (self.orphaned or now() >= self.until - self.grace):
                how = LATE
        killed = min(self.until, now() + self.grace)
        if tell_all(signal.SIGTERM):
            while now() < killed and started_here():
                time.sleep(AGAIN_S)
                self.hear()  # it may have to be sooner
                killed = min(killed, self.until)
                self.reap(woken)
            kill_all()
        self.reap(woken)
        return how

    def hear(self) -> None:
        with suppress(BlockingIOError):
            while not self.orphaned:
                told = self.channel.recv(UNTIL.size)
                if not told:
                    self.orphaned = True
                elif told[0] == 0:
                    self.until = UNTIL.unpack(told)[1]
                elif self.status is None:
                    os.kill(self.command.pid, SIGNAL.unpack(told)[1])

    def reap(self, woken: int) -> None:
        with suppress(BlockingIOError):
            os.read(woken, 4096)
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self.command.pid:
                    self.command.returncode = self.status = os.waitstatus_to_exitcode(ended[1])


def die_with(parent: int) -> Callable[[], None]:
    """For the command, before it is what it is: it dies with its keeper, however that ends."""
    def prepare() -> None:
        prctl(DEATH_SIGNAL, int(signal.SIGKILL), 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)

    return prepare


def main() -> None:
    fd, until, grace, *command = sys.argv[1:]
    channel = socket.socket(fileno=int(fd))
    os.set_inheritable(channel.fileno(), False)
    channel.setblocking(False)
    adopt()
    woken, wakes = os.pipe()
    os.set_blocking(woken, False)
    os.set_blocking(wakes, False)
    signal.set_wakeup_fd(wakes, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, signal.SIGTSTP, *PASSED):  # those are for the command
        if signal.getsignal(number) is not signal.SIG_IGN or number == signal.SIGCHLD:
            signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED)
    try:
        keeper = Keeper(channel, float(until), float(grace), command)
    except OSError as error:
        channel.send(ENDED.pack(NOT_STARTED, error.errno or 0))
        return
    how = keeper.run(woken)
    with suppress(OSError):
        channel.send(ENDED.pack(how, keeper.status or 0))


if __name__ == "__main__":
    main()
