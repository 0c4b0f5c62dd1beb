"""The interface on which Database and AsyncDatabase are written."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Coroutine, Iterable, Mapping
from inspect import isfunction
from typing import Any, Literal

from dengine._model.arguments import Fence, RangeArguments
from dengine._model.types import Bytes, Consistency

RangePart = Literal["items", "keys", "values"]
WatchedKeys = tuple[Bytes | None, Bytes | None, Bytes | None, Bytes | None]  # key, prefix, bounds


class Backend(ABC):
    """The primitives of one way to reach a node.

    One that waits returns its result in a blocking class, and an awaitable of it in an async class,
    so most implementations serve both. A `timeout` of None means the default.
    """

    _writes: Any  # has the functions put, delete, add and txn, which build a write for `_commit`

    @staticmethod
    def _run(coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Return a coroutine as a primitive's result. Blocking classes use `run_blocking`."""
        return coroutine

    # ------------------------------------------------------------------------------------- writes
    @abstractmethod
    def _commit(self, write: Any, timeout: float | None, /) -> Any: ...
    @abstractmethod
    def _delete_range(
        self,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        limit: int | None,
        timeout: float | None,
    ) -> Any: ...

    def _transact_timeout(self, timeout: float | None) -> float | None:
        """Return the timeout of each request that `transact` makes."""
        return timeout

    # -------------------------------------------------------------------------------------- reads
    @abstractmethod
    def _item(self, key: Bytes, consistency: Consistency | None, timeout: float | None) -> Any: ...
    @abstractmethod
    def _get_many(self, keys: Iterable[Bytes], timeout: float | None) -> Any: ...
    @abstractmethod
    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> Any: ...
    @abstractmethod
    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Any: ...
    @abstractmethod
    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Any: ...
    @abstractmethod
    def _reader(self, timeout: float | None) -> Any:
        """Return a reader for `transact`, and whether it reads from a single revision."""

    def _first_reader(self, timeout: float | None) -> Any:
        """The same for the first attempt, whose reader may give up with RevisionGoneError."""
        return self._reader(timeout)

    # ------------------------------------------------------------------------------------ watches
    @abstractmethod
    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> Any: ...
    @abstractmethod
    def _read_mirror(self, prefix: Bytes) -> Any:
        """Return the State from which a mirror starts."""

    # ------------------------------------------------------------------ leases, locks and machines
    # See the protocols in _recipes/leases.py and _recipes/locks.py.
    @abstractmethod
    def _grant(self, ttl: float, timeout: float | None) -> Any: ...
    @abstractmethod
    def _renew(self, ids: Collection[int], timeout: float) -> Any: ...
    @abstractmethod
    def _revoke(self, id: int, timeout: float | None) -> Any: ...
    @abstractmethod
    def _keys_of(self, id: int, timeout: float | None) -> Any: ...
    @abstractmethod
    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Any: ...
    @abstractmethod
    def _lock_entry(self, key: bytes, timeout: float) -> Any: ...
    @abstractmethod
    def _lock_position(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Any: ...
    @abstractmethod
    def _watch_key(self, key: bytes, since: int, timeout: float) -> Any: ...
    @abstractmethod
    def _machine(self, name: str, kind: Any) -> Any: ...

    # ------------------------------------ only for classes without a compiled get, entry and batch
    def _get(
        self, key: Bytes, default: Any, consistency: Consistency | None, timeout: float | None
    ) -> Any:
        raise NotImplementedError

    def _entry(self, key: Bytes, consistency: Consistency | None, timeout: float | None) -> Any:
        raise NotImplementedError

    def _batch(
        self, if_revisions: Mapping[Bytes, int] | None, fence: Fence | None, timeout: float | None
    ) -> Any:
        raise NotImplementedError


def copy_docstrings(source: type, target: type) -> None:
    """Document the compiled and the undocumented public members of `target`, for `help()`."""
    for name in dir(source):
        if not name.startswith("_") and (member := getattr(target, name, None)) is not None:
            is_compiled = callable(member) and not isfunction(member)
            if is_compiled or not member.__doc__:
                member.__doc__ = getattr(source, name).__doc__
