"""Batches over HTTP: changes are collected, checked against limits, and sent as one transaction."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from types import TracebackType
from typing import Any, NamedTuple, Self

from dengine._model.arguments import as_bytes
from dengine._model.outcomes import Outcome
from dengine._model.types import Bytes
from dengine._recipes.interfaces import AsyncBatch, BaseBatch, Batch
from dengine.client._commands import txn
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import messages
from dengine.errors import BatchFullError, RequestError, TooLargeError

MAX_CHANGES = 10_000
MAX_KEY_BYTES = 4096
MIB = 1 << 20
MAX_DATA_BYTES = 16 * MIB + MAX_KEY_BYTES  # total size of keys and values
RESERVED_BYTES = 72_864  # bytes of the request body reserved for everything but the changes

CHANGE_BYTES = 100  # more than the JSON around a change
ROOM = MAX_CHANGES * CHANGE_BYTES  # a batch of this size is within every limit


class Limits(NamedTuple):
    """A node's size limits. The defaults also apply to nodes that do not report any."""

    value_bytes: int = MIB
    body_bytes: int = 3 * MIB // 2
    level: int = 2


DEFAULTS = Limits()
LIMITS = Request(
    "GET",
    "/limits",
    "",
    b"",
    lambda response: Limits(*map(json.loads(response.body).get, Limits._fields)),
)


class Changes(BaseBatch):
    """Collects the changes of a batch and builds its request."""

    def __init__(self, if_revisions: Mapping[Bytes, int] | None, fence: Any) -> None:
        self._revision = 0
        # Dicts that are encoded at the end, in base64. Near a limit they become their exact JSON.
        self._operations: list[Any] = []
        self._size = 0  # of the operations as JSON; an upper bound until they are encoded
        self._room = 0  # up to this size, changes are added as dicts
        self._data = 0
        self._limits: Limits | None = None  # fetched only once the defaults are exceeded
        self._large = False  # it has a value above 1 MiB
        self._open: bool | None = None  # None before the `with` block
        self._if_revisions, self._fence = if_revisions, fence

    @property
    def revision(self) -> int:
        return self._revision

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        k = key if type(key) is bytes else as_bytes(key)
        v = value if type(value) is bytes else as_bytes(value)
        size = self._size + (len(k) + len(v)) * 4 // 3 + CHANGE_BYTES
        if size <= self._room and 0 < len(k) <= MAX_KEY_BYTES:
            self._operations.append({"put": {"key_base64": k, "value_base64": v}})
            self._size = size
        else:
            self._add("put", {"key": k, "value": v})

    def __delitem__(self, key: Bytes) -> None:
        k = as_bytes(key)
        size = self._size + len(k) * 4 // 3 + CHANGE_BYTES
        if size <= self._room and 0 < len(k) <= MAX_KEY_BYTES:
            self._operations.append({"delete": {"key_base64": k}})
            self._size = size
        else:
            self._add("delete", {"key": k})

    def __len__(self) -> int:
        return len(self._operations)

    def _add(self, name: str, fields: dict[str, bytes]) -> None:
        """Add a change in its shortest JSON, if it is within all limits."""
        if self._room:
            self._encode_all()
        key, value = len(fields["key"]), len(fields.get("value", b""))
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
        operation = shortest(name, fields)
        large = self._large or value > MIB
        if (
            len(self._operations) == MAX_CHANGES
            or self._data + key + value > MAX_DATA_BYTES
            or not self._fits(self._size + len(operation), large)
        ):
            raise BatchFullError(
                f"the batch is full with {len(self)} changes in {self._data} bytes (limits: "
                f"{MAX_CHANGES} changes, 16 MiB, the node's http.max_body_bytes, and 1 MiB before "
                "`dengine upgrade`); this change was not added, so commit the batch and start "
                "another"
            )
        self._operations.append(operation)
        self._size += len(operation) + 2
        self._data += key + value
        self._large = large

    def _encode_all(self) -> None:
        changes, self._operations, self._size, self._room = self._operations, [], 0, 0
        try:
            for change in changes:
                self._add(*parts_of(change))
        except BaseException:  # Ctrl-C must not drop a part of the batch
            self._operations, self._size, self._room, self._data = changes, ROOM, ROOM, 0
            raise

    def _fits(self, size: int, large: bool) -> bool:
        """Return whether the body fits. Below cluster version 3, only a `large` batch may grow."""
        if size + RESERVED_BYTES <= DEFAULTS.body_bytes:
            return True
        node = self._node_limits()
        return (large or node.level >= 3) and size + RESERVED_BYTES <= node.body_bytes

    def _node_limits(self) -> Limits:
        return self._limits or DEFAULTS

    def _begin(self) -> None:
        if self._open is not None:
            raise RuntimeError(
                "a batch is written once, at the end of its `with` block; create "
                "another with batch()"
            )
        self._open, self._room = True, ROOM

    def _end(self, failed: bool) -> Request[Outcome] | None:
        """Close the batch and return its request, or None if there is nothing to write."""
        self._open, self._room = False, 0
        if failed or not self._operations:
            return None
        request = txn.batch(self._operations, self._if_revisions, self._fence)
        self._if_revisions = dict(self._if_revisions or {})  # the caller may change its own
        return request

    def _shorten(self, request: Request[Outcome], error: TooLargeError) -> Request[Outcome]:
        """Return the same request with text as text, for a node with a low http.max_body_bytes."""
        if type(self._operations[0]) is not dict:
            raise error
        operations = [shortest(*parts_of(change)) for change in self._operations]
        body = txn.batch(operations, self._if_revisions, self._fence).body
        headers = request.headers.replace(str(len(request.body)), str(len(body)), 1)
        return request._replace(headers=headers, body=body)

    def _finish(self, outcome: Outcome) -> None:
        txn.check(outcome, self._if_revisions)
        self._revision = outcome.revision


def parts_of(change: dict[str, dict[str, bytes]]) -> tuple[str, dict[str, bytes]]:
    ((name, fields),) = change.items()
    return name, {each.removesuffix("_base64"): fields[each] for each in fields}


def shortest(name: str, fields: dict[str, bytes]) -> Any:
    return messages().Raw(json.dumps({name: txn.to_json(fields)}).encode())


class ClientBatch(Changes, Batch):
    """The batch that `Client.batch` returns."""

    def __init__(
        self,
        send: Callable[[Request[Any]], Any],
        if_revisions: Mapping[Bytes, int] | None,
        fence: Any,
    ) -> None:
        super().__init__(if_revisions, fence)
        self._request = send

    def _node_limits(self) -> Limits:
        if self._limits is None:
            try:
                self._limits = self._request(LIMITS)
            except RequestError:  # an older node without /limits
                self._limits = DEFAULTS
        return self._limits

    def __enter__(self) -> Self:
        self._begin()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if (request := self._end(kind is not None)) is not None:
            try:
                outcome = self._request(request)
            except TooLargeError as large:
                outcome = self._request(self._shorten(request, large))
            self._finish(outcome)


class AsyncClientBatch(Changes, AsyncBatch):
    """The batch that `AsyncClient.batch` returns."""

    def __init__(
        self,
        send: Callable[[Request[Outcome]], Awaitable[Outcome]],
        limits: Callable[[], Awaitable[Limits]],
        if_revisions: Mapping[Bytes, int] | None,
        fence: Any,
    ) -> None:
        super().__init__(if_revisions, fence)
        self._get_limits = limits
        self._request = send

    async def __aenter__(self) -> Self:
        self._begin()
        self._limits = await self._get_limits()  # adding a change cannot wait for a request
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if (request := self._end(kind is not None)) is not None:
            try:
                outcome = await self._request(request)
            except TooLargeError as large:
                outcome = await self._request(self._shorten(request, large))
            self._finish(outcome)
