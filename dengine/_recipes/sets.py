"""The set operators of views that hold bytes, and whose `in` also accepts str."""

from __future__ import annotations

from collections.abc import Iterable, Set
from typing import Any, TypeVar

T = TypeVar("T")


class TextSet(Set[T]):
    """Its operators agree with `in`, and consume no view that is also an iterator."""

    __slots__ = ()

    def _members(self) -> Iterable[object]:
        """Return all members, even those that iteration has passed."""
        return self

    def __le__(self, other: Set[object]) -> bool:
        if not isinstance(other, Set):
            return NotImplemented
        return len(self) <= len(other) and not self - other

    def __ge__(self, other: Set[object]) -> bool:
        if not isinstance(other, Set):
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
        return {each for each in members(other) if each in self}

    __ror__ = __or__
    __rand__ = __and__

    def isdisjoint(self, other: Iterable[object]) -> bool:
        return not any(each in self for each in members(other))


def members(collection: Iterable[object]) -> Iterable[object]:
    return collection._members() if isinstance(collection, TextSet) else collection


def encoded(member: object) -> object:
    if isinstance(member, tuple):
        return tuple(map(encoded, member))
    if isinstance(member, str):
        return member.encode(errors="surrogatepass")
    return bytes(member) if isinstance(member, (bytearray, memoryview)) else member
