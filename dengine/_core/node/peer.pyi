import asyncio
import socket
from collections.abc import Callable

from dengine._core.node.driver import Driver

class Peer(asyncio.Protocol):
    """One peer connection. `node` is the id of the dialled peer, or 0 for an accepted one."""

    authenticate: Callable[[asyncio.BaseTransport, int], str | None] | None
    """Returns an error text if an incoming peer is not the node that it claims to be."""

    def __init__(
        self,
        driver: Driver,
        node: int,
        on_event: Callable[[Peer, str], None],
        on_up: Callable[[Peer, int], None],
        on_lost: Callable[[Peer], None],
        bulk: bool = False,
    ) -> None: ...
    @property
    def slot(self) -> int:
        """The peer's slot, or -1 if unknown before the handshake."""
    @property
    def node(self) -> int:
        """The peer's id, or 0 if unknown before the handshake."""
    @property
    def transport(self) -> asyncio.BaseTransport: ...
    @property
    def dialled(self) -> bool: ...
    @property
    def bulk(self) -> bool:
        """Whether this is the bulk connection, used for snapshots."""
    @property
    def up(self) -> bool:
        """Whether the handshake succeeded and the connection is in use."""
    @property
    def was_up(self) -> bool:
        """Whether the handshake succeeded, and the peer did not deny the membership."""
    @property
    def opened_us(self) -> int: ...
    def abort(self) -> None:
        """Close immediately, without sending a BYE frame."""
    def supersede(self) -> None:
        """Notify the core and close, because a newer connection replaces this one."""
    def socket(self) -> socket.socket | None:
        """Return the socket, or None if not connected."""
    def address(self) -> str:
        """Return the remote address as text."""
    def keep_alive(self, ping_us: int, silent_us: int) -> None:
        """Close if nothing was received for `silent_us`; ping if nothing was sent for `ping_us`."""

def encode_discovery(node: int, to: int) -> bytes:
    """Return the handshake with which an empty node requests the cluster id from node `to`."""

def decode_hello(data: bytes) -> dict[str, int] | None:
    """Return the fields of a handshake, or None if incomplete. Raise ValueError if invalid."""
