"""What the core's Pin and Scan have in common with those of a shared store, for type checkers.

A Store reads a pin at once, or blocks. For an Engine, the core's pin returns results and a remote
one awaitables. The type of a scan's rows depends on its `part`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterator
from typing import Any, Protocol, TypeVar

from dengine._api.transact import Read

Row_co = TypeVar("Row_co", covariant=True)
Scan_co = TypeVar("Scan_co", covariant=True)


class RowIterator(Protocol[Row_co]):
    """An iterator that can be ended early."""

    @property
    def ended(self) -> bool: ...
    def __iter__(self) -> Iterator[Row_co]: ...
    def __next__(self) -> Row_co: ...
    def close(self) -> None: ...


class RangeScan(RowIterator[Any], Protocol):
    """A scan of a Store."""

    def take(self, limit: int, max_bytes: int) -> list[Any]: ...
    def count(self) -> int: ...


class AsyncRangeScan(Protocol):
    """A scan of an Engine."""

    @property
    def ended(self) -> bool: ...
    def take(self, limit: int, max_bytes: int) -> list[Any] | Awaitable[list[Any]]: ...
    def count(self) -> int | Awaitable[int]: ...
    def close(self) -> None: ...


class Scannable(Protocol[Scan_co]):
    """One revision of the store."""

    @property
    def revision(self) -> int: ...
    def __len__(self) -> int: ...
    def scan(
        self,
        prefix: bytes = b"",
        start: bytes = b"",
        end: bytes | None = None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
        part: int = ...,
    ) -> Scan_co: ...


class ReadablePin(Scannable[RangeScan], Protocol):
    """A pin of a Store."""

    def entry(self, key: bytes) -> Read | None: ...


class AsyncReadablePin(Scannable[AsyncRangeScan], Protocol):
    """A pin of an Engine."""

    def entry(self, key: bytes) -> Read | Awaitable[Read | None] | None: ...
