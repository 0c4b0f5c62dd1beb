"""A batch over HTTP: many changes that become one write, as a transaction.

Decides what it takes, and when. How its write is waited for is the client's.
"""
from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from types import TracebackType
from typing import Any, NamedTuple, Self

from dengine._model.outcomes import Outcome
from dengine._model.types import Bytes, as_bytes
from dengine.client._commands import txn
from dengine.client._commands.kv import Request
from dengine.errors import BatchFullError, RequestError, TooLargeError

MOST_CHANGES = 10_000
MOST_KEY = 4096
MIB = 1 << 20
MOST_DATA = 16 * MIB + MOST_KEY  # of keys and values
CONDITIONS = 72_864  # bytes of a request's body that are left for everything but the changes


class Limits(NamedTuple):
    """What a node takes. The defaults are also those of nodes that do not report any."""

    value_bytes: int = MIB
    body_bytes: int = 3 * MIB // 2
    level: int = 2


DEFAULTS = Limits()
LIMITS = Request("GET", "/limits", "", b"",
                 lambda answer: Limits(*map(json.loads(answer.body).get, Limits._fields)))


class Changes:
    """What a batch has taken: `b[key] = value` and `del b[key]`, made together, in this order, at
    one revision. A change raises TooLargeError (the batch is full, or the key or value too large);
    then it is not taken, and those before it stay."""

    def __init__(self, if_revisions: Mapping[Bytes, int] | None, fence: Any) -> None:
        self.revision = 0  # once it is written; 0: nothing was
        self._steps: list[str] = []
        self._size = 0  # of the steps as JSON
        self._data = 0
        self._limits: Limits | None = None  # of the node, once the defaults are exceeded
        self._large = False  # it has a value above 1 MiB
        self._open: bool | None = None  # None: its `with` has not begun
        self._if_revisions, self._fence = if_revisions, fence

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self._add("put", {"key": as_bytes(key), "value": as_bytes(value)})

    def __delitem__(self, key: Bytes) -> None:
        """No error if there is no such key."""
        self._add("delete", {"key": as_bytes(key)})

    def __len__(self) -> int:
        return len(self._steps)

    def _add(self, name: str, fields: dict[str, bytes]) -> None:
        key, value = len(fields["key"]), len(fields.get("value", b""))
        most = MIB if value <= MIB else max(MIB, self._node().value_bytes)
        if not 0 < key <= MOST_KEY or value > most:
            raise TooLargeError(f"a key has 1 to {MOST_KEY} bytes, a value at most {most}: this "
                                "change was not added")
        if not self._open:
            raise RuntimeError("a batch takes changes inside its `with` only: this one was not "
                               "written; make another batch for it")
        step = json.dumps({name: txn.plain(fields)})
        large = self._large or value > MIB
        if (len(self._steps) == MOST_CHANGES or self._data + key + value > MOST_DATA
                or not self._fits(self._size + len(step), large)):
            raise BatchFullError(
                f"the batch is full, {len(self._steps)} changes in {self._data} bytes (limits: "
                f"{MOST_CHANGES} changes, 16 MiB, the node's http.max_body_bytes, and 1 MiB before "
                "`dengine upgrade`): this one was not added; write the batch as it is and begin "
                "another")
        self._steps.append(step)
        self._size += len(step) + 2
        self._data += key + value
        self._large = large

    def _fits(self, size: int, large: bool) -> bool:
        """Below level 3 the default holds, unless a value needs that level anyway."""
        if size + CONDITIONS <= DEFAULTS.body_bytes:
            return True
        node = self._node()
        return (large or node.level >= 3) and size + CONDITIONS <= node.body_bytes

    def _node(self) -> Limits:
        return self._limits or DEFAULTS

    def _begin(self) -> None:
        if self._open is not None:
            raise RuntimeError("a batch is written once, at the end of its `with`: nothing was "
                               "written now; make another one with batch()")
        self._open = True

    def _end(self, failed: bool) -> Request[Outcome] | None:
        """What is asked; None: there is nothing to write."""
        self._open = False
        if failed or not self._steps:
            return None
        compare, otherwise = txn.if_at(self._if_revisions, self._fence)
        return txn.ask(compare, self._steps, otherwise, ready=True)

    def _told(self, outcome: Outcome) -> None:
        txn.check(outcome, self._if_revisions, self._fence)
        self.revision = outcome.revision


class Batch(Changes):
    """Changes that a client writes together, at the end of the `with`: all of them, or none."""

    def __init__(self, ask: Callable[[Request[Any]], Any],
                 if_revisions: Mapping[Bytes, int] | None, fence: Any) -> None:
        super().__init__(if_revisions, fence)
        self._ask = ask

    def _node(self) -> Limits:
        if self._limits is None:
            try:
                self._limits = self._ask(LIMITS)
            except RequestError:  # an older version
                self._limits = DEFAULTS
        return self._limits

    def __enter__(self) -> Self:
        self._begin()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        if (request := self._end(kind is not None)) is not None:
            self._told(self._ask(request))


class AsyncBatch(Changes):
    """The same, for an `async with`."""

    def __init__(self, ask: Callable[[Request[Outcome]], Awaitable[Outcome]],
                 limits: Callable[[], Awaitable[Limits]],
                 if_revisions: Mapping[Bytes, int] | None, fence: Any) -> None:
        super().__init__(if_revisions, fence)
        self._get_limits = limits
        self._ask = ask

    async def __aenter__(self) -> Self:
        self._begin()
        self._limits = await self._get_limits()  # adding a change cannot wait for a request
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        if (request := self._end(kind is not None)) is not None:
            self._told(await self._ask(request))
