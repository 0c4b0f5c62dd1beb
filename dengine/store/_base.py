"""The methods of a Store that do not depend on which process runs its node."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import (
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
)
from typing import TYPE_CHECKING, Any, Self

from dengine._api._sync import Database
from dengine._api.backend import RangePart
from dengine._core.calls.writes import as_bytes
from dengine._core.store.scan import Part
from dengine._embedded.backend._sync import CoreBackend
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments
from dengine._model.types import Bytes, Consistency
from dengine.store._views import Items, Keys, PinnedRange, Values, View

VIEWS: dict[str, type[View[Any]]] = {"items": Items, "keys": Keys, "values": Values}


class BaseStore(CoreBackend, Database, MutableMapping[Any, bytes]):
    """The base class of unshared and shared stores."""

    _reads_latest = True  # a Store ignores the node's default consistency

    if TYPE_CHECKING:  # a Store's iterators are also the views of a mapping

        def items(
            self,
            prefix: Bytes = b"",
            start: Bytes = b"",
            *,
            end: Bytes | None = None,
            limit: int | None = None,
            reverse: bool = False,
            skip_locks: bool = False,
            consistency: Consistency | None = None,
            timeout: float | None = None,
        ) -> Items: ...
        def keys(
            self,
            prefix: Bytes = b"",
            start: Bytes = b"",
            *,
            end: Bytes | None = None,
            limit: int | None = None,
            reverse: bool = False,
            skip_locks: bool = False,
            consistency: Consistency | None = None,
            timeout: float | None = None,
        ) -> Keys: ...
        def values(
            self,
            prefix: Bytes = b"",
            start: Bytes = b"",
            *,
            end: Bytes | None = None,
            limit: int | None = None,
            reverse: bool = False,
            skip_locks: bool = False,
            consistency: Consistency | None = None,
            timeout: float | None = None,
        ) -> Values: ...

    @abstractmethod
    def check(self) -> None: ...

    # ------------------------------------------------------------------------------------ backend
    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> View[Any]:
        pin = self._pin(consistency=consistency, timeout=timeout)
        return VIEWS[part](PinnedRange(pin, tuple.__new__(Range, of)))

    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> int:
        return Range(*of).count(self._pin(consistency=consistency, timeout=timeout))

    def _transact_timeout(self, timeout: float | None) -> None:
        """Limit only the retries, so that `transact(timeout=0)` still waits for the disk."""

    # ------------------------------------------------------------------------------------ mapping
    def __iter__(self) -> Iterator[bytes]:
        keys: Iterable[bytes] = self._pin().scan(part=Part.KEYS)
        return iter(keys)

    def __eq__(self, other: object) -> bool:
        """Return whether a mapping has the same keys and values, with str taken as UTF-8."""
        if self is other:
            return True
        if not isinstance(other, Mapping):
            return NotImplemented
        try:
            theirs = {as_bytes(key): as_bytes(value) for key, value in other.items()}
        except TypeError:  # it contains something other than bytes and str
            return False
        return theirs == dict(self.items())

    __hash__ = object.__hash__  # hashable by identity, despite __eq__

    def __enter__(self) -> Self:
        self.check()
        return self
