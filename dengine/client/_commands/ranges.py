"""Ranges of keys over HTTP: what is asked for, a page of them, and a stream of one state.

Decides how keys and values lie in an answer, and which stream is whole. Does not wait.
"""
from __future__ import annotations

import json
import sys
from binascii import a2b_base64
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Generic, NamedTuple, TypeVar
from urllib.parse import quote

from dengine import errors
from dengine._model.types import Bytes, Page, are_apart, as_bytes, check_limit
from dengine._recipes.transact import Seen
from dengine.client._commands.kv import Consistency, Request, check_policy
from dengine.client._connection import MALFORMED, Answer, Lost, Rest, WrongPort

T = TypeVar("T")
Pair = tuple[bytes, bytes]


class Bounds(NamedTuple):
    """Which keys, in which order; and by which policy they are read. An empty bound is none."""

    prefix: bytes
    start: bytes
    end: bytes
    limit: int | None
    reverse: bool
    consistency: Consistency | None

    @property
    def apart(self) -> bool:
        """No key can lie between them."""
        return are_apart(self.prefix, self.start, self.end)

    def path(self, **more: int) -> str:
        """`more`: what is asked for instead of keys and values."""
        of = self
        if self.apart:  # a node takes that for a mistake; in Python there is just nothing
            of = self._replace(prefix=b"", start=b"-", end=b"-")
        said: dict[str, bytes | str | int | None] = {
            "prefix": of.prefix, "start": of.start, "end": of.end,
            "limit": None if self.limit is None else str(self.limit),
            "reverse": int(self.reverse), "consistency": self.consistency, **more}
        fields = [f"{name}={quote(value if isinstance(value, bytes) else str(value), safe='')}"
                  for name, value in said.items() if value]
        return f"/kv?{'&'.join(fields)}" if fields else "/kv"


def bounds(prefix: Bytes, start: Bytes, end: Bytes | None, limit: int | None, reverse: bool,
           consistency: Consistency | None, most: int = sys.maxsize) -> Bounds:
    """Raises TypeError, and ValueError for a limit below 0 or above `most`."""
    check_limit(limit, most)
    check_policy(consistency)
    return Bounds(as_bytes(prefix), as_bytes(start), b"" if end is None else as_bytes(end), limit,
                  bool(reverse), consistency)


# -------------------------------------------------------------------------------------- requests
def page(wanted: Bounds) -> Request[Page]:
    return Request("GET", wanted.path(), "Accept: application/json\r\n", b"", _page)


def count(wanted: Bounds) -> Request[int]:
    return Request("GET", wanted.path(count=1), "Accept: application/json\r\n", b"",
                   lambda answer: int(json.loads(answer.body)["count"]))


def items(wanted: Bounds) -> Request[Rows[Pair]]:
    return _rows(wanted.path(), _pair)


def keys(wanted: Bounds) -> Request[Rows[bytes]]:
    return _rows(wanted.path(keys=1), lambda item: bytes_in(item, "key"))


def values(wanted: Bounds) -> Request[Rows[bytes]]:
    return _rows(wanted.path(), lambda item: bytes_in(item, "value"))


def entries(wanted: Bounds) -> Request[Rows[Seen]]:
    return _rows(wanted.path(), lambda item: Seen(*_pair(item), item["revision"]))


def _rows(path: str, pick: Callable[[Any], T]) -> Request[Rows[T]]:
    def rows(answer: Answer) -> Rows[T]:
        assert answer.rest is not None  # as was asked for
        return Rows(answer.rest, pick)

    return Request("GET", path, "Accept: application/x-ndjson\r\n",
                   b"", rows, streamed=True)


# -------------------------------------------------------------------------------------- answers
def _page(answer: Answer) -> Page:
    said = json.loads(answer.body)
    more = said.get("next") is not None or "next_base64" in said
    return Page([_pair(item) for item in said["items"]], int(said["revision"]),
                bytes_in(said, "next") if more else None)


def _pair(item: Any) -> Pair:
    return bytes_in(item, "key"), bytes_in(item, "value")


def bytes_in(item: Any, name: str) -> bytes:
    """As text where it is UTF-8, else in base64."""
    text = item.get(name)
    return a2b_base64(item[f"{name}_base64"]) if text is None else text.encode()


class Rows(Generic[T]):
    """What one state of the store has, a line for each key; the last line says its revision."""

    def __init__(self, rest: Rest, pick: Callable[[Any], T]) -> None:
        self._rest, self._pick = rest, pick
        self._here: deque[T] = deque()
        self._cut: list[bytes] = []  # the beginning of a line
        self._whole = False
        self.revision = 0  # of that state, once all is read
        self._over = ""  # why the node sends no more, although there is more
        self.fileno = rest.fileno

    def ready(self) -> bool:
        """Whether `next` can say something. If not: wait until something can be read."""
        while not self._here and not self._whole:
            if self._over:
                raise self.broken(self._over, "read it faster, or in parts with scan()")
            try:
                part = self._rest.part()
            except (Lost, WrongPort) as lost:
                raise self.broken(str(lost)) from None
            if part is None:
                return False
            if not part:
                raise self.broken("the answer has no end")
            try:
                self._take(part)
            except MALFORMED as error:
                raise self.broken("the response is malformed") from error
            if self._whole:
                with suppress(Lost, WrongPort):
                    self._rest.part()  # at the end of the response, this keeps the connection
                self._rest.close()
        return True

    def _take(self, part: bytes) -> None:
        first, *lines = part.split(b"\n")
        self._cut.append(first)
        for line in lines:
            self._line(b"".join(self._cut))
            self._cut = [line]

    def _line(self, line: bytes) -> None:
        said = json.loads(line)
        if "key" in said or "key_base64" in said:
            self._here.append(self._pick(said))
        elif "code" in said:  # the node does not keep this state any longer
            self._over = str(said.get("detail", said["code"])).partition(". ")[0]
        else:
            self._whole = True
            self.revision = int(said["revision"])

    def broken(self, why: str, advice: str = "read it again") -> errors.UnavailableError:
        self.close()
        return errors.UnavailableError(f"the rest of this range did not come: {why}; {advice}")

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        if self._here:
            return self._here.popleft()
        raise StopIteration

    def close(self) -> None:
        """There is no more. Gives the connection up, unless all was read."""
        self._here.clear()
        self._whole = True
        self._rest.close()
