"""Range requests, and the decoders of their responses: JSON pages and NDJSON streams."""

from __future__ import annotations

import json
from binascii import a2b_base64
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Generic, NamedTuple, TypeVar
from urllib.parse import quote

from dengine import errors
from dengine._model.arguments import check_consistency, check_range, is_empty_range
from dengine._model.interrupts import pass_interrupt
from dengine._model.types import Bytes, Consistency, Page
from dengine._recipes.transact import KeyValue
from dengine.client._commands.kv import Request
from dengine.client._connection import (
    MALFORMED,
    Response,
    ResponseStream,
    TransportError,
    WrongPort,
)

T = TypeVar("T")
Pair = tuple[bytes, bytes]


class Bounds(NamedTuple):
    """The arguments of a range read. Empty bounds are open."""

    prefix: bytes
    start: bytes
    end: bytes
    limit: int | None
    reverse: bool
    consistency: Consistency | None

    @property
    def is_empty(self) -> bool:
        """Whether no key can satisfy the bounds."""
        return is_empty_range(self.prefix, self.start, self.end)

    def path(self, **more: int) -> str:
        """Return the request path. `more` adds query parameters, such as count=1."""
        of = self
        if self.is_empty:  # a node rejects contradictory bounds
            of = self._replace(prefix=b"", start=b"-", end=b"-")
        data: dict[str, bytes | str | int | None] = {
            "prefix": of.prefix,
            "start": of.start,
            "end": of.end,
            "limit": None if self.limit is None else str(self.limit),
            "reverse": int(self.reverse),
            "consistency": self.consistency,
            **more,
        }
        fields = [
            f"{name}={quote(value if isinstance(value, bytes) else str(value), safe='')}"
            for name, value in data.items()
            if value
        ]
        return f"/kv?{'&'.join(fields)}" if fields else "/kv"


def bounds(
    prefix: Bytes,
    start: Bytes,
    end: Bytes | None,
    limit: int | None,
    reverse: bool,
    consistency: Consistency | None,
) -> Bounds:
    """Validate the arguments of a range read and return its Bounds."""
    checked = check_range(prefix, start, end, limit, reverse)
    check_consistency(consistency)
    return Bounds(*checked, consistency)


# -------------------------------------------------------------------------------------- requests
def page(selected: Bounds) -> Request[Page]:
    return Request("GET", selected.path(), "Accept: application/json\r\n", b"", _page)


def count(selected: Bounds) -> Request[int]:
    return Request(
        "GET",
        selected.path(count=1),
        "Accept: application/json\r\n",
        b"",
        lambda response: int(json.loads(response.body)["count"]),
    )


def items(selected: Bounds) -> Request[Rows[Pair]]:
    return _rows(selected.path(), _pair)


def keys(selected: Bounds) -> Request[Rows[bytes]]:
    return _rows(selected.path(keys=1), lambda item: bytes_in(item, "key"))


def values(selected: Bounds) -> Request[Rows[bytes]]:
    return _rows(selected.path(), lambda item: bytes_in(item, "value"))


def entries(selected: Bounds) -> Request[Rows[KeyValue]]:
    return _rows(selected.path(), lambda item: KeyValue(*_pair(item), item["revision"]))


def _rows(path: str, decode: Callable[[Any], T]) -> Request[Rows[T]]:
    def rows(response: Response) -> Rows[T]:
        assert response.stream is not None  # the request is streamed
        return Rows(response.stream, decode)

    return Request("GET", path, "Accept: application/x-ndjson\r\n", b"", rows, streamed=True)


# ------------------------------------------------------------------------------------ responses
def _page(response: Response) -> Page:
    data = json.loads(response.body)
    more = data.get("next") is not None or "next_base64" in data
    return Page(
        [_pair(item) for item in data["items"]],
        int(data["revision"]),
        bytes_in(data, "next") if more else None,
    )


def _pair(item: Any) -> Pair:
    return bytes_in(item, "key"), bytes_in(item, "value")


def bytes_in(item: Any, name: str) -> bytes:
    """Return the field `name` as bytes. It is sent as text if it is UTF-8, otherwise as base64."""
    text = item.get(name)
    return a2b_base64(item[f"{name}_base64"]) if text is None else text.encode()


class Rows(Generic[T]):
    """Decodes a streamed range without blocking: one line per key, then one with the revision."""

    def __init__(self, stream: ResponseStream, decode: Callable[[Any], T]) -> None:
        self._stream, self._decode = stream, decode
        self._items: deque[T] = deque()
        self._partial: list[bytes] = []  # the start of an incomplete line
        self._complete = False  # the last line has arrived
        self.has_items = False  # known once `ready` is true
        self.revision = 0  # known once the stream is complete
        self._refusal = ""  # why the node ended the stream early
        self._aborted = ""  # why no more rows can be read
        self.fileno, self.put_back = stream.fileno, self._items.extend
        self.has_pairs = decode is _pair

    def ready(self) -> bool:
        """Return whether `next` can be called. If not, wait until `fileno` is readable."""
        while not self._items and not self._complete:
            if self._aborted:
                advice = (
                    "read it faster, or in pages with scan()" if self._refusal else "read it again"
                )
                raise self.fail(self._aborted, advice)
            self._aborted = "an exception ended the last read"  # which may have taken rows with it
            try:
                if (part := self._stream.read_chunk()) is not None:
                    self._parse(part)
            except (TransportError, WrongPort) as lost:
                raise self.fail(str(lost)) from None
            except MALFORMED as error:
                pass_interrupt(error)
                raise self.fail("the response is malformed") from error
            self._aborted = self._refusal
            if part is None:
                return False
            if not part:
                raise self.fail("the response is truncated")
        if self._complete and self._stream.connection is not None:
            # The end of the body may lag behind. Reading it makes the connection reusable.
            with suppress(TransportError, WrongPort):
                if self._stream.read_chunk() is None:
                    return bool(self._items)
            self._stream.close()
        return True

    def is_exhausted(self) -> bool:
        return self._complete and not self._items

    def _parse(self, part: bytes) -> None:
        first, *lines = part.split(b"\n")
        self._partial.append(first)
        for line in lines:
            self._parse_line(b"".join(self._partial))
            self._partial = [line]

    def _parse_line(self, line: bytes) -> None:
        data = json.loads(line)
        if "key" in data or "key_base64" in data:
            self._items.append(self._decode(data))
            self.has_items = True
        elif "code" in data:  # the node no longer keeps this revision
            self._refusal = str(data.get("detail", data["code"])).partition(". ")[0]
        else:
            self._complete = True
            self.revision = int(data["revision"])

    def fail(self, why: str, advice: str = "read it again") -> errors.UnavailableError:
        self.close()
        return errors.UnavailableError(f"the range read was interrupted: {why}; {advice}")

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        if self._items:
            return self._items.popleft()
        raise StopIteration

    def close(self) -> None:
        """End the iteration. The connection is aborted unless the response was read in full."""
        self._items.clear()
        self.has_items |= not self._complete  # it is not known to be empty
        self._complete = True
        self._stream.close()
