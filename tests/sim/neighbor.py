"""Connections between two simulated clusters that have the same cluster ID and node IDs.

They stand for wrong addresses and forgotten machines, and use the production handshake. The checks
of each cluster notice a foreign entry, a member that stops, and a cluster that no longer serves.
"""

from __future__ import annotations

import random

from dengine._core.node import status
from dengine._core.node.peer import Peer
from tests.sim.checks import Violation
from tests.sim.cluster import Cluster

TURN_US = 5_000  # the clusters run in turns of this length, and exchange their frames in between
DIAL_CHANCE = 0.3  # per turn
RESET_CHANCE = 0.005  # per turn and connection


class End:
    """One end of a connection: the transport of a node's Peer."""

    def __init__(self, cluster: Cluster, index: int, dialled: int = 0) -> None:
        self.cluster, self.index = cluster, index
        self.life = cluster.nodes[index].life
        self.sent = b""
        self.received = 0  # bytes of what the other end has sent
        self.is_closing = self.is_closed = False
        self.reasons: list[str] = []
        self.peer = Peer(
            cluster.nodes[index].driver,
            dialled,
            lambda _, reason: self.reasons.append(reason),
            self.on_up,
            lambda _: None,
        )
        self.peer.connection_made(self)

    def on_up(self, _: Peer, slot: int) -> None:
        self.cluster.count("other cluster: connected")
        self.cluster.vacate(self.index, slot)

    def write(self, data: bytes) -> None:
        self.sent += data

    def close(self) -> None:
        self.is_closing = True

    abort = close

    def get_extra_info(self, _: str) -> None:
        return None

    def set_write_buffer_limits(self, high: int) -> None:
        pass

    def receive_from(self, other: End) -> None:
        if self.cluster.nodes[self.index].life != self.life:
            self.is_closing = self.is_closed = True
        if self.is_closed or not self.cluster.is_running(self.index):
            return
        data, self.received = other.sent[self.received :], len(other.sent)
        if data:
            self.peer.data_received(data)
        if self.is_closing or other.is_closing:
            self.is_closing = self.is_closed = True
            self.peer.connection_lost(None)
        if data or self.is_closed:
            self.cluster.after_input(self.index)


class Neighbors:
    """Runs `second` along with `first`. With a seed, their nodes dial each other at random."""

    def __init__(self, first: Cluster, second: Cluster, seed: int | None = None) -> None:
        self.first, self.second = first, second
        self.random = None if seed is None else random.Random(seed)
        self.connections: list[tuple[End, End]] = []
        first.at(TURN_US, self.turn)

    def dial(self, cluster: Cluster, index: int, target: int) -> tuple[End, End]:
        """Let a node dial its peer `target`, and reach the other cluster's node with that ID."""
        other = self.second if cluster is self.first else self.first
        self.connections.append((End(cluster, index, target + 1), End(other, target)))
        return self.connections[-1]

    def turn(self) -> None:
        self.first.at(TURN_US, self.turn)
        self.second.run_for(TURN_US)
        if self.random and self.random.random() < DIAL_CHANCE:
            self.dial_at_random(self.random)
        for there, back in self.connections:
            if self.random and self.random.random() < RESET_CHANCE:
                there.close()
            back.receive_from(there)
            there.receive_from(back)
        self.connections = [
            (a, b) for a, b in self.connections if not (a.is_closed and b.is_closed)
        ]

    def dial_at_random(self, r: random.Random) -> None:
        cluster, other = r.sample((self.first, self.second), 2)
        index, target = r.randrange(len(cluster.nodes)), r.randrange(len(other.nodes))
        if index == target or not (cluster.is_running(index) and other.is_running(target)):
            return
        ours = status.report(cluster.nodes[index].driver)
        theirs = status.report(other.nodes[target].driver)
        if {*ours["incarnations"].values()} & {*theirs["incarnations"].values()}:
            raise Violation("a directory is a member of both clusters")
        if ours["formed"] and theirs["formed"] and target in cluster.members(index):
            self.dial(cluster, index, target)

    def separate(self) -> None:
        """Close all connections, and open no more."""
        self.random = None
        for there, _ in self.connections:
            there.close()
        assert self.first.run_until(lambda: not self.connections, 10_000_000)
