"""Callbacks for tasks and futures that nobody may await. A Store does not load asyncio."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio


def release_cancellation(task: asyncio.Future[Any]) -> None:
    """Take the CancelledError from a finished task, as awaiting it would.

    Until then the task keeps that error, whose traceback has frames that refer to the task.
    """
    from asyncio import CancelledError

    if task.cancelled():
        with suppress(CancelledError):
            task.result()
