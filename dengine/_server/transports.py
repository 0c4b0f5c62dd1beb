"""What the system knows of a connection."""

from __future__ import annotations

import asyncio
import fcntl
import termios
from contextlib import suppress


def has_unacked_bytes(transport: asyncio.Transport) -> bool:
    """Return whether the peer has yet to acknowledge something, or on a Unix socket, to read it."""
    if transport.get_write_buffer_size():
        return True
    with suppress(OSError, ValueError):  # the socket is closed, or the system cannot tell
        if (sock := transport.get_extra_info("socket")) is not None:
            return any(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)))
    return False
