from collections.abc import Iterator
from enum import IntEnum
from typing import Generic, TypeVar

T = TypeVar("T")

class Part(IntEnum):
    """Which fields of each item a scan yields.

    PAIRS is (key, value), ENTRIES is (key, value, mod_revision), and ROWS is (key, value,
    mod_revision, create_revision, version, lease).
    """

    KEYS = ...
    VALUES = ...
    PAIRS = ...
    ENTRIES = ...
    ROWS = ...

class Scan(Iterator[T], Generic[T]):
    """An iterator over the items of a key range."""

    def __iter__(self) -> Scan[T]: ...
    def __next__(self) -> T: ...
    def take(self, limit: int, max_bytes: int = ...) -> list[T]:
        """Return up to `limit` items, stopping after the one that reaches `max_bytes`."""
    def count(self, whole: bool = False) -> int:
        """Count the remaining items, or with `whole` all. Releases the GIL for a large range."""
    def size(self) -> int:
        """Return the bytes of the remaining items and their metadata, up to about 16 KiB."""
    @property
    def ended(self) -> bool:
        """Whether the scan has reached the end of its range or its limit."""
    def bound(self) -> bytes | None:
        """Return the `start` (or in reverse the `end`) that resumes the scan, or None if done."""
    def close(self) -> None:
        """End the scan, and free the memory that only it references. Releases the GIL."""
