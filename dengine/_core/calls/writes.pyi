from collections.abc import Callable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from dengine._model.arguments import Duration, Fence, LeaseOrId
from dengine._model.outcomes import Operations, Outcome, PackedOperations
from dengine._model.types import Bytes

T = TypeVar("T")

class Batch: ...
class AsyncBatch: ...

class TxnResult(NamedTuple):
    """The core's raw result of an applied transaction."""

    succeeded: bool
    revision: int
    number: int
    results: list[Any] | None

class Write(NamedTuple, Generic[T]):
    """A single-use command, and a function that converts its result or raises an error."""

    command: bytes
    result: Callable[[TxnResult], T]

def put(
    key: Bytes,
    value: Bytes,
    if_revision: int | None = None,
    ttl: Duration | None = None,
    lease: LeaseOrId | None = None,
    fence: Fence | None = None,
) -> Write[int]:
    """Build a put whose result is the new revision."""

def lock(key: bytes, value: Bytes, lease: int, ttl: float) -> Write[tuple[int, bool]]:
    """Build a write that creates a lease with this ID, and a lock's key that is attached to it.

    Its result is the fencing token, and whether the key is known to be the first in the queue.
    """

def delete(key: Bytes, if_revision: int | None = None, fence: Fence | None = None) -> Write[bool]:
    """Build a delete whose result is whether the key existed."""

def add(key: Bytes, n: int = 1, ttl: Duration | None = None) -> Write[int]:
    """Build an increment whose result is the new number."""

def txn_result(succeeded: bool, revision: int, number: int, results: list[Any] | None) -> TxnResult:
    """Create a TxnResult faster than its constructor does."""

def batch(command: bytes, if_revisions: Mapping[Bytes, int], fence: Fence | None) -> Write[int]:
    """Make a BATCH command conditional on revisions and a fence. Its result is the revision."""

def clear(prefix: Bytes | None, start: Bytes | None, end: Bytes | None, limit: int) -> Write[int]:
    """Build a delete of the first `limit` keys of a range. Its result is the number deleted.

    `limit` is at most 10,000.
    """

def txn(
    compare: Operations = (), then: Operations = (), otherwise: Operations = ()
) -> Write[Outcome]:
    """Build a transaction. See Database.txn."""

def packed_txn(
    compare: PackedOperations, then: PackedOperations, otherwise: Operations
) -> Write[Outcome]:
    """Build a transaction that may have pairs. Its outcome has no results."""

def as_bytes(x: object) -> bytes:
    """Convert a key or value to bytes. Raise TypeError unless it is bytes-like or str."""
