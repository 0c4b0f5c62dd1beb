"""The views that `keys`, `values` and `items` of a Store return.

Each is both an iterator and a view of one revision. `next()` and `for` consume it. `in` and
`len()` cover the whole range and consume nothing, as do the set operators until iteration begins.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, KeysView, ValuesView
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._api.ranges import SingleUse
from dengine._api.sets import TextSet
from dengine._core.calls.writes import as_bytes
from dengine._core.store.scan import Part, Scan
from dengine._embedded.ranges import Range
from dengine._model.names import is_lock
from dengine._model.types import Bytes

if TYPE_CHECKING:
    from dengine._embedded.interfaces import RangeScan, ReadablePin, RowIterator
    from dengine._shared.pins import WholeRange

T = TypeVar("T")


class PinnedRange:
    """A range at a pinned revision."""

    __slots__ = ("_pin", "_range")

    def __init__(self, pin: ReadablePin, of: Range) -> None:
        self._pin = pin
        self._range = of

    def scan(self, part: int) -> RangeScan:
        return self._range.scan(self._pin, part)

    def count(self, scan: object) -> int:
        """Return the number of keys. A local scan of the range saves searching for its ends."""
        of = self._range
        if (of.prefix or of.start or of.end) and type(scan) is Scan:
            return scan.count(True)
        return of.count(self._pin)

    def get(self, key: object) -> bytes | None:
        """Return the key's value if it is in the range. Raise TypeError for an invalid key."""
        target = as_bytes(key)
        if self._range.limit is not None:  # only a scan shows which keys are within the limit
            return next((value for key, value in self.scan(Part.PAIRS) if key == target), None)
        if not target or (self._range.skip_locks and is_lock(target)):
            return None
        only = Range(self._range.prefix, max(self._range.start, target), self._range.end, 1)
        first_key, value = next(only.scan(self._pin), (None, None))
        return value if first_key == target else None


class View(SingleUse[T]):
    """The iterator and length that the three views share."""

    _part: int  # what the scan yields
    _noun: str  # for the repr
    _range: PinnedRange | WholeRange | None  # None once it is closed
    _iterator: RowIterator[T]

    def __init__(self, of: PinnedRange | WholeRange) -> None:
        self._range = of
        self._iterator = of.scan(self._part)

    def _has_ended(self) -> bool:
        return self._iterator.ended

    def __len__(self) -> int:
        if self._range is None:
            return 0
        return self._range.count(self._iterator)  # `list` asks for it too

    def _all_rows(self) -> Iterable[T]:
        return () if self._range is None else self._range.scan(self._part)

    def _members(self) -> Iterable[T]:
        self._check_unread()
        return self._all_rows()

    def close(self) -> None:
        super().close()
        self._iterator.close()
        self._range = None

    def __repr__(self) -> str:
        return f"<{len(self)} {self._noun} of a store>"


class Keys(View[bytes], TextSet[Any], KeysView[Bytes]):
    """The keys of a range."""

    _part = int(Part.KEYS)
    _noun = "keys"

    def __contains__(self, key: object) -> bool:
        return self._range is not None and self._range.get(key) is not None


class Values(View[bytes], ValuesView[bytes]):
    """The values of a range, in key order."""

    _part = int(Part.VALUES)
    _noun = "values"

    def __contains__(self, value: object) -> bool:
        return self._range is not None and as_bytes(value) in self._range.scan(Part.VALUES)


class Items(View[tuple[bytes, bytes]], TextSet[Any], ItemsView[Bytes, bytes]):
    """The (key, value) pairs of a range."""

    _part = int(Part.PAIRS)
    _noun = "items"

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2:
            return False
        key, value = item
        return self._range is not None and self._range.get(key) == as_bytes(value)
