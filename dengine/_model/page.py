"""A page of a range, and how large one is. Clients have pages too, so this loads little."""
from __future__ import annotations

from operator import index
from typing import NamedTuple

from dengine.errors import ArgumentError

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
