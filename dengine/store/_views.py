"""keys(), values() and items() of a store: what it held at that call, in the order asked for.

Each is an iterator and a view in one: `next()` and `for` go on where it stands; `in` and `len()`
look at all of it, and use nothing up.
"""
from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from typing import TYPE_CHECKING, Any

from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._local.ranges import Range

if TYPE_CHECKING:
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._core.store.kv import Pin
    from dengine._core.store.scan import Scan
else:
    Bytes = bytes


class Pinned:
    """A range of a pinned store."""

    __slots__ = ("_pin", "_range")

    def __init__(self, pin: Pin, of: Range) -> None:
        self._pin, self._range = pin, of

    def scan(self, part: int) -> Scan[Any]:
        return self._range.scan(self._pin, part)

    def __len__(self) -> int:
        return self._range.count(self._pin)

    def get(self, key: object) -> bytes | None:
        """The value that it had; TypeError for what is no key."""
        wanted = as_bytes(key)
        if self._range.limit is not None:  # which keys it has shows only on the way
            return next((value for key, value in self.scan(Part.PAIRS) if key == wanted), None)
        if not wanted:
            return None
        only = Range(self._range.prefix, max(self._range.start, wanted), self._range.end, 1)
        found = next(only.scan(self._pin), None)
        return found[1] if found is not None and found[0] == wanted else None


class Keys(Iterator[bytes], KeysView[Bytes]):
    """Keys; see the top of this file."""

    __slots__ = ("_range", "_rest")

    def __init__(self, of: Pinned) -> None:
        self._range = of
        self._rest: Iterator[bytes] = of.scan(Part.KEYS)

    def __iter__(self) -> Iterator[bytes]:
        return self._rest

    def __next__(self) -> bytes:
        return next(self._rest)

    def __len__(self) -> int:
        return len(self._range)

    def __contains__(self, key: object) -> bool:
        return self._range.get(key) is not None

    def __repr__(self) -> str:
        return f"<{len(self)} keys of a store>"


class Values(ValuesView[bytes], Iterator[bytes]):
    """Values in the order of their keys; see the top of this file."""

    __slots__ = ("_range", "_rest")

    def __init__(self, of: Pinned) -> None:
        self._range = of
        self._rest: Iterator[bytes] = of.scan(Part.VALUES)

    def __iter__(self) -> Iterator[bytes]:
        return self._rest

    def __next__(self) -> bytes:
        return next(self._rest)

    def __len__(self) -> int:
        return len(self._range)

    def __contains__(self, value: object) -> bool:
        wanted = as_bytes(value)
        return any(value == wanted for value in self._range.scan(Part.VALUES))

    def __repr__(self) -> str:
        return f"<{len(self)} values of a store>"


class Items(Iterator[tuple[bytes, bytes]], ItemsView[Bytes, bytes]):
    """(key, value) pairs; see the top of this file."""

    __slots__ = ("_range", "_rest")

    def __init__(self, of: Pinned) -> None:
        self._range = of
        self._rest: Iterator[tuple[bytes, bytes]] = of.scan(Part.PAIRS)

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self._rest

    def __next__(self) -> tuple[bytes, bytes]:
        return next(self._rest)

    def __len__(self) -> int:
        return len(self._range)

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2:
            return False
        return self._range.get(item[0]) == as_bytes(item[1])

    def __repr__(self) -> str:
        return f"<{len(self)} items of a store>"
