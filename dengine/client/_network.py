"""The clock, the resolver and the sockets of a client. The retry rules use no others."""

from __future__ import annotations

import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import dengine
from dengine._model.interrupts import ignoring, pass_time_limit
from dengine._system import readiness, stdio
from dengine._system.clock import monotonic
from dengine._system.unix import address_of
from dengine.client._resolver import IpAddress, Resolved, SocketAddress, resolve

# The kernel stops retransmitting unacknowledged data after this time, even if the socket was closed
# or this process is paused.
UNACKNOWLEDGED_MS = 10_000
TCP_MAXRT = 5  # the option for that on Windows, in seconds
TCP_RXT_CONNDROPTIME = 0x80  # on macOS

Report = Callable[[Resolved | Exception], None]  # receives the result of a lookup


class Network:
    """Those of the system. Tests pass in simulated ones."""

    def __init__(self) -> None:
        self.now: Callable[[], float] = monotonic
        self.wall_time: Callable[[], float] = time.time
        self.wait = readiness.wait
        self.poller = readiness.poller

    def connect(self, family: int, address: SocketAddress) -> socket.socket:
        """Return a non-blocking socket that has begun to connect. Raises OSError."""
        stdio.hold()
        sock = socket.socket(family, socket.SOCK_STREAM)
        try:
            sock.setblocking(False)
            if isinstance(address, str):
                connect_unix(sock, address)
            else:
                connect_tcp(sock, address)
        except BaseException:
            sock.close()
            raise
        return sock

    def look_up(self, host: str, port: int, names: Sequence[str], report: Report) -> Lookup:
        """Start to resolve one of a client's host `names`.

        Raises OSError, or RuntimeError if no thread can start.
        """
        return Lookup(host, port, names, report)


class Lookup:
    """Resolves a host name in a thread, so that a slow DNS server cannot outlast a timeout."""

    has_ended = False  # `report` has been called, in that thread
    done = notify = -1  # the ends of a socket pair

    def __init__(self, host: str, port: int, names: Sequence[str], report: Report) -> None:
        stdio.hold()
        self.done, self.notify = (end.detach() for end in socket.socketpair())
        thread = threading.Thread(
            target=self.run, args=(host, port, names, report), name="dengine-name", daemon=True
        )
        dengine._system.threads.start_thread(thread)

    def __del__(self) -> None:
        if self.done >= 0:
            socket.close(self.done)
            socket.close(self.notify)

    def subscribe(self) -> socket.socket:
        """Return a new socket that is readable once the lookup has ended. Raises OSError.

        Each waiter needs its own, because an event loop has one callback per descriptor.
        """
        return socket.socket(fileno=socket.dup(self.done))

    def run(self, host: str, port: int, names: Sequence[str], report: Report) -> None:
        try:
            report(resolve(host, port, names))
        except (OSError, UnicodeError) as error:
            report(error)
        self.has_ended = True
        notify = socket.socket(fileno=self.notify)
        try:
            notify.shutdown(socket.SHUT_WR)
        finally:
            notify.detach()


def connect_tcp(sock: socket.socket, address: IpAddress) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with ignoring(OSError):  # not every kernel has this option
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        elif option := {"win32": TCP_MAXRT, "darwin": TCP_RXT_CONNDROPTIME}.get(sys.platform):
            sock.setsockopt(socket.IPPROTO_TCP, option, UNACKNOWLEDGED_MS // 1000)
    with suppress(BlockingIOError):  # in progress
        sock.connect(address)


def connect_unix(sock: socket.socket, path: str) -> None:
    """Connect at once or raise OSError. On Linux, the directory's path may have any length."""
    try:
        with address_of(path) as address:
            sock.connect(address)
    except BlockingIOError:  # unlike with TCP, the kernel does not keep trying
        raise OSError("too many connections are waiting to be accepted") from None


def reason(error: Exception) -> str:
    """Describe the error of a call that does not wait. Raise it if it is a caller's time limit."""
    pass_time_limit(error)
    return getattr(error, "strerror", None) or str(error) or "connection lost"
