from collections.abc import Callable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from dengine._core.store.batch import _Bytes
from dengine._model.arguments import Duration
from dengine._model.outcomes import Operations, Outcome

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
    key: _Bytes,
    value: _Bytes,
    if_revision: int | None = None,
    ttl: Duration | None = None,
    lease: Any = None,
    fence: Any = None,
) -> Write[int]:
    """Build a put whose result is the new revision."""

def lock(key: bytes, value: _Bytes, lease: int, ttl: float) -> Write[tuple[int, bool]]:
    """Build a write that creates a lease with this ID, and a lock's key that is attached to it.

    Its result is the fencing token, and whether the key is known to be the first in the queue.
    """

def delete(key: _Bytes, if_revision: int | None = None, fence: Any = None) -> Write[bool]:
    """Build a delete whose result is whether the key existed."""

def add(key: _Bytes, n: int = 1, ttl: Duration | None = None) -> Write[int]:
    """Build an increment whose result is the new number."""

def txn_result(succeeded: bool, revision: int, number: int, results: list[Any] | None) -> TxnResult:
    """Create a TxnResult faster than its constructor does."""

def signed(number: int) -> int:
    """Interpret an unsigned 64-bit number from the core as signed."""

def batch(command: bytes, if_revisions: Mapping[_Bytes, int], fence: Any) -> Write[int]:
    """Make a BATCH command conditional on revisions and a fence. Its result is the revision."""

def clear(
    prefix: _Bytes | None, start: _Bytes | None, end: _Bytes | None, limit: int
) -> Write[int]:
    """Build a delete of the first `limit` keys of a range. Its result is the number deleted.

    `limit` is at most 10,000.
    """

def txn(
    compare: Operations = (), then: Operations = (), otherwise: Operations = ()
) -> Write[Outcome]:
    """Build a transaction. See Database.txn."""
