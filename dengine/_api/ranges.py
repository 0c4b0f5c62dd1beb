"""What the ranges of the blocking classes share.

Those classes are mappings, so a program may read a range twice, as it would the view of a dict.

A range must not be a Sequence: a polars DataFrame iterates over one twice, and would lose a row.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from operator import length_hint
from typing import Any, Generic, TypeVar

from dengine._api.interfaces import RangeIterator

T = TypeVar("T")
Row = TypeVar("Row")
USED_UP = (
    "this range is used up or closed, and can be read only once; get a new one, or copy it first "
    "with `list(rows)`. A loop over `islice(rows, n)` needs `rows = iter(rows)` first"
)
BEGUN = (
    "a set operator needs a range that has not been read; get a new one, or copy it first with "
    "`set(rows)`"
)


class SingleUse(RangeIterator[T]):
    """A range that raises an error where it would seem empty only because it has been read.

    `iter()` returns a plain iterator, so that the checks cost nothing for each row.
    """

    _iterator: Iterator[T]
    _has_begun = False
    # Taking rows with `next` does not set this, so that a `for` loop can take the rest.
    _may_have_ended = False
    _is_closed = False

    @abstractmethod
    def _has_ended(self) -> bool:
        """Return whether no row is left."""

    @abstractmethod
    def _all_rows(self) -> Iterable[T]:
        """Return the rows of the whole range, also those that iteration has already passed."""

    def __iter__(self) -> Iterator[T]:
        if self._is_closed or (self._may_have_ended and self._has_ended() and self):
            raise RuntimeError(USED_UP)
        self._has_begun = self._may_have_ended = True
        return iter(self._iterator)

    def __next__(self) -> T:
        self._has_begun = True
        try:
            return next(self._iterator)
        except StopIteration:
            self._may_have_ended = True
            raise

    def _check_unread(self) -> None:
        if self._is_closed or (self._has_begun and self):
            raise RuntimeError(BEGUN)

    def close(self) -> None:
        self._is_closed = True


class NoSet(SingleUse[T]):
    """A range that leaves set operators to the view of a dict, which iterates over it."""

    def __sub__(self, other: Iterable[object]) -> set[Any]:
        self._check_unread()
        return NotImplemented

    __and__ = __or__ = __xor__ = __sub__


class Listed(NoSet[T], Generic[Row, T]):
    """The range of a transaction, whose rows have all been read."""

    def __init__(self, rows: list[Row], convert: Callable[[Row], T] | None = None) -> None:
        self._rows = rows
        self._convert = convert
        self._unread = iter(rows)
        self._iterator = self._converted(self._unread)

    def _converted(self, rows: Iterator[Any]) -> Iterator[T]:
        return rows if self._convert is None else map(self._convert, rows)

    def _has_ended(self) -> bool:
        return not length_hint(self._unread)

    def __bool__(self) -> bool:
        return bool(self._rows)

    def _all_rows(self) -> Iterable[T]:
        return self._converted(iter(self._rows))

    def __contains__(self, item: object) -> bool:
        return any(row == item for row in self._all_rows())
