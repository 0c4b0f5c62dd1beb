"""The base classes of a view's part of a transaction. Its methods are in _async.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from dengine._api.transact import AsyncRanges, Ranges
from dengine._api.typed._base import View
from dengine._model.arguments import NO_DEFAULT

if TYPE_CHECKING:
    from dengine._api.transact._sync import Transaction

T = TypeVar("T")


class AsyncTypedTransactionBase(AsyncRanges, Generic[T]):
    """The base class of AsyncTypedTransaction."""


class TypedTransactionBase(Ranges, Generic[T]):
    """The operators that only TypedTransaction has."""

    if TYPE_CHECKING:  # TypedTransaction supplies these
        _view: View[T]
        _transaction: Transaction

        def get(self, key: str, default: T) -> T: ...

    def __getitem__(self, key: str) -> T:
        if (value := self.get(key, NO_DEFAULT)) is NO_DEFAULT:
            raise KeyError(key)
        return value

    def __contains__(self, key: str) -> bool:
        return self._view._key(key) in self._transaction
