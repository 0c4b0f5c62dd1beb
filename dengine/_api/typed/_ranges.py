"""The ranges of typed views. Each converts the rows of its store's range, and behaves like it."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, MappingView, Set
from typing import Any, Generic, TypeVar

from dengine._api.interfaces import AsyncRangeIterator, RangeIterator
from dengine._api.ranges import Listed, NoSet, SingleUse
from dengine._api.sets import DictSet, SetView

T = TypeVar("T")
Row = TypeVar("Row")
Pair = tuple[bytes, bytes]  # a key and its value, as they are stored


class Converted(NoSet[T], Generic[Row, T]):
    """A range of keys or pairs. That of a shared store can be pickled."""

    def __init__(self, convert: Callable[[Row], T], source: Iterable[Row]) -> None:
        self._convert = convert
        # A program's wrapper around a store may return an iterator of its own.
        self._source: SingleUse[Row] = (
            source if SingleUse in type(source).__mro__ else Listed([*source])  # type: ignore[assignment]
        )

    def __iter__(self) -> Iterator[T]:
        return map(self._convert, self._source)

    def __next__(self) -> T:
        return self._convert(next(self._source))

    def __bool__(self) -> bool:
        return bool(self._source)

    def __contains__(self, item: object) -> bool:
        return any(row == item for row in self._all_rows())

    def _all_rows(self) -> Iterable[T]:
        return map(self._convert, self._source._all_rows())

    def _has_ended(self) -> bool:
        return self._source._has_ended()

    def _check_unread(self) -> None:
        self._source._check_unread()

    def close(self) -> None:
        self._source.close()


class ConvertedKeys(DictSet, Converted[bytes, str]):
    """The keys of a range. Those of a Store need no scan for `in`."""

    _prefix: str

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and (self._prefix + name).encode() in self._source

    def _members(self) -> KeysView[str]:
        self._check_unread()
        return dict.fromkeys(self._all_rows()).keys()


class ConvertedItems(DictSet, Converted[Pair, tuple[str, T]]):
    """The pairs of a range."""

    def _members(self) -> ItemsView[str, T]:
        self._check_unread()
        return dict(self._all_rows()).items()


# Among objects with a length, polars.Series accepts only mapping views and sequences.
@MappingView.register
class SizedRange(Converted[Row, T]):
    """A range of a Store until iteration begins, when it changes to its class in UNSIZED.

    No length would be right after that: `fmean` expects the remaining rows, and Jinja all of them.
    Nor may `__len__` raise, since `Pool.map` and pandas only check that it exists.
    """

    def __len__(self) -> int:
        return len(self._source)  # type: ignore[arg-type]

    def __iter__(self) -> Iterator[T]:
        # The class stays as it is if another thread has changed it already.
        self.__class__ = UNSIZED.get(type(self), type(self))
        return iter(self)

    def __next__(self) -> T:
        self.__class__ = UNSIZED.get(type(self), type(self))
        return next(self)

    # Django's templates expect every object with a length to be reversible.
    def __reversed__(self) -> Iterator[T]:
        return reversed(list(self))


@Set.register
class SizedKeys(ConvertedKeys, SizedRange[bytes, str]):
    """The keys of a range of a Store."""


@Set.register
class SizedItems(ConvertedItems[T], SizedRange[Pair, tuple[str, T]]):
    """The pairs of a range of a Store."""


UNSIZED: dict[type, type] = {
    SizedRange: Converted,
    SizedKeys: ConvertedKeys,
    SizedItems: ConvertedItems,
}


def converted_keys(
    convert: Callable[[bytes], str], source: RangeIterator[bytes], prefix: str
) -> RangeIterator[str]:
    keys = (SizedKeys if isinstance(source, SetView) else ConvertedKeys)(convert, source)
    keys._prefix = prefix
    return keys


def converted_items(
    convert: Callable[[Pair], tuple[str, T]], source: RangeIterator[Pair]
) -> RangeIterator[tuple[str, T]]:
    kind: Any = SizedItems if isinstance(source, SetView) else ConvertedItems
    items: RangeIterator[tuple[str, T]] = kind(convert, source)
    return items


def converted_values(convert: Callable[[Pair], T], source: RangeIterator[Pair]) -> RangeIterator[T]:
    return (SizedRange if isinstance(source, SetView) else Converted)(convert, source)


class AsyncConverted(AsyncRangeIterator[T], Generic[Row, T]):
    """A range of an Engine or an AsyncClient."""

    def __init__(self, convert: Callable[[Row], T], source: AsyncRangeIterator[Row]) -> None:
        self._convert = convert
        self._source = source
        # These rows of an awaited range remain after a DecodeError.
        self._rest: Iterator[Row] = iter(())

    async def __anext__(self) -> T:
        for row in self._rest:
            return self._convert(row)
        return self._convert(await anext(self._source))

    async def _to_list(self) -> list[T]:
        self._rest = iter([*self._rest, *await self._source])
        return [*map(self._convert, self._rest)]

    async def aclose(self) -> None:
        self._rest = iter(())
        await self._source.aclose()


def async_converted_keys(
    convert: Callable[[bytes], str], source: AsyncRangeIterator[bytes], _prefix: str
) -> AsyncRangeIterator[str]:
    return AsyncConverted(convert, source)


async_converted_items = async_converted_values = AsyncConverted
