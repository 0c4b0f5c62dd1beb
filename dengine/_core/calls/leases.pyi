import asyncio
from collections.abc import Iterable

from dengine._core.calls.engine import Consistency, LocalEngine
from dengine._core.calls.store import LocalStore
from dengine._core.store.kv import Pin
from dengine._model.types import Bytes, RawItem

def grant(
    engine: LocalEngine,
    ttl_ms: int,
    *,
    lease: int = 0,
    idempotency: bytes | None = None,
    timeout: float | None = None,
) -> asyncio.Future[int]:
    """Grant a lease and resolve to its ID. `idempotency` is the request's Idempotency-Key."""

def revoke(
    engine: LocalEngine, lease: int, *, timeout: float | None = None
) -> asyncio.Future[bool]: ...
def revocation(lease: int, idempotency: bytes | None) -> bytes: ...
def submit_revocation(engine: LocalEngine, command: bytes) -> asyncio.Future[bool]: ...
def ended(engine: LocalEngine, ids: Iterable[int]) -> list[int]: ...
def renew(
    engine: LocalEngine, ids: Iterable[int], *, timeout: float | None = None
) -> asyncio.Future[list[int]]:
    """Renew leases, and resolve to the IDs of those that no longer exist."""

def lease(
    engine: LocalEngine,
    id: int,
    *,
    consistency: Consistency | None = None,
    timeout: float | None = None,
) -> asyncio.Future[tuple[int, int, int, list[bytes]] | None]:
    """Resolve to (id, TTL in ms, remaining ms, keys), or to None if there is no such lease."""

def keys(
    engine: LocalEngine, id: int, *, timeout: float | None = None
) -> asyncio.Future[list[bytes]]:
    """Resolve to the keys attached to a lease; empty if there is no such lease."""

def leases(
    engine: LocalEngine,
    above: int,
    limit: int,
    *,
    consistency: Consistency | None = None,
    timeout: float | None = None,
) -> asyncio.Future[list[tuple[int, int, int, int]]]:
    """Resolve to (id, TTL in ms, remaining ms, key count) of up to `limit` leases after `above`."""

def item(
    engine: LocalEngine,
    key: Bytes,
    *,
    consistency: Consistency | None = None,
    timeout: float | None = None,
) -> asyncio.Future[RawItem | None]:
    """Resolve to the value and metadata of `key`, or to None if it is missing."""

def grant_sync(
    store: LocalStore, ttl_ms: int, lease: int = 0, timeout: float | None = None
) -> int: ...
def revoke_sync(store: LocalStore, lease: int, timeout: float | None = None) -> bool: ...
def renew_sync(store: LocalStore, ids: Iterable[int]) -> list[int]: ...
def lease_sync(store: LocalStore, id: int) -> tuple[int, int, int, list[bytes]] | None: ...
def item_sync(
    store: LocalStore,
    key: Bytes,
    consistency: Consistency | None = None,
    timeout: float | None = None,
) -> RawItem | None: ...
def is_expiring(store: LocalStore) -> bool: ...
def predecessor(pin: Pin, prefix: bytes, key: bytes, token: int) -> tuple[bytes | None, int, bool]:
    """Return the fields of a QueuePosition (_api/backend/) for `key` in a lock's queue."""
