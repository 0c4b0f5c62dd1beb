import asyncio
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Literal, Self, TypeVar, overload

from dengine._core.calls.writes import Write
from dengine._core.node.driver import Driver
from dengine._core.store.batch import Changes, _Bytes
from dengine._core.store.kv import Pin
from dengine._model.arguments import Duration
from dengine._model.types import Entry

T = TypeVar("T")
Consistency = Literal["linearizable", "lease", "eventual"]

class EngineBase:
    """Base class of `Engine` with its key-value calls, usable from any event loop and thread.

    The calls are plain methods that return a future of the running loop. Cancelling the future
    discards the result. Keys and values are bytes, or str encoded as UTF-8. Every call raises
    `ClosedError` if the engine is not open.
    """

    driver: Driver
    def attach(
        self,
        driver: Driver,
        node_loop: asyncio.AbstractEventLoop,
        timeout: float,
        policy: str,
        can_fail_over: bool = False,
    ) -> None:
        """Start accepting calls. `node_loop` runs the driver, so its results need no wake-up."""
    def disable(self) -> None:
        """Make every later call raise the exception from `closed_error()`."""
    def closed_error(self) -> Exception:
        """Return the exception that calls raise while the engine is not open."""
    @property
    def is_open(self) -> bool:
        """Whether the engine accepts calls."""
    def put(
        self,
        key: _Bytes,
        value: _Bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: Any = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> asyncio.Future[int]:
        """Set `key` to `value`.

        The future resolves to the new revision once the write is committed and applied on this
        node. With `if_revision`, write only if the key is at that revision; 0 means that it must
        not exist. `ttl` makes the key expire after that many seconds, and `lease` attaches it to
        a lease. With `fence`, write only while that lock is held. `timeout` is in seconds and
        defaults to `http.request_timeout_ms`.

        Raises `ConflictError` if `if_revision` does not match, `LeaseLostError` if the lease or
        lock is gone, `TooLargeError` if the key or value exceeds its limit, `NotProposedError` if
        the write was not applied and can be retried, and `OutcomeUnknownError` if it may have
        been applied.
        """
    def delete(
        self,
        key: _Bytes,
        *,
        if_revision: int | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> asyncio.Future[bool]:
        """Delete `key`. The future resolves to whether the key existed.

        The options and errors are those of `put`.
        """
    def commit(self, write: Write[T], *, timeout: float | None = None) -> asyncio.Future[T]:
        """Submit a `Write` built by `calls.writes`. The future resolves to its result."""
    def batch(
        self,
        *,
        if_revisions: Mapping[_Bytes, int] | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> Batch:
        """Return a batch for `async with engine.batch() as b: b[key] = value`.

        When the block ends, the changes are committed and applied on this node atomically, at
        revision `b.revision`. See `Store.batch` for limits, `if_revisions` and `fence`, and `put`
        for `timeout` and errors.
        """
    @overload
    def get(
        self,
        key: _Bytes,
        default: None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> asyncio.Future[bytes | None]:
        """Read `key`. The future resolves to its value as bytes, or to `default` if it is missing.

        `consistency` is "linearizable", "lease" or "eventual", and defaults to the configured
        read policy. The future is already done if the node can serve the read immediately.
        Raises `UnavailableError` if the read cannot be served within `timeout` seconds.
        """
    @overload
    def get(
        self,
        key: _Bytes,
        default: T,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> asyncio.Future[bytes | T]: ...
    def entry(
        self,
        key: _Bytes,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> asyncio.Future[Entry | None]:
        """Read `key` like `get`. The future resolves to an `Entry`, or to None if it is missing."""
    def pin(
        self, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> asyncio.Future[Pin]:
        """Wait like `get`, then resolve to an immutable view of the store for multi-key reads."""
    @overload
    def get_eventual(self, key: _Bytes, default: None = None) -> bytes | None:
        """Return the value of `key` from this node's local state, or `default` if it is missing.

        Never waits and works from any thread, but the value may be stale.
        """
    @overload
    def get_eventual(self, key: _Bytes, default: T) -> bytes | T: ...

def upgrade_cluster(engine: EngineBase, timeout: float | None = None) -> asyncio.Future[int]:
    """Raise the cluster version to the highest that this release supports. Return a future.

    Raises `RequestError` naming the nodes that block the upgrade, and the errors of `put`.
    """

class Batch(Changes):
    """Changes that an `Engine` writes atomically when the `async with` block ends."""

    async def __aenter__(self) -> Self: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...
