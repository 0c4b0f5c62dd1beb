"""SharedEngine: an Engine whose node runs in another process. See dengine/_shared/."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable
from copy import copy
from functools import partial
from typing import Any

from dengine._api.backend import RangePart, WatchedKeys
from dengine._api.interfaces import AsyncRangeIterator, AsyncWatch
from dengine._embedded.iterators import EngineRangeIterator
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments
from dengine._model.types import Bytes, Consistency
from dengine._shared.async_streams import AsyncSharedWatch, AsyncStream, to_thread
from dengine._shared.attachment import TIMEOUT_S, Attachment
from dengine._shared.backend._async import AsyncSharedBackend
from dengine._shared.calls import open_attachment
from dengine._shared.messages import Role
from dengine._shared.pins import AsyncRemotePin
from dengine.config._load import from_table
from dengine.engine._base import PARTS, BaseEngine, Leadership
from dengine.errors import CLOSED, ClosedError, Error

# An attachment has no other record of this state than this message, also in its pickles.
NOT_STARTED = "the engine is not started; use `async with`"
ADMIN_S = 60.0  # for a transfer or a membership change, which have shorter timeouts in the node


class SharedEngine(AsyncSharedBackend, BaseEngine):
    """What `Engine.open(where, shared=True)` returns. See `Engine` for its methods."""

    def __init__(self, attachment: Attachment) -> None:
        attachment.closed = NOT_STARTED
        self._bind(attachment)

    def _bind(self, attachment: Attachment) -> None:
        self.config = from_table(attachment.options.known_settings())
        self._set_defaults(attachment)
        self._renewers = {}

    def _set_defaults(self, attachment: Attachment) -> None:
        consistency = self.config.raft.read_consistency.default_consistency
        timeout = self._default_timeout(attachment)
        self._attach(attachment, blocking=False, timeout=timeout, policy=consistency)

    def _default_timeout(self, attachment: Attachment) -> float:
        return self.config.http.request_timeout_ms / 1000

    async def start(self) -> None:
        """Attach to the node. Like a client, the handle can be entered again after `close`."""
        attachment = self._attachment
        if not attachment.usable and attachment.closed != NOT_STARTED:
            attachment = copy(attachment)  # without its connections
            attachment.cluster = ""  # the directory may hold a new store by now
            self._bind(attachment)
        attachment.usable = True  # not in the thread, after a `close`
        attachment.closed = CLOSED
        try:
            await to_thread(partial(open_attachment, attachment))
            self._set_defaults(attachment)  # it now has the options of the running node
            if attachment.has_connected:
                await self._call("state", consistency="eventual")  # connects this event loop
        except BaseException:  # failed or cancelled
            await self.close()
            raise

    async def close(self) -> None:
        self._attachment.closed = CLOSED
        try:
            await self._attachment.finish_calls()
        finally:
            await to_thread(self._attachment.close)

    def __repr__(self) -> str:
        if self.is_open:
            state = "shared"
        elif self._attachment.closed == NOT_STARTED:
            state = "not started"
        else:
            state = "closed"
        return (
            f"<dengine.Engine {self._attachment.directory!r}: node "
            f"{self.config.cluster.node_id}, {state}>"
        )

    @property
    def is_open(self) -> bool:
        return self._attachment.usable

    def _closed_error(self) -> Exception:
        return self._attachment.closed_error()

    def get_many(
        self,
        keys: Iterable[Bytes],
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Any:
        # A future in place of the coroutine: it needs no task.
        return self._get_many(keys, consistency or "linearizable", timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[list[int]]:
        """The loop's connection is served in order, so it could be held up by large reads."""
        given = list(ids)
        return to_thread(
            lambda: self._call("renew", given, convert=list, timeout=timeout, blocking=True)
        )

    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[Any]:
        if found := self._direct_range(of, PARTS[part], consistency, timeout):
            rows, _ = found
            return EngineRangeIterator(Range(*of), PARTS[part], None, rows)
        pinned = AsyncRemotePin(self, timeout).take_with_page(of, PARTS[part], consistency)
        return EngineRangeIterator(Range(*of), PARTS[part], pinned)

    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> AsyncWatch:
        return AsyncSharedWatch(self, keys, since, previous, timeout)

    # -------------------------------------------------------------------------------- the cluster
    def _role(self) -> Role:
        try:
            return self._call("role", convert=Role._make, blocking=True)
        except Error:
            return Role(leader=0, is_leader=False)

    @property
    def leader(self) -> int | None:
        return self._role().leader or None

    @property
    def is_leader(self) -> bool:
        return self._role().is_leader

    def status(self) -> dict[str, Any]:
        return self._call("status", convert=dict, blocking=True)

    async def wait_leader(self, timeout: float | None = None) -> int:  # noqa: ASYNC109
        if timeout is not None and timeout <= 0:  # the round trip does not count as waiting
            role = await to_thread(self._role)
            if role.leader:
                return role.leader
        return await super().wait_leader(timeout)

    async def members(self) -> list[dict[str, object]]:
        return list((await self._call("overview"))["members"])

    async def transfer(self, to: int | None = None) -> int:
        return await self._call("transfer", to or 0, convert=int, retry="never", timeout=ADMIN_S)

    async def change_members(
        self, what: str, node: int, address: str = "", *, promote: bool = False
    ) -> None:
        await self._call(
            "change_members", what, node, address, promote, retry="never", timeout=ADMIN_S
        )

    async def leadership(self) -> AsyncIterator[Leadership]:
        self._attachment.check()
        stream = AsyncStream(self, lambda: ("leadership", ()))
        try:
            while True:
                yield Leadership(*await stream.next(math.inf))
        except ClosedError:
            return
        finally:
            stream.close()


class DirectoryEngine(SharedEngine):
    """What `connect_async` returns for a directory. It waits for a helper as long as a Store."""

    def _default_timeout(self, attachment: Attachment) -> float:
        if attachment.options.from_directory:
            return TIMEOUT_S
        return super()._default_timeout(attachment)
