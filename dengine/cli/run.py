"""`dengine run --lead`: runs a command in only one of several processes, by leader election.

A lock elects the leader. A watchdog process (watchdog.py) kills the command before the lock's lease
can expire.
"""

from __future__ import annotations

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import FrameType

import click

from dengine._api.leases.state import SAFE_FRACTION
from dengine._api.locks import Lock
from dengine._model.arguments import MAX_TTL_S, MIN_TTL_S
from dengine._model.names import masked_lock
from dengine._system.backend import PORTABLE, needs_linux
from dengine.cli import watchdog
from dengine.cli.arguments import Seconds, bytes_of, seconds_option
from dengine.cli.attach import IGNORED
from dengine.cli.kv import client_options
from dengine.cli.output import print_error
from dengine.client import Client
from dengine.errors import ConfigError, LeaseLostError

# The command must be dead at this fraction of the TTL after the last renewal was sent. Another
# process may take over at 0.9, if the Raft leader's clock runs 10% fast.
KILL_AT = 0.85
GRACE = 0.15  # time from SIGTERM to SIGKILL, as a fraction of the TTL
MAX_GRACE_S = 10.0
POLLS_PER_TTL = 20  # how often to check whether the lock was renewed
# The shell's exit statuses
NOT_EXECUTABLE = 126
NOT_FOUND = 127


@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.option(
    "--lead",
    "name",
    required=True,
    metavar="NAME",
    help="Name of the election. Only one process holds it at a time.",
)
@seconds_option(
    "--ttl",
    10.0,
    "Lease TTL: how soon another process takes over if this one dies.",
    Seconds(MIN_TTL_S, MAX_TTL_S),
)
@client_options("Timeout for each request.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def run(name: str, ttl: float, endpoint: str, timeout: float, command: tuple[str, ...]) -> None:
    """Run a command while holding leadership.

    Waits to win the election NAME, runs COMMAND, and exits with its exit status. If leadership is
    lost, COMMAND receives SIGTERM, then SIGKILL before another process can take over, and this
    process rejoins the election. COMMAND finds the lock name in DENGINE_LOCK and the fencing token
    in DENGINE_TOKEN.

    Example: `dengine run --lead cron -- ./job --all`
    """
    if PORTABLE:
        raise ConfigError(
            f"{needs_linux('`dengine run`')}, because only Linux lets it kill all of "
            "a command's processes in time; use Client.lock in the program instead"
        )
    if not os.path.exists("/proc/self/stat"):
        raise ConfigError(
            "`dengine run` needs /proc to find all of a command's processes; mount it, or use "
            "Client.lock in the program instead"
        )
    context = click.get_current_context()
    if shutil.which(command[0]) is None:
        exists = os.path.exists(command[0])
        print_error(f"{command[0]}: {'not executable' if exists else 'command not found'}")
        context.exit(NOT_EXECUTABLE if exists else NOT_FOUND)
    watchdog.adopt()
    # Exit through an exception, so that our place in the election queue is released.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with Client(endpoint, timeout) as client:
        shown = masked_lock(bytes_of(name))
        # The command gets back the variables that --dir has unset.
        os.environ.update(click.get_current_context().meta.get(IGNORED, {}))
        candidate = None
        while True:
            status = None
            candidate = client.lock(bytes_of(name), ttl=ttl)._campaign(candidate)
            print_error(f"waiting for leadership of {shown!r}")
            with suppress(LeaseLostError), candidate as lock:
                print_error(f"acquired leadership of {shown!r}, token {lock.token}")
                status = Supervisor(lock, ttl, command).run()
            if status is not None:
                context.exit(status)
            print_error(f"lost leadership of {shown!r} and stopped {command[0]}")


class Supervisor:
    """Runs a command under a watchdog, and keeps the watchdog's deadline up to date."""

    def __init__(self, lock: Lock, ttl: float, command: tuple[str, ...]) -> None:
        self.lock = lock
        self.ttl = ttl
        self.command = command
        self.channel, self.child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.sent_deadline = 0.0
        self.stopped_by = 0  # the signal that asked this process to exit

    def run(self) -> int | None:
        """Return the command's exit status, or None if leadership was lost first."""
        with self.forwarding_signals():
            process = self.start()
            try:
                while not self.has_ended():
                    self.update_deadline()
                report = self.read_report()
            finally:
                self.channel.close()  # makes the watchdog kill all remaining processes
                process.wait()
        if not report:
            watchdog.kill_all()
            print_error(f"killed {self.command[0]} because its watchdog (pid {process.pid}) died")
            return 128 + signal.SIGKILL
        how, status = watchdog.ENDED.unpack(report)
        if how == watchdog.NOT_STARTED:
            print_error(f"cannot start {self.command[0]}: {os.strerror(status)}")
            return NOT_EXECUTABLE
        if how == watchdog.EXPIRED:
            return 128 + self.stopped_by if self.stopped_by else None
        return int(128 - status if status < 0 else status)

    def start(self) -> subprocess.Popen[bytes]:
        name, token = self.lock.fence
        self.sent_deadline = self.deadline()
        # The watchdog inherits this mask and unblocks the signals once its handlers are installed.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, watchdog.FORWARDED)
        try:
            with self.child_end:
                self.child_end.set_inheritable(True)
                return subprocess.Popen(
                    [
                        sys.executable,
                        "-I",
                        "-S",
                        watchdog.__file__,
                        str(self.child_end.fileno()),
                        str(self.sent_deadline),
                        str(min(GRACE * self.ttl, MAX_GRACE_S)),
                        *self.command,
                    ],
                    env={
                        **os.environ,
                        "DENGINE_LOCK": os.fsdecode(name),
                        "DENGINE_TOKEN": str(token),
                    },
                    close_fds=False,
                )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def deadline(self) -> float:
        """Return the time by which the command must be dead."""
        renewed = self.lock.renewed
        if self.lock.lost and watchdog.now() < renewed + SAFE_FRACTION * self.ttl:
            return 0.0  # the lease was revoked, so there may already be another leader
        return renewed + KILL_AT * self.ttl

    def has_ended(self) -> bool:
        poll = select.poll()
        poll.register(self.channel, select.POLLIN)
        return bool(poll.poll(1000 * min(self.ttl / POLLS_PER_TTL, 1.0)))

    def read_report(self) -> bytes:
        try:
            return self.channel.recv(watchdog.ENDED.size)
        except ConnectionResetError:  # raised once if the watchdog exited with unread messages
            return self.channel.recv(watchdog.ENDED.size)

    def update_deadline(self) -> None:
        """Send the deadline if it changed. The watchdog enforces it even if we are paused."""
        deadline = self.deadline()
        if deadline != self.sent_deadline:
            self.sent_deadline = deadline
            self.send(watchdog.UNTIL.pack(watchdog.UNTIL_TAG, deadline))

    def send(self, message: bytes) -> None:
        with suppress(OSError):  # the watchdog has exited
            self.channel.send(message)

    @contextmanager
    def forwarding_signals(self) -> Iterator[None]:
        """Forward signals to the command, except those that the terminal already sent to it."""

        def forward(number: int, _: FrameType | None) -> None:
            if number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
                self.stopped_by = number
            if number not in (signal.SIGINT, signal.SIGQUIT) or not in_foreground():
                self.send(watchdog.SIGNAL.pack(watchdog.SIGNAL_TAG, number))

        before = {
            number: signal.signal(number, forward)
            for number in watchdog.FORWARDED
            if signal.getsignal(number) is not signal.SIG_IGN
        }
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)


def in_foreground() -> bool:
    """Return whether this process group is in the terminal's foreground and receives Ctrl-C."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False
