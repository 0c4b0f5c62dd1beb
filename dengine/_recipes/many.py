"""Reads and writes of many keys, for every store and client."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from dengine._model.arguments import check_keys
from dengine._model.outcomes import failure
from dengine._model.types import Bytes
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
        if entry is None:
            values.append(None)
            continue
        _, value, _ = entry
        values.append(value)
        size += len(value)
        if size > MAX_BYTES:
            raise failure("TOO_MUCH_AT_ONCE")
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
