import asyncio
from collections.abc import Iterable

from dengine._core.calls.engine import Consistency, Gate
from dengine._core.calls.store import LocalStore
from dengine._core.node.driver import Driver
from dengine._core.store.batch import _Bytes
from dengine._core.store.kv import Pin

# value, create_revision, mod_revision, version, lease, ms that are left of it
_Item = tuple[bytes, int, int, int, int | None, int | None]

def grant(
    gate: Gate,
    ttl_ms: int,
    *,
    lease: int = 0,
    once: bytes | None = None,
    timeout: float | None = None,
) -> asyncio.Future[int]:
    """The id of a new lease. `once`: the Idempotency-Key of the request."""

def revoke(
    gate: Gate, lease: int, *, once: bytes | None = None, timeout: float | None = None
) -> asyncio.Future[bool]:
    """Ends a lease, and deletes its keys. Was there one?"""

def renew(
    gate: Gate, ids: Iterable[int], *, timeout: float | None = None
) -> asyncio.Future[list[int]]:
    """Those of these leases that have ended; the time of the others begins anew."""

def lease(
    gate: Gate, id: int, *, consistency: Consistency | None = None, timeout: float | None = None
) -> asyncio.Future[tuple[int, int, int, list[bytes]] | None]:
    """(id, TTL in ms, ms that are left, keys), or None."""

def keys(gate: Gate, id: int, *, timeout: float | None = None) -> asyncio.Future[list[bytes]]:
    """Those of a lease; none where there is no such lease."""

def leases(
    gate: Gate,
    above: int,
    most: int,
    *,
    consistency: Consistency | None = None,
    timeout: float | None = None,
) -> asyncio.Future[list[tuple[int, int, int, int]]]:
    """(id, TTL in ms, ms that are left, number of keys) of up to `most` leases."""

def item(
    gate: Gate,
    key: _Bytes,
    *,
    consistency: Consistency | None = None,
    timeout: float | None = None,
) -> asyncio.Future[_Item | None]:
    """All that is known of a key."""

def grant_here(store: LocalStore, ttl_ms: int, lease: int = 0) -> int: ...
def revoke_here(store: LocalStore, lease: int) -> bool: ...
def renew_here(store: LocalStore, ids: Iterable[int]) -> list[int]: ...
def lease_here(store: LocalStore, id: int) -> tuple[int, int, int, list[bytes]] | None: ...
def item_here(store: LocalStore, key: _Bytes) -> _Item | None: ...
def has_deadline(store: LocalStore) -> bool: ...
def is_expiring(store: LocalStore) -> bool: ...
def predecessor(
    driver: Driver, pin: Pin, prefix: bytes, key: bytes, token: int
) -> tuple[bytes | None, int, bool]:
    """Returns the fields of a Place (dengine/_recipes/locks.py) for `key` in the queue of a lock."""
