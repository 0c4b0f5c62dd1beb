"""Batches over HTTP: changes are collected, checked against limits, and sent as one transaction."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple, Self

from dengine._api.blocking import resolve, run_blocking
from dengine._api.interfaces import AsyncBatch, BaseBatch, Batch
from dengine._model.arguments import Fence, as_bytes
from dengine._model.outcomes import Change, Outcome
from dengine._model.types import Bytes
from dengine.client._commands import txn
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import messages
from dengine.errors import BatchFullError, RequestError, TooLargeError

MAX_CHANGES = 10_000
MAX_KEY_BYTES = 4096
MIB = 1 << 20
MAX_DATA_BYTES = 16 * MIB + MAX_KEY_BYTES  # total size of keys and values
RESERVED_BYTES = 72_864  # bytes of the request body reserved for everything but the changes
CHANGE_BYTES = 50  # the most JSON that surrounds one change
# This much is left for the changes, in the largest body that a node accepts by default.
ROOM = 3 * MIB // 2 - RESERVED_BYTES


class Limits(NamedTuple):
    """A node's size limits. The defaults apply behind a proxy that refuses GET /limits."""

    value_bytes: int = MIB
    body_bytes: int = 3 * MIB // 2
    key_bytes: int = MAX_KEY_BYTES
    consistency: str | None = None  # the default of its reads
    puts: int | None = None  # how many POST /puts takes
    unavailable: str | None = None  # why the node cannot serve
    packed: bool | None = True  # whether POST /txn takes MessagePack


DEFAULTS = Limits()
LIMITS = Request(
    "GET",
    "/limits",
    "",
    b"",
    lambda response: Limits(*map(json.loads(response.body).get, Limits._fields)),
)


class Changes(BaseBatch):
    """Collects the changes of a batch, and writes them.

    They are sent in MessagePack. But the batch is full once its JSON would be, since it may reach a
    node that requires JSON.
    """

    def __init__(
        self,
        store: object,
        send: Callable[[Request[Outcome]], Outcome | Awaitable[Outcome]],
        limits: Callable[[], Any],
        if_revisions: Mapping[Bytes, int] | None,
        fence: Fence | None,
    ) -> None:
        self._store = store
        self._request = send
        self._get_limits = limits
        self._revision = 0
        self._changes: list[Change] = []
        self._data = 0  # the size of their keys and values
        # Changes are measured only near a limit. These two hold how many of the first changes have
        # been measured, and the size of their shortest JSON.
        self._measured_count = 0
        self._measured_size = 0
        self._limits: Limits | None = None  # fetched only once the defaults are exceeded
        self._open: bool | None = None  # None before the `with` block
        self._if_revisions = if_revisions
        self._fence = fence
        # The node counts comparisons too, and the read that explains a failed one.
        conditions = len(if_revisions) if isinstance(if_revisions, Mapping) else 0
        self._max_changes = MAX_CHANGES - 2 * conditions
        if fence is not None:
            self._max_changes -= 1

    @property
    def revision(self) -> int:
        return self._revision

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        k = key if type(key) is bytes else as_bytes(key)
        v = value if type(value) is bytes else as_bytes(value)
        self._add((k, v), len(k), len(v))

    def __delitem__(self, key: Bytes) -> None:
        self._add((k := as_bytes(key), None), len(k), 0)

    def __len__(self) -> int:
        return len(self._changes)

    def _add_quickly(self, changes: Sequence[Change]) -> int:
        """Fill an empty batch only as far as base64 would fit, so that nothing is measured."""
        changes = changes[: self._max_changes]
        count = 0
        # `around` and `room` count bytes before base64 encoding.
        around = CHANGE_BYTES * 3 // 4 + 1
        room = left = ROOM * 3 // 4
        for key, value in changes:
            size = len(key) + len(value) if value else len(key)
            if size + around > left or not key:
                break
            if size > MAX_KEY_BYTES and (size > MIB or len(key) > MAX_KEY_BYTES):
                break
            count += 1
            left -= size + around
        self._changes += changes[:count]
        self._data = room - left - count * around
        return count

    def _add(self, change: Change, key: int, value: int) -> None:
        count = len(self._changes)
        data = self._data + key + value
        if not (
            self._open
            and 0 < key <= MAX_KEY_BYTES
            and value <= MIB
            and count < self._max_changes
            and data * 4 // 3 + (count + 1) * CHANGE_BYTES <= ROOM
        ):
            self._measured_size = self._checked_size(change, key, value)
            self._measured_count = count + 1
        self._data = data
        self._changes.append(change)

    def _checked_size(self, change: Change, key: int, value: int) -> int:
        """Return the size of the shortest JSON with this change, if it is within all limits."""
        max_value = MIB if value <= MIB else max(MIB, self._node_limits().value_bytes)
        if not 0 < key <= MAX_KEY_BYTES or value > max_value:
            raise TooLargeError(
                f"keys must be 1 to {MAX_KEY_BYTES} bytes and values at most "
                f"{max_value} bytes; this change was not added"
            )
        if not self._open:
            raise RuntimeError(
                "a batch accepts changes only inside its `with` block; this change was not written"
            )
        rest = map(messages().shortest, [*self._changes[self._measured_count :], change])
        size = self._measured_size
        if (
            len(self._changes) >= self._max_changes
            or self._data + key + value > MAX_DATA_BYTES
            or not self._fits(size := size + sum(len(each) + 1 for each in rest))
        ):
            raise BatchFullError(
                f"the batch is full with {len(self)} changes in {self._data} bytes (limits: "
                f"{self._max_changes} changes, 16 MiB and the node's http.max_body_bytes); this "
                "change was not added, so commit the batch and start another"
            )
        return size

    def _fits(self, size: int) -> bool:
        return size <= ROOM or size + RESERVED_BYTES <= self._node_limits().body_bytes

    def _node_limits(self) -> Limits:
        return self._limits or DEFAULTS

    def _begin(self) -> None:
        if self._open is not None:
            raise RuntimeError(
                "a batch is written once, at the end of its `with` block; create "
                "another with batch()"
            )
        self._open = True

    async def _end(self, failed: bool) -> None:
        """Close the batch and write it. This suspends only in AsyncClientBatch."""
        self._open = False
        if failed or not self._changes:
            return
        request = txn.batch(self._changes, self._if_revisions, self._fence)
        # The mapping is copied, because the caller may change it during the request.
        if_revisions = dict(self._if_revisions or {})
        outcome = await resolve(self._request(request))
        txn.check(outcome, if_revisions)
        self._revision = outcome.revision


class ClientBatch(Changes, Batch):
    """The batch that `Client.batch` returns."""

    _get_limits: Callable[[], Limits]

    def _node_limits(self) -> Limits:
        if self._limits is None:
            try:
                self._limits = self._get_limits()
            except RequestError:  # a proxy refuses the route
                self._limits = DEFAULTS
        return self._limits

    def __enter__(self) -> Self:
        self._begin()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        run_blocking(self._end(kind is not None))


class AsyncClientBatch(Changes, AsyncBatch):
    """The batch that `AsyncClient.batch` returns."""

    _get_limits: Callable[[], Awaitable[Limits]]

    async def __aenter__(self) -> Self:
        self._begin()
        # The limits are fetched now, because adding a change cannot await a request.
        self._limits = await self._get_limits()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._end(kind is not None)
