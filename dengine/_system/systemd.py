"""Sends sd_notify messages: readiness, status, watchdog keep-alives and shutdown.

Nothing is sent unless $NOTIFY_SOCKET is set.

The watchdog is fed by the node's event loop, because that loop serves clients and peers, and only a
restart helps if it hangs. The disk threads are not monitored: a restart would wait for the same
disk, and would also have to read the log from it. In MemFirst mode, however, the loop itself writes
to the page cache, where the kernel may block it until the disk makes progress. WatchdogSec= must
therefore exceed the longest disk stall; `dengine init` sets five minutes. This does not delay
failover, since the other nodes elect a new leader within about a second.
"""

from __future__ import annotations

import logging
import os
import socket
import sys
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine._system.rate_limiter import LogRateLimiter
from dengine._system.threads import start_thread

if TYPE_CHECKING:
    import asyncio
    from collections.abc import MutableMapping

log = logging.getLogger("dengine.server")

VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
EXTEND_S = 10.0  # interval between timeout extensions during startup
RETRY_S = 0.5  # retry delay when systemd is not accepting messages, as during a reload


class Systemd:
    """The process's connection to systemd. Must be used from the event loop."""

    def __init__(self, environ: MutableMapping[str, str], loop: asyncio.AbstractEventLoop) -> None:
        """Remove the variables from `environ`, so that children cannot notify in our name."""
        address, timeout_us, process = (environ.pop(name, "") for name in VARIABLES)
        self._loop = loop
        self._socket: socket.socket | None = None
        # A leading @ denotes an abstract socket.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._feed_s = 0.0
        self._pending: dict[str, str] = {}
        self._status = ""
        self._limiter = LogRateLimiter()
        self._started = threading.Event()
        if address[:1] not in ("/", "@") or sys.platform != "linux":
            return
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        if timeout_us.isdecimal() and process in ("", str(os.getpid())):
            self._feed_s = int(timeout_us) / 2e6
        start_thread(threading.Thread(target=self._extend, name="dengine-systemd", daemon=True))

    def _extend(self) -> None:
        """Keep extending the start timeout, from a thread because recovery blocks the loop.

        Startup may read a long log, or wait for DNS or a lock. A restart would only repeat that.
        """
        while not self._started.wait(EXTEND_S):
            with suppress(BlockingIOError):
                self._send(f"EXTEND_TIMEOUT_USEC={3 * EXTEND_S * 1e6:.0f}")

    def notify_ready(self) -> None:
        self._started.set()
        self.notify(READY="1")
        self._feed()

    def _feed(self) -> None:
        if self._feed_s:
            self.notify(WATCHDOG="1")
            self._loop.call_later(self._feed_s, self._feed)

    def set_status(self, status: str) -> None:
        """Set the text shown by `systemctl status`."""
        if status != self._status:
            self._status = status
            self.notify(STATUS=status)

    def notify_stopping(self) -> None:
        self._started.set()
        self.notify(STOPPING="1")

    def close(self) -> None:
        self._started.set()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def notify(self, **fields: str) -> None:
        """Send the fields now, or retry later with the latest value of each."""
        self._pending |= fields
        if self._socket is None or not self._pending:
            return
        try:
            self._send("\n".join(f"{name}={value}" for name, value in self._pending.items()))
        except BlockingIOError:
            self._loop.call_later(RETRY_S, self.notify)
        else:
            self._pending.clear()

    def _send(self, text: str) -> None:
        """Send one datagram. Raise BlockingIOError if it must be retried; log any other error."""
        if self._socket is None:
            return
        try:
            self._socket.sendto(text.encode(), socket.MSG_NOSIGNAL, self._address)
        except BlockingIOError:
            raise
        except OSError as error:
            address = self._address.replace("\0", "@")
            text = f"cannot notify systemd: $NOTIFY_SOCKET = {address}: {error.strerror}"
            self._limiter.warn(log, "silent", text)
