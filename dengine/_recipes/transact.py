"""`transact`: a function that reads and writes, and is repeated until nothing that it read has
changed.

Decides what a function sees, and which comparisons say that it still holds. How a key is read, and
how the transaction is written, is given by the class whose `transact` it is. This loads no engine.
"""
from __future__ import annotations

import os
import random
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack
from contextvars import ContextVar
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from dengine._model.types import Bytes, are_apart, as_bytes
from dengine.errors import ConflictError, RequestError

RETRY_S = 60.0  # for all retries of a call without a timeout
LEAST_RUNS = 5  # before a call gives up, however short its timeout is
LONGEST_PAUSE_S = 1.0
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Seen(NamedTuple):
    """A key as it was read."""

    key: bytes
    value: bytes
    revision: int  # its mod_revision


class Reader(Protocol):
    """One state of a store, or the newest at each call."""

    def entry(self, key: bytes) -> Seen | None: ...
    def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterable[Seen]: ...


class AsyncReader(Protocol):
    async def entry(self, key: bytes) -> Seen | None: ...
    async def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterable[Seen]: ...


class Record:
    """What was read and written so far."""

    def __init__(self) -> None:
        self.seen: dict[bytes, Seen | None] = {}
        self.ranges: dict[tuple[bytes, bytes, bytes], list[Seen]] = {}
        self.steps: dict[bytes, dict[str, Any]] = {}  # the last one of each key

    def compare(self) -> list[dict[str, Any]]:
        """What still has to hold. Of a range: how many keys it has, and which change was the
        newest, or a key that came or went would not be noticed."""
        wanted: list[dict[str, Any]] = [
            {"key": key, "revision": 0 if seen is None else seen.revision}
            for key, seen in self.seen.items()]
        for (prefix, start, end), items in self.ranges.items():
            bounds = {"prefix": prefix, "start": start, "end": end}
            wanted += [{**bounds, "count": len(items)},
                       {**bounds, "newest": max((item.revision for item in items), default=0)}]
        return wanted

    def then(self) -> list[dict[str, Any]]:
        return list(self.steps.values())

    # --------------------------------------------------------------------- what a function writes
    def put(self, key: Bytes, value: Bytes, ttl: float | None, lease: Any) -> None:
        self.steps[as_bytes(key)] = {"put": {
            "key": as_bytes(key), "value": as_bytes(value),
            **({} if ttl is None else {"ttl": ttl}), **({} if lease is None else {"lease": lease})}}

    def delete(self, key: Bytes) -> None:
        self.steps[as_bytes(key)] = {"delete": {"key": as_bytes(key)}}

    # ------------------------------------------------------------------------- what it reads then
    def written(self, key: bytes) -> tuple[bytes | None] | None:
        """The value that it has written, in a tuple; None: it has not."""
        step = self.steps.get(key)
        return None if step is None else (step["put"]["value"] if "put" in step else None,)

    def merged(self, bounds: tuple[bytes, bytes, bytes]) -> list[tuple[bytes, bytes]]:
        """A range that was read, with what was written."""
        prefix, start, end = bounds
        found = {item.key: item.value for item in self.ranges[bounds]}
        for key, step in self.steps.items():
            if key.startswith(prefix) and key >= start and (not end or key < end):
                found.pop(key, None)
                if "put" in step:
                    found[key] = step["put"]["value"]
        return sorted(found.items())


class Transaction:
    """What the function of a blocking `transact` gets: a dict of the keys that it asks for. What it
    writes is written when it returns, all at one revision, if nothing that it read has changed."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._record = Record()

    def get(self, key: Bytes, default: Any = None) -> Any:
        """The value of the key as bytes, or `default`."""
        name = as_bytes(key)
        if (written := self._record.written(name)) is not None:
            return default if written[0] is None else written[0]
        if name not in self._record.seen:
            self._record.seen[name] = self._reader.entry(name)
        seen = self._record.seen[name]
        return default if seen is None else seen.value

    def __getitem__(self, key: Bytes) -> bytes:
        value: bytes | None = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: Bytes) -> bool:
        return self.get(key) is not None

    def items(self, prefix: Bytes = b"", start: Bytes = b"", *,
              end: Bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """(key, value) pairs of a range in key order."""
        bounds = as_bytes(prefix), as_bytes(start), as_bytes(end or b"")
        if bounds not in self._record.ranges:
            if are_apart(*bounds):
                return iter(())
            self._record.ranges[bounds] = list(self._reader.range(*bounds))
        return iter(self._record.merged(bounds))

    def put(self, key: Bytes, value: Bytes, *, ttl: float | None = None, lease: Any = None) -> None:
        """Sets the key; `ttl` and `lease` as of a put of the store."""
        self._record.put(key, value, ttl, lease)

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self._record.put(key, value, None, None)

    def __delitem__(self, key: Bytes) -> None:
        """No error where there is no such key."""
        self._record.delete(key)


class AsyncTransaction:
    """The same for the function of an awaited `transact`: its reads are awaited."""

    def __init__(self, reader: AsyncReader) -> None:
        self._reader = reader
        self._record = Record()

    async def get(self, key: Bytes, default: Any = None) -> Any:
        """The value of the key as bytes, or `default`."""
        name = as_bytes(key)
        if (written := self._record.written(name)) is not None:
            return default if written[0] is None else written[0]
        if name not in self._record.seen:
            self._record.seen[name] = await self._reader.entry(name)
        seen = self._record.seen[name]
        return default if seen is None else seen.value

    async def items(self, prefix: Bytes = b"", start: Bytes = b"", *,
                    end: Bytes | None = None) -> list[tuple[bytes, bytes]]:
        """(key, value) pairs of a range in key order."""
        bounds = as_bytes(prefix), as_bytes(start), as_bytes(end or b"")
        if bounds not in self._record.ranges:
            if are_apart(*bounds):
                return []
            self._record.ranges[bounds] = list(await self._reader.range(*bounds))
        return self._record.merged(bounds)

    def put(self, key: Bytes, value: Bytes, *, ttl: float | None = None, lease: Any = None) -> None:
        """Sets the key; `ttl` and `lease` as of a put of the engine."""
        self._record.put(key, value, ttl, lease)

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self._record.put(key, value, None, None)

    def __delitem__(self, key: Bytes) -> None:
        """No error where there is no such key."""
        self._record.delete(key)


class Attempt(NamedTuple, Generic[T]):
    """What a function came to: a result, or an exception, which counts only if what it read
    holds."""

    result: T | None
    error: Exception | None
    record: Record

    def end(self) -> T:
        if self.error is not None:
            raise self.error
        return self.result  # type: ignore[return-value]


Commit = Callable[[list[dict[str, Any]], list[dict[str, Any]]], T_co]  # of comparisons and steps


class Retries:
    """Paces the retries of one call.

    Calls of one process that have lost on the same key retry one at a time, in order. Against other
    processes a call backs off for a random time, which grows with each conflict.
    """

    def __init__(self, holder: object, timeout: float | None) -> None:
        self.holder, self.seconds = holder, RETRY_S if timeout is None else timeout
        self.conflicts = 0
        self.begun = self.ran_at = 0.0

    def turn(self, record: Record, make: Callable[[], Any], scope: object) -> Any:
        """After the first conflict: returns the lock that the retries need; else None."""
        self.conflicts += 1
        if self.conflicts > 1 or _retrying.get():  # a nested call must not wait for its caller
            return None
        contested = min(record.seen.keys() & record.steps, default=None) or next(
            iter([*record.seen, *record.ranges]), None)
        return _turns.setdefault((id(self.holder), scope, contested), Turn(make()))

    def pause(self) -> float:
        """Returns the seconds before the next run. Raises ConflictError when the time is over."""
        now = time.monotonic()
        if self.conflicts == 1:
            self.begun = now
            return 0.0
        if self.conflicts >= LEAST_RUNS and now > self.begun + self.seconds:
            raise ConflictError(f"the keys that the function reads were changed during each of its "
                                f"{self.conflicts} runs in {self.seconds:g} s: nothing was changed;"
                                " read less, retry later, or take a lock")
        longest = (now - self.ran_at) * 2 ** min(self.conflicts, 20)
        return _random.uniform(0, min(longest, LONGEST_PAUSE_S))


class Turn:
    """A lock, in an object that can be referred to weakly."""

    def __init__(self, lock: Any) -> None:
        self.lock = lock


_turns: weakref.WeakValueDictionary[object, Turn] = weakref.WeakValueDictionary()
_retrying = ContextVar("retrying", default=False)
_random = random.SystemRandom()  # a forked or seeded generator would make all pause alike
os.register_at_fork(after_in_child=_turns.clear)


def run(function: Callable[[Transaction], T], begin: Callable[[], tuple[Reader, bool]],
        commit: Callable[[list[dict[str, Any]], list[dict[str, Any]]], bool],
        retries: Retries) -> T:
    """`begin` gives a reader, and whether all that it reads is of one state. `commit` says whether
    the comparisons held; only then it has written. The function runs again only after they are
    known to have failed: whatever else goes wrong is the caller's, or a change would be made
    twice."""
    with ExitStack() as held:
        while True:
            retries.ran_at = time.monotonic()
            reader, one_state = begin()
            attempt = _attempt(function, Transaction(reader))
            if settled(attempt, one_state) or commit(*_of(attempt)):
                return attempt.end()
            if turn := retries.turn(attempt.record, threading.Lock, None):
                held.enter_context(turn.lock)
                held.callback(lambda kept: _retrying.set(False), turn)
                _retrying.set(True)
            time.sleep(retries.pause())


async def run_async(function: Callable[[AsyncTransaction], Awaitable[T]],
                    begin: Callable[[], Awaitable[tuple[AsyncReader, bool]]],
                    commit: Callable[[list[dict[str, Any]], list[dict[str, Any]]],
                                     Awaitable[bool]], retries: Retries) -> T:
    """The same, awaited."""
    import asyncio  # a blocking client does not load it

    async with AsyncExitStack() as held:
        while True:
            retries.ran_at = time.monotonic()
            reader, one_state = await begin()
            t = AsyncTransaction(reader)
            try:
                attempt = Attempt(await function(t), None, t._record)
            except Exception as error:
                attempt = Attempt(None, error, t._record)
            if settled(attempt, one_state) or await commit(*_of(attempt)):
                return attempt.end()
            if turn := retries.turn(attempt.record, asyncio.Lock, asyncio.get_running_loop()):
                await held.enter_async_context(turn.lock)
                held.callback(lambda kept: _retrying.set(False), turn)
                _retrying.set(True)
            await asyncio.sleep(retries.pause())


def _attempt(function: Callable[[Transaction], T], t: Transaction) -> Attempt[T]:
    try:
        result = function(t)
    except Exception as error:
        return Attempt(None, error, t._record)
    if isinstance(result, Awaitable):
        if hasattr(result, "close"):
            result.close()
        raise RequestError("the function is async, and this transact is not: nothing was changed; "
                           "give it a plain function")
    return Attempt(result, None, t._record)


def settled(attempt: Attempt[Any], one_state: bool) -> bool:
    """Is there nothing to write, and nothing that has to be compared?"""
    if attempt.error is not None or not attempt.record.steps:
        return one_state or len(attempt.record.compare()) < 2
    return False


def _of(attempt: Attempt[Any]) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """An exception writes nothing."""
    return attempt.record.compare(), [] if attempt.error is not None else attempt.record.then()
