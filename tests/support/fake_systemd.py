"""The receiving end of the sd_notify protocol."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

from tests.support.cluster import eventually

WAIT_S = 10.0


class Manager:
    """Stands in for systemd, listening on a path or an abstract socket name ("@name")."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.socket.bind(name.replace("@", "\0"))
        self.received: list[str] = []

    def read(self) -> list[str]:
        """Return all lines received so far."""
        with suppress(BlockingIOError):
            while True:
                self.received += self.socket.recv(4096).decode().split("\n")
        return self.received

    def wait(self, pattern: str) -> None:
        """Wait until a line that matches `pattern` has been received."""
        eventually(
            f"systemd receives {pattern}",
            lambda: any(re.fullmatch(pattern, line) for line in self.read()),
            WAIT_S,
        )
