"""AsyncBackend, and the source of Backend. Run `make generate` after a change."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Collection, Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._api.backend import MachineCalls, QueuePosition, RangePart, WatchedKeys, Writes
from dengine._api.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch
from dengine._model.arguments import Fence, RangeArguments
from dengine._model.types import Bytes, Consistency, Entry, Item, Page, Write

if TYPE_CHECKING:
    from dengine._api.feeds import State
    from dengine._api.transact._async import AsyncReader

T = TypeVar("T")


class AsyncBackend(ABC):
    """The primitives of one way to reach a node. A `timeout` of None means the default.

    The methods of AsyncDatabase, leases and locks are written on them.
    """

    _writes: Writes
    # If calls never wait for other nodes, a lock's timeout need not limit its requests.
    _waits_for_nodes = True

    @staticmethod
    def _run(coroutine: Coroutine[Any, Any, T]) -> Awaitable[T]:
        """Return a coroutine as a primitive's result; see _api/blocking.py."""
        return coroutine

    # ------------------------------------------------------------------------------------- writes
    @abstractmethod
    def _commit(self, write: Write[T], timeout: float | None, /) -> Awaitable[T]:
        """Send a write that `_writes` has built, and return its result."""

    @abstractmethod
    def _delete_range(
        self,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        limit: int | None,
        timeout: float | None,
    ) -> Awaitable[int]: ...

    @abstractmethod
    def _take(self, key: bytes) -> Awaitable[bytes | None]:
        """Delete a key and return its value in one commit.

        After a RequestError or NotProposedError, nothing was changed.
        """

    def _transact_timeout(self, timeout: float | None) -> float | None:
        """Return the timeout of each request that `transact` makes."""
        return timeout

    # -------------------------------------------------------------------------------------- reads
    @abstractmethod
    def _item(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Item | None]: ...
    @abstractmethod
    def _get_many(
        self, keys: Iterable[Bytes], consistency: Consistency, timeout: float | None
    ) -> Awaitable[list[bytes | None]]: ...
    @abstractmethod
    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[Any]:
        """Return an iterator over a range. `part` decides the type of its rows."""

    @abstractmethod
    def _count(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[int]: ...
    @abstractmethod
    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Page]: ...
    @abstractmethod
    def _reader(self, timeout: float | None) -> Awaitable[tuple[AsyncReader, bool]]:
        """Return a reader for `transact`, and whether it reads from a single revision."""

    def _first_reader(self, timeout: float | None) -> Awaitable[tuple[AsyncReader, bool]]:
        """The same for the first attempt, whose reader may give up with RevisionGoneError."""
        return self._reader(timeout)

    # ------------------------------------------------------------------------------------ watches
    @abstractmethod
    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> AsyncWatch: ...
    @abstractmethod
    def _read_mirror(self, prefix: bytes, consistency: Consistency) -> Awaitable[State]:
        """Read all keys under `prefix` at one revision."""

    def _generation(self) -> int:
        return 0

    # ------------------------------------------------------------------ leases, locks and machines
    @abstractmethod
    def _grant(self, ttl: float, timeout: float | None) -> Awaitable[int]:
        """Create a lease, and return its id."""

    @abstractmethod
    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[Collection[int]]:
        """Renew the leases, and return the ids of those that no longer exist."""

    @abstractmethod
    def _revoke(self, id: int, timeout: float | None) -> Awaitable[bool]:
        """End a lease and delete its keys. Return whether it existed."""

    @abstractmethod
    def _keys_of(self, id: int, timeout: float | None) -> Awaitable[list[bytes]]:
        """Return the keys of a lease, or none if it does not exist."""

    @abstractmethod
    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Awaitable[tuple[int, bool]]:
        """Create the lease and its key. Return the token, and whether the key is surely the oldest.

        Raise RequestError if a lease has that id.
        """

    @abstractmethod
    def _lock_entry(self, key: bytes, timeout: float) -> Awaitable[Entry | Item | None]:
        """Read a lock's key linearizably, without waiting behind the application's calls."""

    @abstractmethod
    def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> Awaitable[QueuePosition]:
        """Return the position of `key` in the queue of the waiters under `prefix`."""

    @abstractmethod
    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        """Watch the key of the waiter ahead in the queue of a lock."""

    @abstractmethod
    def _machine(self, name: str, kind: type[Any] | None) -> MachineCalls: ...

    # -------------------------------------- the public method that a lock calls, with its arguments
    @abstractmethod
    def delete(self, key: Bytes) -> Awaitable[bool]: ...

    # ------------------------------------ only for classes without a compiled get, entry and batch
    def _get(
        self, key: Bytes, default: T, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[bytes | T]:
        raise NotImplementedError

    def _entry(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Entry | None]:
        raise NotImplementedError

    def _batch(
        self, if_revisions: Mapping[Bytes, int] | None, fence: Fence | None, timeout: float | None
    ) -> AsyncBatch:
        raise NotImplementedError
