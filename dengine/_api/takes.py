"""Reads and deletes a key in one commit, for `pop`.

`pop` does so only after three conflicts. A conditional delete is safer, since the caller has the
value before the key is gone.

No other write can make that commit fail. But the value is then only in the response, and a
deduplicated retry has no results. A watch with previous values still has it, in the event of that
commit, so a client opens its watch first.

The coroutines suspend only for an async backend; see blocking.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from dengine._api.blocking import resolve
from dengine._api.interfaces import AsyncWatch, Watch
from dengine._model.interrupts import ignoring_watch_timeout
from dengine._model.names import masked
from dengine._model.types import Event
from dengine.errors import Error, OutcomeUnknownError

if TYPE_CHECKING:
    from dengine._api.backend._async import AsyncBackend
    from dengine._api.backend._sync import Backend

EVENT_WAIT_S = 30.0  # timeout of the watch, which may have to fail over


async def take(
    db: Backend | AsyncBackend, key: bytes, watch: Callable[[int], Watch | AsyncWatch]
) -> bytes | None:
    """Delete the key and return its value, or None if it does not exist.

    `watch(revision)` returns a watch of the key that starts after that revision.
    """
    exists = {"key": key, "exists": True}
    operations = [{"get": {"key": key}}, {"delete": {"key": key}}]
    outcome = await resolve(db._commit(db._writes.txn([exists], operations, ()), None))
    if not outcome.succeeded:
        return None
    if outcome.results is not None:
        value: bytes = outcome.results[0]
        return value
    revision = outcome.revision
    with ignoring_watch_timeout(Error):
        event = await first_event(watch(revision - 1))
        if event is not None and event.revision == revision:
            [change] = event.changes
            if change.previous is not None:
                return change.previous
    name = masked(key.decode(errors="backslashreplace"))
    raise OutcomeUnknownError(
        f"the key {name!r:.100} was deleted at revision {revision}, but the response with its "
        f"value was lost; a watch with since={revision - 1} and previous=True may still find it"
    )


async def first_event(watch: Watch | AsyncWatch) -> Event | None:
    """Wait for one event, and close the watch."""
    if isinstance(watch, AsyncWatch):
        async with watch:
            return await anext(watch, None)
    with watch:
        return next(watch, None)
