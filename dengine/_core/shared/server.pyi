import asyncio
from typing import Any

from dengine._core.node.driver import Driver
from dengine._core.store.kv import Pin

class Connection:
    """The asyncio protocol of an attached process's connection, after the handshake."""

    transport: asyncio.Transport
    calls: Any
    paused: bool
    def __init__(
        self, driver: Driver, transport: asyncio.Transport, pins: dict[int, Pin], in_helper: bool
    ) -> None: ...
    def respond(self, id: int, result: object, last: bool = True) -> None:
        """Send the result of a call or its exception. A stream's other messages are not `last`."""
    def resume(self) -> None:
        """Continue with the requests and streams that had to wait."""
    def flush(self) -> None:
        """Pass the responses so far to the transport."""
