"""The methods of a Store that do not depend on which process runs its node."""

from __future__ import annotations

import contextlib
import time
from abc import abstractmethod
from collections.abc import (
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    Sequence,
)
from itertools import chain, filterfalse, islice
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from dengine._api._sync import Database
from dengine._api.backend import RangePart
from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._local.backend import CoreBackend
from dengine._local.ranges import Range
from dengine._local.read_view import PinReader
from dengine._model.arguments import RangeArguments, pairs_of
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS, Consistency, Page
from dengine._recipes.blocking import run_blocking
from dengine._recipes.leases import Renewer
from dengine._recipes.locks import WAITERS, is_lock_key
from dengine._recipes.mirrors import State
from dengine._recipes.transact import backoff
from dengine.errors import (
    BatchFullError,
    ConflictError,
    NoSpaceError,
)
from dengine.store._views import Items, Keys, PinnedRange, Values

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

    from dengine._core.store.batch import _Bytes as Bytes
else:
    Bytes = bytes

CLEAR_BATCH_KEYS = 10_000  # keys per batch in `clear`
VIEWS: dict[str, Any] = {"items": Items, "keys": Keys, "values": Values}
T = TypeVar("T")
_NONE: Any = object()  # no default was given


class BaseStore(CoreBackend, Database, MutableMapping[Any, bytes]):
    """The base class of unshared and shared stores."""

    _renewer: Renewer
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
    ) -> Any:
        pin = self._pin(consistency=consistency, timeout=timeout)
        return VIEWS[part](PinnedRange(pin, tuple.__new__(Range, of)))

    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> int:
        return Range(*of).count(self._pin(consistency=consistency, timeout=timeout))

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Page:
        return run_blocking(Range(*of).page(self._pin(consistency=consistency, timeout=timeout)))

    def _reader(self, timeout: float | None) -> tuple[Any, bool]:
        return PinReader(self._pin(timeout=timeout)), True

    def _transact_timeout(self, timeout: float | None) -> None:
        """Limit only the retries, so that `transact(timeout=0)` still waits for the disk."""

    def _read_mirror(self, prefix: Bytes) -> State:
        pin = self._pin()
        scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
        while page := scan.take(PAGE_ITEMS, PAGE_BYTES):  # lets other threads run between pages
            items.update(page)
        return State(items, pin.revision)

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

    @overload
    def pop(self, key: Bytes) -> bytes: ...
    @overload
    def pop(self, key: Bytes, default: T) -> bytes | T: ...
    def pop(self, key: Bytes, default: Any = _NONE) -> Any:
        """Delete a key and return its value. Only one of several concurrent callers gets it.

        If the key does not exist, return `default`, or raise KeyError if none was given.
        """
        while (entry := self.entry(key)) is not None:
            with contextlib.suppress(ConflictError):  # a concurrent write; try again
                if self.delete(key, if_revision=entry.mod_revision):
                    return entry.value
        if default is _NONE:
            raise KeyError(key)
        return default

    def popitem(self) -> tuple[bytes, bytes]:
        """Delete the first key and return it with its value. Raise KeyError if there is none."""
        conflicts, began = 0, time.monotonic()
        while key := next(filterfalse(self._is_lock, self), None):
            if (value := self.pop(key, None)) is not None:
                return key, value
            conflicts += 1
            time.sleep(backoff(time.monotonic() - began, conflicts))
            began = time.monotonic()
        raise KeyError("the store is empty" + (" except for the keys of locks" if self else ""))

    def setdefault(self, key: Bytes, default: Bytes = b"") -> bytes:
        """Return the key's value, after setting it to `default` if the key does not exist."""
        while (value := self.get(key)) is None:
            with contextlib.suppress(ConflictError):  # a concurrent write; try again
                self.put(key, default, if_revision=0)
                return as_bytes(default)
        return value

    def update(
        self,
        other: SupportsKeysAndGetItem[Any, Bytes] | Iterable[tuple[Bytes, Bytes]] = (),
        /,
        **more: Bytes,
    ) -> None:
        """Set keys as `dict.update` does, in as few batches as possible. Each batch is atomic."""
        # Copy each pair before the next is read, because a generator may reuse its buffer.
        self._write(
            [
                (as_bytes(key), as_bytes(value))
                for key, value in chain(pairs_of(other), more.items())
            ]
        )

    def clear(self) -> None:
        """Delete all keys except those of locks, in batches that need little memory."""
        start = b""
        while keys := list(islice(self.keys(start=start), CLEAR_BATCH_KEYS)):
            try:
                self._write([(key, None) for key in keys if not self._is_lock(key)])
            except NoSpaceError:  # a range deletion takes less log space than its keys
                self.delete_range(start=keys[0])
            start = keys[-1] + b"\0"

    def _is_lock(self, key: bytes) -> bool:
        found = self.item(key) if WAITERS in key else None
        return found is not None and is_lock_key(key, found.lease)

    def _write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write the changes in batches. A value of None deletes the key."""
        done = 0
        while done < len(changes):
            with self.batch() as batch:
                for key, value in islice(changes, done, None):
                    try:
                        if value is None:
                            del batch[key]
                        else:
                            batch[key] = value
                    except BatchFullError:
                        break
            done += len(batch)

    def __enter__(self) -> Self:
        self.check()
        return self
