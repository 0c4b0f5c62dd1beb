"""AsyncStoreLike, and the source of StoreLike. Run `make generate` after a change.

Import either only under TYPE_CHECKING, so that it adds nothing to start-up.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Protocol, TypeVar

from dengine._api.interfaces import AsyncBatch, AsyncRangeIterator, AsyncWatch
from dengine._api.locks.tasks import AsyncLock
from dengine._api.transact._async import AsyncTransaction
from dengine._model.arguments import Duration, Fence, LeaseOrId
from dengine._model.types import Consistency, Entry, Event, Page

T = TypeVar("T")


class AsyncStoreLike(Protocol):
    """The public methods that `once` and typed views call, with the arguments that they pass.

    They cannot name AsyncDatabase, which imports them. mypy checks that it matches this protocol.
    """

    def get(self, key: str) -> Awaitable[bytes | None]: ...
    def get_many(
        self, keys: Iterable[str], *, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[list[bytes | None]]: ...
    def entry(
        self, key: str, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Awaitable[Entry | None]: ...
    def put(
        self,
        key: str,
        value: bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: LeaseOrId | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Awaitable[int]: ...
    def delete(
        self, key: str, *, if_revision: int | None, fence: Fence | None, timeout: float | None
    ) -> Awaitable[bool]: ...
    def add(
        self, key: str, n: int, *, ttl: Duration | None, fence: Fence | None, timeout: float | None
    ) -> Awaitable[int]: ...
    def touch(
        self, key: str, ttl: Duration | None, *, fence: Fence | None, timeout: float | None
    ) -> Awaitable[bool]: ...
    def items(
        self,
        prefix: str,
        start: bytes,
        *,
        end: bytes,
        limit: int | None,
        reverse: bool,
        skip_locks: bool,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[tuple[bytes, bytes]]: ...
    def keys(
        self,
        prefix: str,
        start: bytes,
        *,
        end: bytes,
        limit: int | None,
        reverse: bool,
        skip_locks: bool,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[bytes]: ...
    def count(
        self,
        prefix: str,
        start: bytes,
        *,
        end: bytes,
        limit: int | None,
        reverse: bool,
        skip_locks: bool,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> Awaitable[int]: ...
    def scan(
        self,
        prefix: str,
        start: bytes,
        *,
        end: bytes,
        limit: int | None,
        reverse: bool,
        skip_locks: bool,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> Awaitable[Page]: ...
    def delete_range(
        self,
        prefix: str,
        start: bytes,
        end: bytes | None = None,
        limit: int | None = None,
        *,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Awaitable[int]: ...
    def batch(
        self,
        *,
        if_revisions: Mapping[str, int] | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> AsyncBatch: ...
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
        start: bytes | None,
        end: bytes | None,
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
