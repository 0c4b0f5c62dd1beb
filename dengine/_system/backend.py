"""Selects the Linux backend or the portable one, which needs only POSIX; see docs/platforms.md.

The portable backend is always used on other systems than Linux. DENGINE_PORTABLE=1 selects it on
Linux, so that it can be tested there. The few calls that only macOS makes are in this file and in
_core/base/system.h.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import sys

SWITCH = os.environ.get("DENGINE_PORTABLE", "") if sys.platform == "linux" else "1"
PORTABLE = SWITCH not in ("", "0")
LOOPBACK_ONLY = PORTABLE and SWITCH != "any-host"  # the power cut tests use network namespaces
NO_SIGNAL = getattr(socket, "MSG_NOSIGNAL", 0)  # some builds of Python for macOS lack it


def needs_linux(feature: str) -> str:
    """Return the message for a feature that the portable backend refuses."""
    where = "with DENGINE_PORTABLE set" if sys.platform == "linux" else "on this system"
    return f"{feature} needs Linux, and is not available {where}"


def fsync(fd: int) -> None:
    """Flush a file or directory to the medium, and not only to the drive's cache."""
    if sys.platform == "darwin":
        fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
    else:
        os.fsync(fd)


def peer_user(connection: socket.socket) -> list[int]:
    """Return the uid and gid of the process at the other end of a Unix socket."""
    if sys.platform == "darwin":  # struct xucred: version, uid, number of groups, groups
        level, option = 0, socket.LOCAL_PEERCRED
        layout = "4xI4xI60x"
    else:  # struct ucred: pid, uid, gid
        level, option = socket.SOL_SOCKET, socket.SO_PEERCRED
        layout = "4xII"
    return [*struct.unpack(layout, connection.getsockopt(level, option, struct.calcsize(layout)))]
