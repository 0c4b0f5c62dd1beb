"""Reads and writes of many keys, for every store and client."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Literal, Self

from dengine._api.interfaces import BaseBatch
from dengine._model.arguments import check_keys
from dengine._model.outcomes import partial_failure, values_too_large
from dengine._model.types import Bytes
from dengine.errors import BatchFullError, Error, OutcomeUnknownError, PartialWriteError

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
            raise values_too_large()
    return values


class Progress:
    """Counts the keys that the batches of one call have changed.

    An error that leaves its `with` block after the first batch is replaced with one that states the
    count, because its class and its message may say that nothing was changed.
    """

    def __init__(self, verb: Literal["written", "deleted"], count: int = 0) -> None:
        self.verb = verb
        self.count = count

    def __str__(self) -> str:
        keys = "1 key was" if self.count == 1 else f"{self.count} keys were"
        return f"{keys} {self.verb}"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self.count and isinstance(error, Error):
            cause = error
            if isinstance(error, PartialWriteError) and isinstance(error.__cause__, Error):
                # A nested call has failed part of the way, so its progress counts too.
                self.count += error.count
                cause = error.__cause__
            raise self.failure(cause) from cause

    def failure(self, cause: Error) -> Error:
        """Return the error of the whole call."""
        more = ", and possibly more" if isinstance(cause, OutcomeUnknownError) else ""
        return partial_failure(cause, self.count, f"{self}{more}")


def fill_batch(
    batch: BaseBatch, changes: Sequence[tuple[bytes, bytes | None]], is_split: bool
) -> int:
    """Add as many changes as fit, but at least one, and return their number. None deletes.

    If the call `is_split` into several batches anyway, a client's need not be quite full.
    """
    # The method is looked up on the class, so that a wrapper does not forward to its batch.
    add_quickly = getattr(type(batch), "_add_quickly", None)
    if is_split and add_quickly and not len(batch) and add_quickly(batch, changes):
        return len(batch)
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
