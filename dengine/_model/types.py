"""Types that the embedded store and the clients share. Loads nothing of the core."""
from __future__ import annotations

from collections.abc import Awaitable
from operator import index
from typing import Any, NamedTuple

from dengine import errors
from dengine.errors import ArgumentError

Bytes = bytes | bytearray | memoryview | str  # a key or a value; text is taken as UTF-8
PAGE_ITEMS = 1000  # items of a page, where no limit is given
MOST_ITEMS = 10_000  # items of any page
PAGE_BYTES = 1 << 20  # of keys and values: a page ends with the item that reaches them


def check_limit(limit: int | None, most: int) -> None:
    """Raises TypeError, and ArgumentError for one below 0 or above `most`."""
    if limit is not None and not 0 <= index(limit) <= most:
        raise ArgumentError(f"limit is None or a number from 0 to {most}, not {limit}")


def are_apart(prefix: bytes, start: bytes, end: bytes) -> bool:
    """Can no key lie between these bounds? An empty one is none."""
    return (start > prefix and not start.startswith(prefix)) or (
        b"" < end <= max(prefix, start))


class Page(NamedTuple):
    """Some items of a range in their order, all of one state of the store.

    `revision` is that of the store. `next` is where the rest begins: the `start` of the next page
    or, in reverse, its `end`. It is None where nothing is left.
    """

    items: list[tuple[bytes, bytes]]
    revision: int
    next: bytes | None


class Item(NamedTuple):
    """A key's value; the revisions that made it and that changed it last; how often it was written
    since it was made; the lease that it ends with, and for how many seconds that is left: both None
    where the key stays."""

    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int | None
    remaining: float | None


Found = tuple[bytes, int, int, int, int | None, int | None]


def item_of(found: Found | None) -> Item | None:
    """As the core tells it, in ms."""
    if found is None:
        return None
    ms = found[-1]
    return Item(*found[:5], None if ms is None else ms / 1000)


async def awaited_item(found: Awaitable[Found | None]) -> Item | None:
    return item_of(await found)


def as_bytes(text: Bytes) -> bytes:
    """Raises TypeError for all that is neither."""
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, (bytes, bytearray, memoryview)):
        return bytes(text)
    raise TypeError(f"keys and values are bytes or str, not {type(text).__name__}: nothing was "
                    "changed; make text of it with str() or json.dumps()")


def fence_of(fence: Any) -> tuple[bytes, int]:
    """The name of a lock and the token of its holder. Raises RequestError."""
    match getattr(fence, "fence", fence):
        case name, int(token) if token > 0 and not isinstance(token, bool):
            return as_bytes(name), token
    raise errors.RequestError(f"fence is {fence!r:.60}: nothing was changed; give a lock that is "
                              "held, or its name and token")
