"""Reads and writes of many keys, for every store and client."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from dengine._model.arguments import check_keys
from dengine._model.outcomes import failure
from dengine._model.types import Bytes
from dengine._recipes.blocking import resolve
from dengine._recipes.interfaces import BaseBatch
from dengine.errors import BatchFullError

if TYPE_CHECKING:
    from dengine._core.store.kv import Pin

MAX_BYTES = 33 << 20  # of all values, as in a transaction


def from_pin(pin: Pin, keys: Iterable[Bytes]) -> list[bytes | None]:
    """Read the keys from a store in this process."""
    values: list[bytes | None] = []
    size = 0
    for entry in map(pin.entry, check_keys(keys)):
        values.append(None if entry is None else entry[1])
        if entry is not None and (size := size + len(entry[1])) > MAX_BYTES:
            raise failure("TOO_MUCH_AT_ONCE")
    return values


async def from_txn(txn: Callable[..., Any], keys: Iterable[Bytes]) -> list[bytes | None]:
    """Read the keys in one transaction. A deduplicated retry has no results, so it is repeated."""
    reads = [{"get": {"key": key}} for key in check_keys(keys)]
    values: list[bytes | None] | None = None if reads else []
    while values is None:
        values = (await resolve(txn(reads))).results
    return values


def fill_batch(batch: BaseBatch, changes: Iterable[tuple[bytes, bytes | None]]) -> int:
    """Add as many changes as fit, but at least one, and return their number. None deletes."""
    try:
        for key, value in changes:
            if value is None:
                del batch[key]
            else:
                batch[key] = value
    except BatchFullError:
        if not len(batch):
            raise
    return len(batch)
