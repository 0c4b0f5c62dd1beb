"""AsyncStoreLike, and the source of StoreLike. Run `make generate` after a change.

Import either only under TYPE_CHECKING, so that it adds nothing to start-up.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol, TypeVar

from dengine._api.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch
from dengine._api.locks.tasks import AsyncLock
from dengine._api.transact._async import AsyncTransaction
from dengine._model.arguments import Duration, Fence, LeaseOrId
from dengine._model.types import Consistency, Entry, Event

T = TypeVar("T")


class AsyncStoreLike(Protocol):
    """The public methods that `once` and typed views call, with the arguments that they pass.

    They cannot name AsyncDatabase, which imports them. mypy checks that it matches this protocol.
    """

    def get(self, key: str) -> Awaitable[bytes | None]: ...
    def get_many(self, keys: Iterable[str]) -> Awaitable[list[bytes | None]]: ...
    def put(
        self,
        key: str,
        value: bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
        fence: Fence | None = None,
    ) -> Awaitable[int]: ...
    def entry(self, key: str) -> Awaitable[Entry | None]: ...
    def delete(
        self, key: str, *, if_revision: int | None, fence: Fence | None
    ) -> Awaitable[bool]: ...
    def touch(
        self, key: str, ttl: Duration | None, *, fence: Fence | None = None
    ) -> Awaitable[bool]: ...
    def items(
        self, *, prefix: str, start: str | bytes, end: str | None, limit: int | None, reverse: bool
    ) -> AsyncRangeIterator[tuple[bytes, bytes]]: ...
    def keys(
        self, *, prefix: str, start: str | bytes, end: str | None, limit: int | None, reverse: bool
    ) -> AsyncRangeIterator[bytes]: ...
    def delete_range(self, prefix: str, start: bytes) -> Awaitable[int]: ...
    def batch(self) -> AsyncBatch: ...
    def transact(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        fence: Fence | None,
        timeout: float | None,
    ) -> Awaitable[T]: ...
    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None,
        since: int | None,
        previous: bool,
        timeout: float | None,
    ) -> AsyncWatch: ...
    def mirror(
        self,
        prefix: str,
        *,
        on_change: Callable[[Event], object] | None,
        consistency: Consistency | None,
    ) -> object: ...
    def lock(self, name: str, ttl: Duration) -> AsyncLock: ...
