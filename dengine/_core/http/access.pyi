import asyncio
from collections.abc import Callable, Coroutine, Set
from enum import IntFlag
from typing import Any

from dengine._core.node.driver import Driver

class Permission(IntFlag):
    """The permissions that a token can grant."""

    READ = ...
    WRITE = ...
    WATCH = ...
    ADMIN = ...
    BACKUP = ...

class Caller:
    """An authenticated identity. `name` is the token name, or "" for an unknown caller.
    Each grant has permissions and a key prefix that they apply to; ADMIN allows everything."""

    name: str
    permissions: int
    grants: tuple[tuple[int, bytes], ...]

    def __init__(self, name: str, grants: tuple[tuple[int, bytes], ...]) -> None: ...
    def equals(self, other: Caller) -> bool: ...
    def may(self, permission: int, key: bytes) -> bool:
        """Return whether the caller has any of the given permissions on the key."""

    def may_all(self, permission: int, low: bytes, high: bytes | None) -> bool:
        """Return whether the caller has the permission on all keys in [low, high)."""

    def may_lease(self, permission: int, id: int) -> bool:
        """Return whether the caller has the permission on every key attached to the lease,
        according to the locally applied state."""

    def denied_lease(self, command: bytes) -> int:
        """Return a lease that the command names and the caller may not use, or 0.

        This node may lag, so a denial counts only after a linearizable read.
        """

    def restrict(self, command: bytes) -> bytes:
        """Return the command to submit, directly after `denied_lease` has found none.

        It fails if one of its leases has a forbidden key when it is applied.
        """

    def denial_message(self, permission: int, what: str) -> str:
        """Return the message for a 403. `what` must only quote data from the request itself."""

def quoted(key: bytes) -> str:
    """Return the key quoted and truncated for use in a message."""

UNRESTRICTED: Caller
"""The caller of every request on a port without access control."""

def prefix_end(prefix: bytes) -> bytes | None:
    """Return the first key after all keys with this prefix, or None if there is none."""

class Guard:
    """Authenticates requests on a node's ports.

    `find` maps the token records, the Authorization header and the client certificate's names to
    a Caller. Unless tokens are `required`, that is UNRESTRICTED for a request without one.
    `names_of` extracts those names from a transport. `on_unknown` handles single-key requests with
    an unknown token.
    """

    def __init__(
        self,
        driver: Driver,
        required: bool,
        find: Callable[[dict[bytes, bytes], bytes | None, tuple[str, ...]], Caller],
        names_of: Callable[[asyncio.BaseTransport], tuple[str, ...]],
        on_unknown: Callable[[Any], Coroutine[None, None, None]],
    ) -> None: ...
    @property
    def required(self) -> bool:
        """Whether every request needs a token."""
    @property
    def is_current(self) -> bool:
        """Whether the token records were confirmed up to date since the last leader change."""
    @property
    def epoch(self) -> int:
        """The number of calls to `invalidate`."""
    def invalidate(self) -> None:
        """Mark the token records as possibly stale, because the leader changed or was lost."""
    def confirm(self, epoch: int) -> None:
        """Record a successful linearizable read that started in the given epoch."""
    def authenticate(self, authorization: bytes | None, certificate: tuple[str, ...]) -> Caller:
        """Return the caller for an Authorization header and the names in a client certificate."""

def is_cross_site(
    host: bytes | None, origin: bytes | None, site: bytes | None, names: Set[str]
) -> bool:
    """Return whether a browser request must be rejected as cross-site. `host`, `origin` and `site`
    are the Host, Origin and Sec-Fetch-Site headers; `names` are this node's host names."""
