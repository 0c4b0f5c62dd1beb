"""The Python interface of the in-memory ordered key-value store."""

from typing import Any, overload

from dengine._core.store.scan import Scan

class KV:
    """An in-memory store of bytes, ordered by key."""

    @property
    def revision(self) -> int:
        """The revision of the latest change. Every change increments it."""
    @property
    def count(self) -> int:
        """The number of keys."""
    def pin(self) -> Pin:
        """Return an immutable view of the current state."""
    def digest(self) -> int:
        """Return a hash that is equal for stores that applied the same changes in order."""

class Pin:
    """An immutable generation of a store. Dropping it frees the memory that only it references."""

    @property
    def revision(self) -> int: ...
    @property
    def count(self) -> int: ...
    def __len__(self) -> int: ...
    def entry(self, key: bytes) -> tuple[bytes, bytes, int] | None:
        """Return (key, value, mod_revision), or None for a missing key."""
    @overload
    def scan(
        self,
        prefix: bytes = b"",
        start: bytes = b"",
        end: bytes | None = None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        skip_locks: bool = False,
    ) -> Scan[tuple[bytes, bytes]]:
        """Iterate over up to `limit` items in [start, end) whose keys begin with `prefix`.

        Items come in key order, or descending with `reverse`. `part` selects their fields.
        """
    @overload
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
    ) -> Scan[Any]: ...
    def digest(self) -> int:
        """Return the store's digest at the time it was pinned. Releases the GIL."""
