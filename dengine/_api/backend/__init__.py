"""The types in the signatures of Backend and AsyncBackend, which are defined in _async.py."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal, NamedTuple, Protocol

from dengine._model.arguments import Duration, Fence, LeaseOrId
from dengine._model.outcomes import Operations, Outcome, PackedOperations
from dengine._model.types import Bytes, Write

RangePart = Literal["items", "keys", "values"]
WatchedKeys = tuple[Bytes | None, Bytes | None, Bytes | None, Bytes | None]  # key, prefix, bounds


class QueuePosition(NamedTuple):
    """A waiter's position in the queue of a lock."""

    ahead: bytes | None  # the key just ahead; empty if the waiter is first; None if its key is gone
    revision: int  # the revision at which this was read
    orphan: bool = False  # `ahead` has no lease, so it has no holder and would never expire


class Writes(Protocol):
    """Builds the writes that `_commit` takes."""

    def put(
        self,
        key: Bytes,
        value: Bytes,
        if_revision: int | None,
        ttl: Duration | None,
        lease: LeaseOrId | None,
        fence: Fence | None,
    ) -> Write[int]: ...
    def delete(self, key: Bytes, if_revision: int | None, fence: Fence | None) -> Write[bool]: ...
    def add(self, key: Bytes, n: int, ttl: Duration | None) -> Write[int]: ...
    def txn(
        self, compare: Operations, then: Operations, otherwise: Operations
    ) -> Write[Outcome]: ...
    def packed_txn(
        self, compare: PackedOperations, then: PackedOperations, otherwise: Operations
    ) -> Write[Outcome]:
        """Build a transaction that may have pairs. Its outcome need not have results."""


class MachineCalls(Protocol):
    """A MachineProxy, or one of the classes that are registered as one."""

    def __getattr__(self, name: str) -> Callable[..., Any]: ...
