"""Keeps a node that is the only member in its log from serving next to another cluster.

Such a node needs no votes, so clients of the same addresses would reach two leaders with different
data. Its directory may be a restored backup, or a copy from before its cluster grew. Findings go
into `meta`, because a supervisor restarts the node, perhaps while the other nodes are down.

A node that has served records no peer with another cluster ID, and a running one does not ask
again. Both clusters may have acknowledged writes, and only the operator knows which should stop: an
old node that boots must not end the restored cluster.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from enum import Enum, auto
from typing import TYPE_CHECKING

from dengine._core.node import control, status
from dengine._core.node.peer import Peer, decode_hello
from dengine._node.join import NO_NODE, Hello, identify
from dengine.config._schema import LEARNER
from dengine.errors import FormatError

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._security.tls import Identity
    from dengine.config import Config

LISTEN_S = 5.0  # for the queries of empty nodes, which repeat them twice a second


class Verdict(Enum):
    SERVE = auto()
    OUTDATED = auto()  # the directory is a copy from before its cluster grew
    BOTH_HAVE_SERVED = auto()  # refuse this start only, since either may have the data to keep
    RIVALS = auto()  # refuse every start, until the rivals have shown that they are empty


def decide(
    *,
    grown: bool = False,
    foreign: bool = False,
    recorded: bool = False,
    awaited: bool = False,
    has_unique_id: bool = False,
    has_served: bool = False,
) -> Verdict:
    """Decide whether a sole member may serve.

    Args:
        grown: A peer has this cluster's ID and a newer configuration.
        foreign: This node is configured to join, and a peer runs another cluster.
        recorded: An earlier start found rivals.
        awaited: One of those has not shown yet that it is empty.
        has_unique_id: No other cluster can have this one's ID.
        has_served: This directory has served requests.
    """
    if grown:
        return Verdict.OUTDATED if has_unique_id else Verdict.RIVALS
    if not (foreign or awaited):
        return Verdict.SERVE
    return Verdict.BOTH_HAVE_SERVED if has_served and not recorded else Verdict.RIVALS


class SoleMember:
    """The checks of such a node. A *rival* is a configured peer that runs another cluster."""

    def __init__(self, config: Config, identity: Identity | None, driver: Driver) -> None:
        self._cluster = config.cluster
        self._identity = identity
        self._driver = driver
        self._own = status.identity(driver)
        self._has_unique_id = self._own["cluster"] == self._own["incarnation"]  # a random one
        self._addresses = {member.id: member.address for member in config.cluster.peers}
        self._recorded = control.rivals(driver) & self._addresses.keys()
        # The recorded rivals that have not yet shown that they are empty.
        self._awaited = set(self._recorded)
        self._all_empty = asyncio.Event()
        self._querying: asyncio.Task[None] | None = None

    @property
    def responds(self) -> bool:
        """Whether to respond to queries. A refused node must not get a serving one refused."""
        return not self._awaited

    async def check(self) -> None:
        """Raise FormatError or CorruptionError unless the node may serve."""
        if self._awaited:
            with suppress(TimeoutError):
                async with asyncio.timeout(LISTEN_S):
                    await self._all_empty.wait()
        awaited = set(self._awaited)
        grown, foreign = await self._query_peers()
        if self._cluster.me.role != LEARNER:
            foreign = set()
        verdict = decide(
            grown=bool(grown),
            foreign=bool(foreign),
            recorded=bool(self._recorded),
            awaited=bool(awaited),
            has_unique_id=self._has_unique_id,
            has_served=bool(self._own["has_served"]),
        )
        if verdict is Verdict.OUTDATED:
            self._driver.stop_outdated(min(grown))
        if self._driver.core.failed is not None:
            raise self._driver.core.failed
        running = grown | foreign
        if verdict is Verdict.SERVE:
            control.record_serving(self._driver)
        elif verdict is Verdict.BOTH_HAVE_SERVED:
            raise self._refusal(
                running,
                "is running in another cluster; this node has served requests too, so keep both "
                "directories until you know which data you need; to use this one, stop the other "
                "nodes, or correct cluster.initial_cluster",
            )
        else:
            control.record_rivals(self._driver, self._recorded | running)
            raise self._refusal(
                running or awaited,
                f"{'is' if running else 'was'} running in another cluster; if that has the data "
                "that you need, move this directory away, start with `join = true`, and run "
                f"`dengine member replace {self._cluster.node_id}` (or `add`); to use this data "
                "instead, stop all other nodes and move their directories away, and only then "
                "start them with `join = true`, or restore again; if they are unrelated, remove "
                "them from cluster.initial_cluster",
            )

    def on_hello(self, hello: Hello) -> None:
        """Learn from a node that has dialled this one."""
        if hello["to"] != self._cluster.node_id:
            return
        if hello["cluster"] == hello["last"] == 0:
            self._awaited.discard(hello["node"])
            if not self._awaited:
                self._all_empty.set()
        elif self._is_newer(hello) and self._has_unique_id:
            self._driver.stop_outdated(hello["node"])
        elif self._is_newer(hello) and (self._querying is None or self._querying.done()):
            # Other clusters may have the same ID, so believe only the configured addresses.
            self._querying = asyncio.create_task(self._stop_if_grown())

    def close(self) -> None:
        if self._querying is not None:
            self._querying.cancel()

    async def _stop_if_grown(self) -> None:
        grown, _ = await self._query_peers()
        if grown:
            self._driver.stop_outdated(min(grown))

    async def _query_peers(self) -> tuple[set[int], set[int]]:
        """Return the peers that have a newer configuration, and those with another cluster ID."""
        queries = (identify(self._identity, address) for address in self._addresses.values())
        grown, foreign = set(), set()
        for node, hello in zip(self._addresses, await asyncio.gather(*queries), strict=True):
            if hello and self._is_newer(hello):
                grown.add(node)
            elif hello and hello["cluster"] != self._own["cluster"]:
                # A peer with an empty log has no data of that cluster. It has only learned the ID
                # from a node that has since been forgotten.
                is_empty = hello["last"] == 0
                if not (is_empty and self._own["has_served"]):
                    foreign.add(node)
        return grown, foreign

    def _is_newer(self, hello: Hello) -> bool:
        # Read the identity again, since this node may have added a member in the meantime.
        own = status.identity(self._driver)
        return hello["cluster"] == own["cluster"] and hello["config"] > own["config"]

    def _refusal(self, rivals: set[int], text: str) -> FormatError:
        node = min(rivals)
        return FormatError(
            f"{self._cluster.db_root_dir} holds a single-node cluster, but node {node} at "
            f"{self._addresses[node]} {text}"
        )


class QueryOnlyPeer(Peer):
    """An accepted connection of a sole member. It responds only to `identify`.

    Empty nodes get no cluster id until a member is added, so that a restore can be repeated.
    """

    member: SoleMember
    received = b""

    def data_received(self, data: bytes) -> None:
        self.received += data
        try:
            if (hello := decode_hello(self.received)) is None:
                return
        except ValueError:
            self.abort()
            return
        node = hello["node"]
        if node == NO_NODE and hello["cluster"] == 0 and self.member.responds:
            super().data_received(self.received)
            return
        if node != NO_NODE and not (self.authenticate and self.authenticate(self.transport, node)):
            self.member.on_hello(hello)
        self.abort()
