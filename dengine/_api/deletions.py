"""Deletes a range of any size in several commits. The caller says how to make each of them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from dengine._api.blocking import resolve
from dengine._api.many import Progress
from dengine.errors import Error, LeaseLostError

DELETE_CHUNK = 10_000  # maximum keys that one log entry deletes


async def delete_in_chunks(delete: Callable[[int], int | Awaitable[int]], limit: int | None) -> int:
    """Delete up to `limit` keys, and return their number.

    `delete(n)` deletes the first n keys of the range, and returns their number or an awaitable of
    it. It also rejects an invalid limit.
    """
    deleted = 0
    try:
        while limit is None or (isinstance(limit, int) and limit - deleted > DELETE_CHUNK):
            count = await resolve(delete(DELETE_CHUNK))
            deleted += count
            if count < DELETE_CHUNK:
                return deleted
        return deleted + await resolve(delete(limit - deleted if deleted else limit))
    except Error as error:
        if deleted and isinstance(error, LeaseLostError):
            raise LeaseLostError(
                f"the lock was lost after {deleted} keys of the range were deleted; acquire it "
                "again to delete the rest"
            ) from error
        if deleted:
            raise Progress("deleted", deleted).failure(error) from error
        raise
