"""All that a node knows of one key."""
from __future__ import annotations

from collections.abc import Awaitable
from typing import NamedTuple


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
