"""Ranges without the keys of locks, from a node of release 0.10.

Such a node leaves them out only when it counts, and only without a limit.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._model.names import is_lock
from dengine._model.types import Page
from dengine.client._commands import ranges
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import Bounds, Rows
from dengine.client._connection import Response

if TYPE_CHECKING:
    from dengine.client._commands.messages import Row

T = TypeVar("T")


def page(selected: Bounds) -> Request[Page]:
    def result(response: Response) -> Page:
        found = whole.result(response)
        return found._replace(items=[each for each in found.items if not is_lock(each[0])])

    whole = ranges.page(selected._replace(skip_locks=False))
    return whole._replace(result=result)


def count(selected: Bounds) -> Request[int]:
    def result(response: Response) -> int:
        found = whole.result(response)
        return found if selected.limit is None else min(found, selected.limit)

    whole = ranges.count(selected._replace(limit=None))
    return whole._replace(result=result)


def rows(part: str, selected: Bounds) -> Request[Rows[Any]]:
    whole = selected._replace(limit=None, skip_locks=False)
    return ranges.rows(part, whole, partial(FilteredRows, selected.limit))


class FilteredRows(Rows[T]):
    """Ends the stream once it has had enough keys that are not those of locks."""

    def __init__(
        self, limit: int | None, convert: Callable[[list[Row]], list[T]], response: Response
    ) -> None:
        super().__init__(convert, response)
        self._left = limit

    def _add(self, rows: list[Row]) -> None:
        rows = [row for row in rows if not is_lock(row.key_base64 or row.key.encode())]
        super()._add(rows[: self._left])
        if self._left is not None:
            self._left = max(self._left - len(rows), 0)
            if not self._left:
                self._complete = True
                self._stream.close()
