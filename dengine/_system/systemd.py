"""What systemd is told of a node: that it starts, that it serves and in which role, that its event
loop turns, that it stops.

Decides what is said and when. It knows no node, and says nothing without $NOTIFY_SOCKET.

The watchdog is fed by the event loop that runs the turns of the node, because that loop answers
clients and the other nodes: if it hangs, only a new start helps. The threads that wait for the disk
do not count. A new start would wait for the same disk, and would have to read the log from it. In
MemFirst, though, the loop itself writes to the page cache, where the kernel may hold it up until
the disk moves. So WatchdogSec= has to be longer than a disk stalls; `dengine init` writes five
minutes. Nobody waits for that: the other nodes elect a new leader within about a second.
"""
from __future__ import annotations

import logging
import os
import socket
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine._system.logs import Seldom, counted

if TYPE_CHECKING:
    import asyncio
    from collections.abc import MutableMapping

log = logging.getLogger("dengine.server")

VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
ALIVE_S = 10.0  # between two signs of life of a start
AGAIN_S = 0.5  # after systemd took nothing, as while it reads its own configuration again


class Systemd:
    """Of one process. Its methods are called in the loop."""

    def __init__(self, environ: MutableMapping[str, str], loop: asyncio.AbstractEventLoop) -> None:
        """Takes the variables away: a child that had them could speak for this process."""
        where, timeout_us, process = (environ.pop(name, "") for name in VARIABLES)
        self._loop = loop
        self._socket: socket.socket | None = None
        self._where = "\0" + where[1:] if where.startswith("@") else where  # an abstract one
        self._feed_s = 0.0
        self._unsaid: dict[str, str] = {}
        self._status = ""
        self._seldom = Seldom()
        self._started = threading.Event()
        if where[:1] not in ("/", "@"):
            return
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        if timeout_us.isdecimal() and process in ("", str(os.getpid())):
            self._feed_s = int(timeout_us) / 2e6
        threading.Thread(target=self._extend, name="dengine-systemd", daemon=True).start()

    def _extend(self) -> None:
        """A start may read a long log, or wait for a name or another process. To end it would only
        make it begin anew. The loop stands still while it reads, so a thread says this."""
        while not self._started.wait(ALIVE_S):
            with suppress(BlockingIOError):
                self._send(f"EXTEND_TIMEOUT_USEC={3 * ALIVE_S * 1e6:.0f}")

    def serves(self) -> None:
        self._started.set()
        self.say(READY="1")
        self._feed()

    def _feed(self) -> None:
        if self._feed_s:
            self.say(WATCHDOG="1")
            self._loop.call_later(self._feed_s, self._feed)

    def is_now(self, status: str) -> None:
        """What `systemctl status` shows."""
        if status != self._status:
            self._status = status
            self.say(STATUS=status)

    def stops(self) -> None:
        self._started.set()
        self.say(STOPPING="1")

    def close(self) -> None:
        self._started.set()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def say(self, **words: str) -> None:
        """Now, or as soon as systemd listens; of each word the newest."""
        self._unsaid |= words
        if self._socket is None or not self._unsaid:
            return
        try:
            self._send("\n".join(f"{word}={value}" for word, value in self._unsaid.items()))
        except BlockingIOError:
            self._loop.call_later(AGAIN_S, self.say)
        else:
            self._unsaid.clear()

    def _send(self, text: str) -> None:
        """Raises BlockingIOError. Any other error is said in the log, and the node goes on."""
        if self._socket is None:
            return
        try:
            self._socket.sendto(text.encode(), socket.MSG_NOSIGNAL, self._where)
        except BlockingIOError:
            raise
        except OSError as error:
            if times := self._seldom.due("silent"):
                log.warning("%s", counted(
                    f"systemd is not told what this node does: $NOTIFY_SOCKET = "
                    f"{self._where.replace(chr(0), '@')}: {error.strerror}", times))
