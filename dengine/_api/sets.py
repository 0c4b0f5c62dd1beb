"""The set operators of ranges and mirrors."""

from __future__ import annotations

import operator
from abc import abstractmethod
from collections.abc import Callable, ItemsView, Iterable, KeysView, Set
from typing import Any, TypeVar, cast

T = TypeVar("T")


class SetView:
    """A set that may also be an iterator, which operators must not consume."""

    __slots__ = ()

    def _members(self) -> Iterable[Any]:
        """Return all members. Raise RuntimeError if iteration has taken some."""
        return cast("Iterable[Any]", self)


class TextSet(SetView, Set[T]):
    """It holds bytes, and its operators agree with `in`, which also accepts str."""

    __slots__ = ()

    def _check_unread(self) -> None:
        """Raise RuntimeError if iteration has taken some members."""

    def _is_comparable(self, other: object) -> bool:
        if isinstance(other, Set):
            self._check_unread()
        return isinstance(other, Set)

    def __eq__(self, other: Any) -> bool:
        if not self._is_comparable(other):
            return NotImplemented
        return len(self) == len(other) and self <= other

    def __lt__(self, other: Set[object]) -> bool:
        if not self._is_comparable(other):
            return NotImplemented
        return len(self) < len(other) and self <= other

    def __gt__(self, other: Set[object]) -> bool:
        if not self._is_comparable(other):
            return NotImplemented
        return len(self) > len(other) and self >= other

    def __le__(self, other: Set[object]) -> bool:
        if not self._is_comparable(other):
            return NotImplemented
        return len(self) <= len(other) and not self - other

    def __ge__(self, other: Set[object]) -> bool:
        if not self._is_comparable(other):
            return NotImplemented
        return all(each in self for each in members(other))

    def __sub__(self, other: Iterable[object]) -> set[Any]:
        if not isinstance(other, Iterable):
            return NotImplemented
        return set(self._members()) - set(map(encoded, members(other)))

    def __or__(self, other: Iterable[object]) -> set[Any]:
        if not isinstance(other, Iterable):
            return NotImplemented
        own = set(self._members())
        return own | {each for each in members(other) if encoded(each) not in own}

    def __and__(self, other: Iterable[object]) -> set[Any]:
        if not isinstance(other, Iterable):
            return NotImplemented
        self._check_unread()
        return {each for each in members(other) if each in self}

    def __rsub__(self, other: Iterable[object]) -> set[Any]:
        if not isinstance(other, Iterable):
            return NotImplemented
        self._check_unread()
        return {each for each in members(other) if each not in self}

    __ror__ = __or__
    __rand__ = __and__

    def isdisjoint(self, other: Iterable[object]) -> bool:
        self._check_unread()
        return not any(each in self for each in members(other))


class DictSet(SetView):
    """Its operators are those of a dict's keys or items, which allow for unhashable values."""

    @abstractmethod
    def _members(self) -> KeysView[object] | ItemsView[object, object]: ...

    def _compare(self, compare: Callable[[Any, Any], bool], other: Any) -> bool:
        if not isinstance(other, (Set, DictSet)):
            return NotImplemented  # type: ignore[no-any-return]
        return compare(self._members(), other._members() if isinstance(other, DictSet) else other)

    def __eq__(self, other: object) -> bool:
        return self._compare(operator.eq, other)

    def __lt__(self, other: object) -> bool:
        return self._compare(operator.lt, other)

    def __gt__(self, other: object) -> bool:
        return self._compare(operator.gt, other)

    def __le__(self, other: object) -> bool:
        return self._compare(operator.le, other)

    def __ge__(self, other: object) -> bool:
        return self._compare(operator.ge, other)

    def __sub__(self, other: Iterable[object]) -> set[Any]:
        return self._members() - members(other)

    def __rsub__(self, other: Iterable[object]) -> set[Any]:
        return members(other) - self._members()

    def __or__(self, other: Iterable[object]) -> set[Any]:
        return self._members() | members(other)

    def __and__(self, other: Iterable[object]) -> set[Any]:
        return self._members() & members(other)

    def __xor__(self, other: Iterable[object]) -> set[Any]:
        return self._members() ^ members(other)

    __ror__ = __or__
    __rand__ = __and__
    __rxor__ = __xor__

    def isdisjoint(self, other: Iterable[object]) -> bool:
        return self._members().isdisjoint(members(other))


def members(collection: Iterable[T]) -> Iterable[T]:
    return collection._members() if isinstance(collection, SetView) else collection


def encoded(member: object) -> object:
    if isinstance(member, tuple):
        return tuple(map(encoded, member))
    if isinstance(member, str):
        return member.encode(errors="surrogatepass")
    return bytes(member) if isinstance(member, (bytearray, memoryview)) else member
