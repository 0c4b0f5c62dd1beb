"""Reads and deletes a key in one commit, for `pop`. Run `make generate` after a change.

No other write can make that fail. But the value is then only in the response, and a deduplicated
retry has no results. A watch with previous values still has it, in the event of that commit.
"""

from __future__ import annotations

from collections.abc import Callable

from dengine._api.backend._async import AsyncBackend
from dengine._api.interfaces import AsyncWatch
from dengine._model.interrupts import ignoring_watch_timeout
from dengine.errors import Error, OutcomeUnknownError

EVENT_WAIT_S = 30.0  # for the watch, which may have to fail over


async def take(db: AsyncBackend, key: bytes, watch: Callable[[int], AsyncWatch]) -> bytes | None:
    """Delete the key and return its value, or None if it does not exist.

    `watch(revision)` returns a watch of the key that starts after that revision.
    """
    exists = {"key": key, "exists": True}
    operations = [{"get": {"key": key}}, {"delete": {"key": key}}]
    outcome = await db._commit(db._writes.txn([exists], operations, ()), None)
    if not outcome.succeeded:
        return None
    if outcome.results is not None:
        value: bytes = outcome.results[0]
        return value
    revision = outcome.revision
    with ignoring_watch_timeout(Error):
        async with watch(revision - 1) as events:
            event = await anext(events, None)
        if event is not None and event.revision == revision:
            [change] = event.changes
            if change.previous is not None:
                return change.previous
    raise OutcomeUnknownError(
        f"the key {key!r:.100} was deleted at revision {revision}, but the response with its value "
        f"was lost; a watch with since={revision - 1} and previous=True may still find it"
    )
