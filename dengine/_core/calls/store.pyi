from collections.abc import Iterable
from typing import TypeVar

from dengine._core.node.driver import Driver
from dengine._core.store.kv import Pin
from dengine._model.types import Bytes, Consistency, Write

T = TypeVar("T")

class LocalStore:
    """Base class of `Store` with its key-value calls on a single in-process node.

    Keys and values are bytes, or str encoded as UTF-8. Every call may raise `ClosedError`,
    `ForkedError`, or the error that stopped the node, such as `StorageError`. `Database` declares
    `get`, `entry`, `put`, `delete` and `batch`.
    """

    _driver: Driver
    def __init__(self, driver: Driver) -> None:
        """Take over a started driver, and block until the whole log is applied."""
    def __getitem__(self, key: Bytes) -> bytes: ...
    def __setitem__(self, key: Bytes, value: Bytes) -> None: ...
    def __delitem__(self, key: Bytes) -> None: ...
    def __contains__(self, key: object) -> bool: ...
    def __len__(self) -> int: ...
    @property
    def revision(self) -> int:
        """The revision of the latest change, or 0 for a new store."""
    def _pin(self, *, consistency: Consistency | None = None, timeout: float | None = None) -> Pin:
        """Return an immutable view of the current keys and values, for multi-key reads."""
    def _commit(self, write: Write[T], timeout: float | None = None) -> T:
        """Apply a `Write` built by `calls.writes`, and return its result."""
    def check(self) -> None:
        """Raise `ClosedError`, `ForkedError` or the node's fatal error if the store is unusable."""
    def _step(self) -> None:
        """Run one step to advance time."""
    def _tick(self) -> bool:
        """Run a step for the ticker thread. Return False if that thread must exit."""
    def _ensure_ticker(self) -> None:
        """Start a ticker thread if one is needed."""
    def _start_ticker(self) -> bool:
        """Hook: start a thread that calls `_tick` every 100 ms, and return whether that worked."""
    def _take_loaded(self, driver: Driver) -> None: ...
    def _get_many(
        self, keys: Iterable[Bytes], consistency: str, timeout: float | None
    ) -> list[bytes | None]: ...
    def _disable(self) -> None:
        """Reject all later calls."""
    def _after_fork(self) -> None:
        """Make every call raise `ForkedError`. Called in the child process after a fork."""
