from typing import Any

from dengine._core.shared.direct import NodeMemory

class Disconnected(Exception):
    """The connection has ended."""

class Link:
    """A connection to a node's socket. Garbage collection closes it."""

    fd: int
    def __init__(self, fd: int, node: NodeMemory) -> None: ...
    def shutdown(self) -> None:
        """End the connection, and wake its user. Safe in any thread."""
    def close(self) -> None:
        """Close the descriptor only. For a forked child, whose parent keeps the connection."""
    def receive(self, timeout: float) -> Any:
        """Return the next message of a stream, or None after `timeout` seconds."""
