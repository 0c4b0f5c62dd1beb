"""AsyncSharedBackend, and the source of SharedBackend. Run `make generate` after a change."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the node
from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING

import dengine
from dengine._api.backend import QueuePosition
from dengine._api.interfaces import MachineProxy
from dengine._core.calls.writes import as_bytes
from dengine._core.shared.calls import EngineCalls
from dengine._core.store.scan import Part
from dengine._embedded.backend._async import AsyncCoreBackend
from dengine._model.arguments import RangeArguments
from dengine._model.types import PAGE_ITEMS, Bytes, Consistency, Item, Page, item_of
from dengine._shared.calls import SharedHandle, SharedMachine, machine_class

if TYPE_CHECKING:
    from dengine._api.transact._async import AsyncReader
    from dengine._machines.base import Machine

MAX_POSITION_S = 60  # for reading the position in a lock's queue, however long the lock may wait


class AsyncSharedBackend(SharedHandle, EngineCalls, AsyncCoreBackend):
    """The primitives that are not compiled in EngineCalls, nor the same as without sharing."""

    def _pin(
        self, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Awaitable[dengine._shared.pins.AsyncRemotePin]:
        return dengine._shared.pins.AsyncRemotePin(self, timeout).take(consistency)

    def _item(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Item | None]:
        return self._call(
            "item", as_bytes(key), convert=item_of, consistency=consistency, timeout=timeout
        )

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Page]:
        prefix, start, end, limit, reverse, skip_locks = of
        size = PAGE_ITEMS if limit is None else limit
        one_more = prefix, start, end, size + 1, reverse, skip_locks  # shows if a page follows
        if size and (found := self._direct_range(one_more, Part.PAIRS, consistency, timeout)):
            rows, revision = found
            bound = None
            if len(rows) > size:
                # The next page starts at the extra key. In reverse it ends before this one's last.
                bound, _ = rows[size - 1] if reverse else rows[size]
            return self._finished(Page(rows[:size], revision, bound))
        return self._call(
            "scan",
            of[:5],
            convert=lambda message: dengine._shared.messages.page_of(message, skip_locks),
            consistency=consistency,
            timeout=timeout,
        )

    async def _reader(self, timeout: float | None) -> tuple[AsyncReader, bool]:
        return dengine._shared.readers._async.AsyncSharedReader(self, timeout, False), True

    def _first_reader(self, timeout: float | None) -> Awaitable[tuple[AsyncReader, bool]]:
        if not self._attachment.node.is_mapped:
            return self._reader(timeout)
        reader = dengine._shared.readers._async.AsyncSharedReader(
            self, timeout, self._attachment.has_history
        )
        return self._finished((reader, True))

    def _keys_of(self, id: int, timeout: float | None) -> Awaitable[list[bytes]]:
        return self._call(
            "lease_keys", id, convert=list, consistency="linearizable", timeout=timeout
        )

    def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> Awaitable[QueuePosition]:
        return self._call(
            "lock_position",
            prefix,
            key,
            token,
            convert=lambda fields: QueuePosition(*fields),
            timeout=min(timeout, MAX_POSITION_S),
        )

    def _machine(self, name: str, kind: type[Machine] | None) -> MachineProxy:
        return SharedMachine(self, name, machine_class(self._attachment, name, kind))
