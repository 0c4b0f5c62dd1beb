"""The handshake on a node's socket, DIR/socket.

The attached process sends GREETING: MAGIC, its protocol version and the ID of its handle. No HTTP
request begins like that, so the socket serves both. The node responds with WELCOME: MAGIC, its own
protocol version, an ID of its process and the size of a description in JSON, which follows. The
descriptors of its table and perhaps its store come with the first byte (_core/store/published.pxd).
These layouts never change, so that any two versions can tell that they differ. For the frames that
follow, see _core/shared/wire.pxd.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
import struct
import sys
from collections.abc import Callable
from typing import NamedTuple

from dengine._model.interrupts import ignoring, pass_time_limit
from dengine._model.names import SOCKET_FILE
from dengine._system.backend import PORTABLE
from dengine._system.readiness import is_readable
from dengine._system.unix import address_of
from dengine._system.unpatched import open
from dengine.version import VERSION

MAGIC = b"\0dengine"
NO_SIGNAL = getattr(socket, "MSG_NOSIGNAL", 0)  # some builds of Python for macOS lack it
PROTOCOL = 1
LAYOUT = 2  # of the shared memory
GREETING = struct.Struct("<8sI16s")
WELCOME = struct.Struct("<8sI16sI")
OPTIONAL_PIN = 1 << 62  # in the ID of a pin that the node need not rebuild if that takes long
MAPPED_PIN = 1 << 61  # in the ID of a pin whose pages are to say where its tree is in memory
MAX_DESCRIPTION = 1 << 20
WAIT_S = 0.1  # between checks for the deadline
NO_LISTENER = errno.ENOENT, errno.ECONNREFUSED, errno.ENOTDIR, errno.ENOTSOCK


class Welcome(NamedTuple):
    """An established connection. The receiver must close all descriptors."""

    fd: int
    files: list[int]  # descriptors of the node's table and, if it shares that, of its store
    protocol: int
    process: bytes
    description: bytes
    user: list[int]  # the uid and gid of the node's process, according to the kernel

    def close_files(self) -> None:
        while self.files:
            os.close(self.files.pop())


class NotListening(Exception):
    """No process has the directory's socket open; but see `may_be_busy`."""


def layout() -> str:
    """Return what two processes must have in common for one to read the other's memory."""
    if PORTABLE:
        return "portable"
    clocks = b""  # a time namespace shifts the clock by which leases are checked
    with ignoring(OSError), open("/proc/self/timens_offsets", "rb") as file:
        clocks = b" ".join(word for word in file.read().split() if word.strip(b"-0").isdigit())
    return f"{VERSION} {LAYOUT} {os.uname().machine} {struct.calcsize('P')} {clocks.decode()}"


def greet(directory: str, handle: bytes, check: Callable[[], object]) -> Welcome | None:
    """Connect to the directory's node, and wait until it has started. `check` raises to give up.

    Return None if the node is busy or stopping. Raise NotListening or OSError.
    """
    fds: list[int] = []
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        try:
            with address_of(os.path.join(directory, SOCKET_FILE)) as address:
                connection.connect(address)
            connection.send(GREETING.pack(MAGIC, PROTOCOL, handle), NO_SIGNAL)
            magic, protocol, process, size = WELCOME.unpack(
                receive(connection, WELCOME.size, fds, check)
            )
            if magic != MAGIC or size > MAX_DESCRIPTION:
                raise OSError(errno.EPROTO, "another program is listening on its socket")
            if not fds:
                raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
            description = receive(connection, size, fds, check)
            user = peer_user(connection)
            files, fds = fds, []
            return Welcome(connection.detach(), files, protocol, process, description, user)
        except OSError as error:
            pass_time_limit(error)
            if error.errno in NO_LISTENER:
                raise NotListening from None
            if error.errno == errno.ENOTCONN or isinstance(
                error, (ConnectionError, BlockingIOError)
            ):
                return None
            raise
        finally:
            for fd in fds:
                os.close(fd)


def may_be_busy(directory: str) -> bool:
    """Return whether a locked directory may have a shared node although `greet` found none.

    macOS refuses a connection when the backlog is full. An unshared store has no socket.
    """
    try:
        return PORTABLE and stat.S_ISSOCK(os.lstat(os.path.join(directory, SOCKET_FILE)).st_mode)
    except OSError:
        return False


def receive(
    connection: socket.socket, size: int, fds: list[int], check: Callable[[], object]
) -> bytes:
    """Return `size` bytes, and append any descriptors that came with them to `fds`."""
    data = b""
    while len(data) < size:
        while not is_readable(connection.fileno(), WAIT_S):
            check()
        piece, found, _, _ = socket.recv_fds(connection, size - len(data), 2)
        fds += found
        if not piece:
            raise ConnectionResetError
        data += piece
    return data


def peer_user(connection: socket.socket) -> list[int]:
    """Return the uid and gid of the process at the other end of a Unix socket."""
    if sys.platform == "darwin":  # struct xucred: version, uid, number of groups, groups
        level, option = 0, socket.LOCAL_PEERCRED
        layout = "4xI4xI60x"
    else:  # struct ucred: pid, uid, gid
        level, option = socket.SOL_SOCKET, socket.SO_PEERCRED
        layout = "4xII"
    return [*struct.unpack(layout, connection.getsockopt(level, option, struct.calcsize(layout)))]
