import asyncio
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Literal, Self, TypeVar, overload

from dengine._core.base.interfaces import Entry
from dengine._core.calls.writes import Write
from dengine._core.node.driver import Driver
from dengine._core.store.batch import Changes, _Bytes
from dengine._core.store.kv import Pin

T = TypeVar("T")
Consistency = Literal["linearizable", "lease", "eventual"]

class Gate:
    """The calls of an Engine, which may come from any event loop and thread.

    They are plain methods that return a future of the running loop; a cancelled one is forgotten.
    Keys and values may be str (UTF-8). Each may raise what `refusal()` returns.
    """

    driver: Driver
    def attach(
        self, driver: Driver, home: asyncio.AbstractEventLoop, timeout: float, policy: str
    ) -> None:
        """Opens the gate. `home`: the loop that runs the turn, where results need no wake-up."""
    def shut(self) -> None:
        """Every later call raises what `refusal()` returns."""
    def refusal(self) -> Exception:
        """The exception that a call raises while the gate is shut."""
    @property
    def is_open(self) -> bool:
        """Are calls answered?"""
    def put(
        self,
        key: _Bytes,
        value: _Bytes,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        lease: Any = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> asyncio.Future[int]:
        """Sets `key`; the future gives its revision once the write is committed and applied here.

        if_revision: only if the key is at that revision, 0: only if it does not exist
        (ConflictError). ttl: the key ends after so many seconds; lease: with that one. fence: only
        while that lock is held (LeaseLostError). timeout in seconds, default
        http.request_timeout_ms. Raises NotProposedError, OutcomeUnknownError, TooLargeError,
        ClosedError.
        """
    def delete(
        self,
        key: _Bytes,
        *,
        if_revision: int | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> asyncio.Future[bool]:
        """Deletes `key`; the future gives True if it existed. Raises like `put`."""
    def commit(self, write: Write[T], *, timeout: float | None = None) -> asyncio.Future[T]:
        """Writes what calls/writes has made; a future of what that is to the caller."""
    def batch(
        self,
        *,
        if_revisions: Mapping[_Bytes, int] | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> Batch:
        """Many changes as one write: `async with engine.batch() as b: b[key] = value`.

        It is committed and applied here when the `async with` ends, all of it at `b.revision`, or
        nothing is. Which changes it takes: see Store.batch. timeout and errors: like `put`.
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
        """A future of the value of `key` as bytes, or of `default`; finished if that is known now.

        consistency: by default the configured policy. Raises UnavailableError, ClosedError.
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
        """Like `get`: a future of the value with its revisions, or of None."""
    def pin(
        self, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> asyncio.Future[Pin]:
        """A future of the whole store as one state, for whoever reads more than one key.

        It waits as `get` does.
        """
    @overload
    def get_eventual(self, key: _Bytes, default: None = None) -> bytes | None:
        """The value of `key` in this node's own state, at once; it may be old. From any thread."""
    @overload
    def get_eventual(self, key: _Bytes, default: T) -> bytes | T: ...

def rise(gate: Gate, timeout: float | None = None) -> asyncio.Future[int]:
    """A future, done when the cluster has the highest level that this version knows.

    Raises RequestError, which names the nodes that keep it down, and what `Gate.put` raises.
    """

class Batch(Changes):
    """Changes that an engine writes together, at the end of the `async with`."""

    async def __aenter__(self) -> Self: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...
