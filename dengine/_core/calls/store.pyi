from collections.abc import Mapping
from types import TracebackType
from typing import Any, Self, TypeVar, overload

from dengine._core.calls.writes import Write
from dengine._core.node.driver import Driver
from dengine._core.store.batch import Changes, _Bytes
from dengine._core.store.kv import Pin
from dengine._model.arguments import Duration
from dengine._model.types import Entry

T = TypeVar("T")

class LocalStore:
    """Base class of `Store` with its key-value calls on a single in-process node.

    Keys and values are bytes, or str encoded as UTF-8. Every call may raise `ClosedError`,
    `ForkedError`, or the error that stopped the node, such as `StorageError`.
    """

    driver: Driver
    def __init__(self, driver: Driver) -> None:
        """Take over a started driver, and block until the whole log is applied."""
    @overload
    def get(self, key: _Bytes, default: None = None) -> bytes | None:
        """Return the value of `key` as bytes, or `default` if the key is missing."""
    @overload
    def get(self, key: _Bytes, default: T) -> bytes | T: ...
    def entry(self, key: _Bytes) -> Entry | None:
        """Return the value of `key` with its revisions as an `Entry`, or None if it is missing.

        Pass its `mod_revision` as `if_revision` for a compare-and-swap.
        """
    def __getitem__(self, key: _Bytes) -> bytes: ...
    def __setitem__(self, key: _Bytes, value: _Bytes) -> None: ...
    def __delitem__(self, key: _Bytes) -> None: ...
    def __contains__(self, key: object) -> bool: ...
    def __len__(self) -> int: ...
    @property
    def revision(self) -> int:
        """The revision of the latest change, or 0 for a new store."""
    def pin(self) -> Pin:
        """Return an immutable view of the current keys and values, for multi-key reads."""
    def put(
        self,
        key: _Bytes,
        value: _Bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: Any = None,
        fence: Any = None,
    ) -> int:
        """Set `key` to `value`, and return the new revision.

        Blocks until the write is as durable as the persistence strategy requires. With
        `if_revision`, write only if the key is at that revision; 0 means that it must not exist.
        `ttl` makes the key expire after that many seconds, and `lease` attaches it to a lease.
        With `fence`, write only while that lock is held.

        Raises `ConflictError` if `if_revision` does not match, `LeaseLostError` if the lease or
        lock is gone, `TooLargeError` if the key or value exceeds its limit, and
        `OutcomeUnknownError` if the store stopped during the write.
        """
    def delete(self, key: _Bytes, *, if_revision: int | None = None, fence: Any = None) -> bool:
        """Delete `key`, and return whether it existed.

        The options and errors are those of `put`.
        """
    def commit(self, write: Write[T]) -> T:
        """Apply a `Write` built by `calls.writes`, and return its result."""
    def batch(
        self, *, if_revisions: Mapping[_Bytes, int] | None = None, fence: Any = None
    ) -> Batch:
        """Return a batch for `with store.batch() as b: b[key] = value; del b[old]`.

        When the block ends, the changes are written atomically at revision `b.revision`, as
        durably as a `put`. Nothing is written if the block raises or the process dies, and reads
        do not see the changes before then. The last change to a key wins. Deleting a missing key
        is not an error.

        A batch holds up to 10,000 changes and 16 MiB. A further change raises `BatchFullError`
        and leaves the earlier ones in the batch. Any thread may add changes. Adding one outside
        the block, or reusing the batch, raises `RuntimeError`.

        `if_revisions` maps keys to the revisions that they must have (0: must not exist);
        a mismatch raises `ConflictError`. `fence` works as in `put`.
        """
    def check(self) -> None:
        """Raise `ClosedError`, `ForkedError` or the node's fatal error if the store is unusable."""
    ticking: bool
    def tick(self) -> bool:
        """Run one step to advance time, and return whether more ticks are needed."""
    def start_ticking(self) -> None:
        """Hook called when ticks become necessary.

        A subclass sets `ticking`, then calls `tick` every 100 ms until it returns False.
        """
    def disable(self) -> None:
        """Reject all later calls."""
    def after_fork(self) -> None:
        """Make every call raise `ForkedError`. Called in the child process after a fork."""

class Batch(Changes):
    """Changes that a `Store` writes atomically when the `with` block ends."""

    def __enter__(self) -> Self: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

def upgrade_cluster(store: LocalStore) -> None:
    """Raise the store's cluster version to the highest that this release supports."""

def as_bytes(x: object) -> bytes:
    """Convert a key or value to bytes. Raise TypeError unless it is bytes-like or str."""
