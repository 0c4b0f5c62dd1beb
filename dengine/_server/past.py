"""Hands out the files of a node's past, and deletes them, for the health port and the socket."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from dengine._core.calls import writes
from dengine._core.node import control, status
from dengine._server import node_api
from dengine._system.clock import monotonic
from dengine.errors import Error, NoSpaceError, UnavailableError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._node.node import Node
    from dengine._node.past.files import Contents

DELETE_S = 60.0  # for the files to be deleted
POLL_S = 0.02
# This transaction changes nothing, because its comparison is never true. It still goes through the
# log, because it contains a write.
NO_CHANGE = [{"key": b"\0", "version": {"<": 0}}], [{"delete": {"key": b"\0"}}]


async def catch_up(engine: LocalEngine) -> bool:
    """Wait until this node has applied all acknowledged writes. Return False if it cannot."""
    try:
        await node_api.pin(engine, "linearizable")
    except Error:
        return False
    return True


async def describe(node: Node, engine: LocalEngine) -> Contents:
    return await node.past.describe(await catch_up(engine))


async def compact(node: Node, engine: LocalEngine) -> None:
    """Write a snapshot, and delete every older snapshot and entry. Raise Error on failure."""
    if status.report(node.driver)["disk_full"]:
        raise NoSpaceError("the disk is full, so this node has dropped what it can of its past")
    await node_api.pin(engine, "linearizable")
    index = control.start_segment(node.driver)
    # The newest segment is never deleted, so an entry is written to begin the new one.
    await node_api.commit(engine, writes.txn(*NO_CHANGE))
    await node.take_snapshot()
    end = monotonic() + DELETE_S
    while not control.drop_past(node.driver, index):
        if monotonic() > end:
            raise UnavailableError(
                "the old files are still in use, as for a snapshot that is being sent; retry later"
            )
        await asyncio.sleep(POLL_S)
