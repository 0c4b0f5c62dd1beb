"""The responses of a node to the calls of an attached process, where they have several fields."""

from __future__ import annotations

from typing import Any, Generic, NamedTuple, TypeVar

from msgspec import Struct

from dengine._model.names import is_lock
from dengine._model.types import Page

T = TypeVar("T")


class StoreState(NamedTuple):
    """The response to "state"."""

    revision: int
    keys: int


class Role(NamedTuple):
    """The response to "role"."""

    leader: int  # 0 while none is known
    is_leader: bool


class PinnedTree(NamedTuple):
    """Where a pin is in the node's memory. See _core/store/published.pxd."""

    serial: int
    root: int  # an address in the node's process
    extent: int  # the tree is in this many bytes at the start of the memory file


class RowPage(Struct, Generic[T], array_like=True):
    """The response to "page"."""

    rows: list[T]
    bound: bytes | None  # where the rest of the range starts, or in reverse ends
    is_last: bool
    tree: PinnedTree | None = None  # only if the reader can use it


class FirstPage(Struct, Generic[T], array_like=True):
    """The response to "first_page"."""

    revision: int
    count: int
    page: RowPage[T]


def page_of(message: list[Any], skip_locks: bool) -> Page:
    """Convert the response to "scan", whose pairs arrive as lists."""
    rows, revision, bound = message
    return Page([(k, v) for k, v in rows if not (skip_locks and is_lock(k))], revision, bound)
