"""Range requests, and the decoders of their responses: JSON pages and NDJSON streams."""

from __future__ import annotations

from binascii import a2b_base64
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

import dengine
from dengine import errors
from dengine._model.arguments import RangeArguments, check_consistency, check_range, is_empty_range
from dengine._model.interrupts import pass_interrupt
from dengine._model.types import Bytes, Consistency, Page
from dengine.client._commands.kv import Request, escaped, member
from dengine.client._connection import (
    MALFORMED,
    Response,
    TransportError,
)

if TYPE_CHECKING:
    from dengine._api.transact import Read
    from dengine.client._commands.messages import Row

T = TypeVar("T")
Pair = tuple[bytes, bytes]


class Bounds(NamedTuple):
    """The arguments of a range read. Empty bounds are open."""

    prefix: bytes
    start: bytes
    end: bytes
    limit: int | None
    reverse: bool
    skip_locks: bool
    consistency: Consistency | None

    @property
    def is_empty(self) -> bool:
        """Whether no key can satisfy the bounds."""
        return is_empty_range(self.prefix, self.start, self.end)

    def path(self, more: str = "") -> str:
        """Return the request path. `more` adds query parameters, such as &count=1."""
        prefix, start, end, limit, reverse, skip_locks, consistency = self
        # A node would reject bounds that select nothing, so a valid empty range replaces them.
        if (start or end) and is_empty_range(prefix, start, end):
            prefix = b""
            start = end = b"-"
        query = "".join(
            (
                f"&prefix={escaped(prefix)}" if prefix else "",
                f"&start={escaped(start)}" if start else "",
                f"&end={escaped(end)}" if end else "",
                "" if limit is None else f"&limit={limit}",
                "&reverse=1" if reverse else "",
                "&skip_locks=1" if skip_locks else "",
                f"&consistency={consistency}" if consistency else "",
                more,
            )
        )
        return f"/kv?{query[1:]}" if query else "/kv"

    def request(
        self, result: Callable[[Response], T], more: str = "", *, streamed: bool = False
    ) -> Request[T]:
        """Return a read of this range, as one JSON object or as a stream of lines."""
        accept = f"Accept: {'application/x-ndjson' if streamed else 'application/json'}\r\n"
        is_eventual = self.consistency == "eventual"
        return Request(
            "GET", self.path(more), accept, b"", result, streamed=streamed, is_eventual=is_eventual
        )


def bounds(
    prefix: Bytes,
    start: Bytes,
    end: Bytes | None,
    limit: int | None,
    reverse: bool,
    consistency: Consistency | None,
) -> Bounds:
    """Validate the arguments of a range read and return its Bounds."""
    return bounds_of(check_range(prefix, start, end, limit, reverse), consistency)


def bounds_of(checked: RangeArguments, consistency: Consistency | None) -> Bounds:
    """The same for a range that has been validated already."""
    check_consistency(consistency)
    return Bounds(*checked, consistency)


# -------------------------------------------------------------------------------------- requests
def page(selected: Bounds) -> Request[Page]:
    return selected.request(_page)


def count(selected: Bounds) -> Request[int]:
    return selected.request(member("count", int), "&count=1")


def items(selected: Bounds) -> Request[Rows[Pair]]:
    return rows("items", selected, Rows)


def keys(selected: Bounds) -> Request[Rows[bytes]]:
    return rows("keys", selected, Rows)


def entries(selected: Bounds) -> Request[Rows[Read]]:
    return rows("entries", selected, Rows)


def rows(part: str, selected: Bounds, decoder: Callable[..., Rows[Any]]) -> Request[Rows[Any]]:
    """Return a streamed read. `decoder` takes the arguments of Rows."""
    more = "&keys=1" if part == "keys" else ""
    return selected.request(partial(decoder, CONVERTERS[part]), more, streamed=True)


# ------------------------------------------------------------------------------------ responses
def messages() -> Any:
    """Return the module `messages`, which loads msgspec."""
    return dengine.client._commands.messages


def _page(response: Response) -> Page:
    page = messages().decode_page(response.body)
    rest = page.next_base64 if page.next is None else page.next.encode()
    return Page(_pairs(page.items), page.revision, rest)


def _pairs(rows: list[Row]) -> list[Pair]:
    return [(r.key_base64 or r.key.encode(), r.value_base64 or r.value.encode()) for r in rows]


def _entries(rows: list[Row]) -> list[Read]:
    return [
        (r.key_base64 or r.key.encode(), r.value_base64 or r.value.encode(), int(r.revision))
        for r in rows
    ]


CONVERTERS: dict[str, Callable[[list[Row]], list[Any]]] = {
    "items": _pairs,
    "keys": lambda rows: [r.key_base64 or r.key.encode() for r in rows],
    "values": lambda rows: [r.value_base64 or r.value.encode() for r in rows],
    "entries": _entries,
}


def bytes_in(item: Mapping[str, str], name: str) -> bytes:
    """Return the field `name` as bytes. It is sent as text if it is UTF-8, otherwise as base64."""
    text = item.get(name)
    return a2b_base64(item[f"{name}_base64"]) if text is None else text.encode()


class Rows(Generic[T]):
    """Decodes a streamed range without blocking: one line per key, then one with the revision."""

    def __init__(self, convert: Callable[[list[Row]], list[T]], response: Response) -> None:
        self._stream = response.stream
        self._convert = convert
        self._items: deque[T] = deque()
        self._partial: list[bytes] = []  # the start of an incomplete line
        self._complete = False  # the last line has arrived
        self.has_items = False  # known once `ready` is true
        self.revision = 0  # known once the stream is complete
        self._refusal = ""  # why the node ended the stream early
        self._aborted = ""  # why no more rows can be read
        self.fileno = self._stream.fileno
        self.put_back = self._items.extend
        self.take = self._items.popleft
        self.has_pairs = convert is _pairs

    def ready(self) -> bool:
        """Return whether a row or the end has arrived. If not, wait until `fileno` is readable."""
        while not self._items and not self._complete:
            if self._aborted:
                advice = (
                    "read it faster, or in pages with scan()" if self._refusal else "read it again"
                )
                raise self.fail(self._aborted, advice)
            # This stays set if an exception interrupts the read, which may have lost rows.
            self._aborted = "an exception ended the last read"
            try:
                if (part := self._stream.read_chunk()) is not None:
                    self._parse(part)
            except TransportError as lost:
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
            with suppress(TransportError):
                if self._stream.read_chunk() is None:
                    return bool(self._items)
            self._stream.close()
        return True

    def is_exhausted(self) -> bool:
        return self._complete and not self._items

    def _parse(self, part: bytes) -> None:
        lines, newline, rest = part.rpartition(b"\n")
        if newline:
            rows = messages().decode_rows(b"".join([*self._partial, lines]))
            self._partial.clear()
            last = rows.pop() if rows[-1].key is None and not rows[-1].key_base64 else None
            self._add(rows)
            if last is not None and last.code is not None:  # the node no longer keeps this revision
                self._refusal = str(last.detail or last.code).partition(". ")[0]
            elif last is not None:
                self.revision = int(last.revision)
                self._complete = True
        self._partial.append(rest)

    def _add(self, rows: list[Row]) -> None:
        self._items.extend(self._convert(rows))
        if rows:
            self.has_items = True

    def fail(self, why: str, advice: str = "read it again") -> errors.UnavailableError:
        self.close()
        return errors.UnavailableError(f"the range read was interrupted: {why}")._advise(advice)

    def close(self) -> None:
        """End the iteration. The connection is aborted unless the response was read in full."""
        self._items.clear()
        if not self._complete:
            # A range that was closed early is not known to be empty.
            self.has_items = True
        self._complete = True
        self._stream.close()
