"""Changes the members of a cluster through its leader, and waits for the outcome."""

from __future__ import annotations

import asyncio
import contextlib

from dengine._core.node import change, status
from dengine._node.connections import CONNECT_S, Connections
from dengine._node.join import identify
from dengine._system.addresses import shown_address
from dengine.config._schema import is_address
from dengine.errors import (
    OutcomeUnknownError,
    RequestError,
    UnavailableError,
)

POLL_S = 0.02
CHANGE_S = 10.0  # timeout for committing a membership change
BIND_S = 2.0  # for a running learner to connect, once the wait before dialling it is over


async def change_members(
    own: Connections, what: str, node: int, address: str = "", *, promote: bool = False
) -> None:
    """Add, promote, remove or replace a member, and wait until the change is committed.

    A learner is promoted later, once it has caught up. RequestError and UnavailableError mean
    that nothing was changed, and OutcomeUnknownError that the change may still take effect.
    """
    if what == "add" and not is_address(address):
        raise RequestError(f"{shown_address(address)!r} is not a valid address; use host:port")
    await commit_change(own, what, node, address, promote=promote)
    if what == "add" and await has_unknown_data(own, node, address):
        problem = (
            f"the node at {address} has data that this cluster cannot identify; first check "
            "that address, which may belong to another cluster; only if it is right, restart "
            "the node with an empty directory and `join = true`"
        )
        try:
            await commit_change(own, "remove", node)
        except (RequestError, UnavailableError, OutcomeUnknownError):
            raise OutcomeUnknownError(f"{problem}; see `dengine member list`") from None
        raise RequestError(f"node {node} was not added: {problem}, and add it again")


async def has_unknown_data(own: Connections, node: int, address: str) -> bool:
    """Return whether a new learner is running with data, and the core does not accept it."""
    hello = await identify(own.identity, address, CONNECT_S)
    if hello is None or hello["last"] == hello["config"] == 0:
        return False
    until = own.loop.time() + 2 * own.min_timeout_s + BIND_S
    while node not in status.report(own.driver)["incarnations"]:
        if own.loop.time() > until:
            return True
        await asyncio.sleep(POLL_S)
    return False


async def commit_change(
    own: Connections, what: str, node: int, address: str = "", *, promote: bool = False
) -> None:
    change.change(own.driver, what, node, address.encode(), promote)
    began = status.report(own.driver)["term"]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CHANGE_S):
            while status.report(own.driver)["role"] == "leader" and (
                status.report(own.driver)["term"] == began
            ):
                if status.is_settled(own.driver):
                    return
                await asyncio.sleep(POLL_S)
    raise OutcomeUnknownError(
        f"node {own.id} started to {what} node {node} but could not commit the change; it "
        "may or may not take effect; see `dengine member list`"
    )
