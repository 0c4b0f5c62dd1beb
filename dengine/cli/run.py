"""`dengine run --lead`: a command that runs in one process of many.

Decides when the command is started, and what becomes of its end. Who has the lead, the lock
decides; when the command has to be dead, and that it is, its keeper (keeper.py).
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

from dengine._model.arguments import MAX_TTL_S, MIN_TTL_S
from dengine._recipes.leases import SAFE_FRACTION
from dengine._recipes.locks import Lock
from dengine.cli import watchdog
from dengine.cli.arguments import Seconds, bytes_of
from dengine.cli.kv import connecting
from dengine.cli.output import complain
from dengine.client import Client
from dengine.errors import LeaseLostError

# Of the TTL after the last renewal was sent: then the command is dead. Somebody else may lead after
# 0.9 of it, if the clock of a leader runs faster by a tenth.
DEAD = 0.85
GRACE, GRACE_MOST_S = 0.15, 10.0  # of the TTL, for the command to end by itself
LOOKS = 20  # in a TTL, whether the lock was renewed
NOT_FOUND, NOT_EXECUTABLE = 127, 126  # as a shell has it


@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.option("--lead", "name", required=True, metavar="NAME",
              help="The lead that the command needs; one process has it at a time.")
@click.option("--ttl", default=10.0, show_default=True, metavar="SECONDS",
              type=Seconds(MIN_TTL_S, MAX_TTL_S),
              help="So long after this process or its machine has died, another one takes over.")
@connecting("For each request to the nodes.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def run(name: str, ttl: float, endpoint: str, timeout: float, command: tuple[str, ...]) -> None:
    """Run COMMAND while this process has the lead NAME: `dengine run --lead cron -- ./job --all`.

    Waits for the lead. If it is lost COMMAND gets SIGTERM, and SIGKILL before another process can
    lead; then this one asks for the lead again. Ends when COMMAND ends, with its exit status.
    COMMAND finds the name of the lock in DENGINE_LOCK and its token in DENGINE_TOKEN.
    """
    context = click.get_current_context()
    if shutil.which(command[0]) is None:
        there = os.path.exists(command[0])
        complain(f"{command[0]}: {'it cannot be executed' if there else 'no such command'}; "
                 "nothing was started")
        context.exit(NOT_EXECUTABLE if there else NOT_FOUND)
    watchdog.adopt()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # and give up the place
    with Client(endpoint, timeout) as client:
        while True:
            status = None
            asked = client.lock(bytes_of(name), ttl=ttl)
            asked._retry_unavailable = True
            complain(f"waiting for the lead {name!r}")
            with suppress(LeaseLostError), asked as lock:
                complain(f"has the lead {name!r}, token {lock.token}")
                status = Kept(lock, ttl, command).run()
            if status is not None:
                context.exit(status)
            complain(f"the lead {name!r} was lost, and {command[0]} ended")


class Kept:
    """A command with its keeper."""

    def __init__(self, lock: Lock, ttl: float, command: tuple[str, ...]) -> None:
        self.lock, self.ttl, self.command = lock, ttl, command
        self.channel, self.theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.told = 0.0
        self.stopped_by = 0  # the signal that has asked this process to end

    def run(self) -> int | None:
        """Its exit status; None: the lead was over before."""
        with self.passing_signals():
            process = self.start()
            try:
                while not self.has_ended():
                    self.tell_time()
                said = self.last_word()
            finally:
                self.channel.close()  # then the keeper ends it all
                process.wait()
        if not said:
            watchdog.kill_all()
            complain(f"{self.command[0]} was killed, because its keeper was, process {process.pid}")
            return 128 + signal.SIGKILL
        how, status = watchdog.ENDED.unpack(said)
        if how == watchdog.NOT_STARTED:
            complain(f"{self.command[0]}: {os.strerror(status)}; nothing was started")
            return NOT_EXECUTABLE
        if how == watchdog.LATE:
            return 128 + self.stopped_by if self.stopped_by else None
        return int(128 - status if status < 0 else status)

    def start(self) -> subprocess.Popen[bytes]:
        name, token = self.lock.fence
        self.told = self.until()
        before = signal.pthread_sigmask(signal.SIG_BLOCK, watchdog.PASSED)  # until it is ready
        try:
            with self.theirs:
                self.theirs.set_inheritable(True)
                return subprocess.Popen(
                    [sys.executable, "-I", "-S", watchdog.__file__, str(self.theirs.fileno()),
                     str(self.told), str(min(GRACE * self.ttl, GRACE_MOST_S)), *self.command],
                    env={**os.environ, "DENGINE_LOCK": os.fsdecode(name),
                         "DENGINE_TOKEN": str(token)}, close_fds=False)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def until(self) -> float:
        """When the command has to be dead."""
        renewed = self.lock.renewed
        if self.lock.lost and watchdog.now() < renewed + SAFE_FRACTION * self.ttl:
            return 0.0  # somebody has ended the lease: another one may lead already
        return renewed + DEAD * self.ttl

    def has_ended(self) -> bool:
        poll = select.poll()
        poll.register(self.channel, select.POLLIN)
        return bool(poll.poll(1000 * min(self.ttl / LOOKS, 1.0)))

    def last_word(self) -> bytes:
        try:
            return self.channel.recv(watchdog.ENDED.size)
        except ConnectionResetError:  # told once, if it ended without reading all that it was told
            return self.channel.recv(watchdog.ENDED.size)

    def tell_time(self) -> None:
        """The keeper counts for itself, should this process stand still."""
        until = self.until()
        if until != self.told:
            self.told = until
            self.tell(watchdog.UNTIL.pack(0, until))

    def tell(self, what: bytes) -> None:
        with suppress(OSError):  # it has ended
            self.channel.send(what)

    @contextmanager
    def passing_signals(self) -> Iterator[None]:
        """What this process is told, the command is told; unless a terminal has told it already."""
        def tell(number: int, _: FrameType | None) -> None:
            if number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
                self.stopped_by = number
            if number not in (signal.SIGINT, signal.SIGQUIT) or not in_foreground():
                self.tell(watchdog.SIGNAL.pack(1, number))

        before = {number: signal.signal(number, tell) for number in watchdog.PASSED
                  if signal.getsignal(number) is not signal.SIG_IGN}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)


def in_foreground() -> bool:
    """Does Ctrl-C reach all processes of this group?"""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    except OSError:
        return False
    finally:
        os.close(terminal)
