from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from dengine._core.store.batch import _Bytes
from dengine._model.outcomes import Outcome, Operations

T = TypeVar("T")
PART: int

class Told(NamedTuple):
    """What the core says of a transaction that was applied."""

    held: bool
    revision: int
    number: int
    results: list[Any] | None

class Write(NamedTuple, Generic[T]):
    """A command, which is sent once, and what its outcome is to the caller; it may raise that."""

    command: bytes
    result: Callable[[Told], T]

def put(key: _Bytes, value: _Bytes, if_revision: int | None = None, ttl: float | None = None,
        lease: Any = None, fence: Any = None) -> Write[int]:
    """Gives the revision."""

def delete(key: _Bytes, if_revision: int | None = None, fence: Any = None) -> Write[bool]:
    """Gives whether there was such a key."""

def add(key: _Bytes, n: int = 1, ttl: float | None = None) -> Write[int]:
    """Gives the new number."""

def told_of(held: bool, revision: int, number: int, results: list[Any] | None) -> Told:
    """Told(...), faster."""

def signed(number: int) -> int:
    """The core counts without a sign."""

def batch(command: bytes, if_revisions: Mapping[_Bytes, int], fence: Any) -> Write[int]:
    """The changes of a plain batch, if these keys are at these revisions. Gives the revision."""

def clear(prefix: _Bytes | None, start: _Bytes | None, end: _Bytes | None,
          limit: int) -> Write[int]:
    """Deletes the first keys of a range, `limit` of them and at most PART. Gives how many."""

def parts(limit: int | None) -> Iterator[int]:
    """How many keys each entry deletes at most. One that deletes fewer is the last."""

def txn(compare: Operations = (), then: Operations = (), otherwise: Operations = ()) -> Write[Outcome]:
    """See Store.txn."""
