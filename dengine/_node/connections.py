"""Keeps a node connected to its peers: listens, dials, checks certificates and pings.

Each pair of nodes has two connections. The second is for bulk data, such as snapshots.

A peer's certificate must match its configured host. One CA may sign for both nodes and clients, and
any client could otherwise pose as a node.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import re
from typing import TYPE_CHECKING

from dengine._core.node import status
from dengine._core.node.peer import Peer
from dengine._node import ports, resolver
from dengine._node.diagnostics import Diagnostics
from dengine._node.sole_member import QueryOnlyPeer, SoleMember
from dengine._node.transport import HANDSHAKE_S, dial, listen
from dengine._security.tls import hosts_in, is_for, is_of_node
from dengine.config._schema import split_address
from dengine.errors import ConfigError

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence

    from dengine._core.node.driver import Driver
    from dengine._model.node_status import MemberStatus
    from dengine._node.transport import Listener, TlsOptions
    from dengine._security.tls import Identity
    from dengine.config import Config

log = logging.getLogger("dengine.node")

CONNECT_S = 1.0  # timeout for the TCP connection; short, so that a returning host is soon reached
MAX_PENDING = 64  # maximum connections that have not completed the handshake
LISTEN_RETRY_S = 5.0  # retry delay after failing to bind the peer port
NUMBER = re.compile(r"\d+")  # masks indexes and ports, so that repeats of a warning match


class Connections:
    """The peer connections of one node."""

    def __init__(
        self,
        config: Config,
        loop: asyncio.AbstractEventLoop,
        driver: Driver,
        diagnostics: Diagnostics,
        identity: Identity | None,
        raft_port: Sequence[socket.socket],
    ) -> None:
        self.config = config
        self.loop = loop
        self.driver = driver
        self.diagnostics = diagnostics
        self.identity = identity
        self.id = status.report(driver)["node_id"]
        self.is_closed = False
        self.min_timeout_s = config.raft.election.election_timeout_min_ms / 1000
        self._peers: dict[tuple[int, bool], Peer] = {}  # keyed by (node id, bulk)
        self._pending: set[Peer] = set()
        self._dialling: dict[tuple[int, bool], asyncio.Task[None]] = {}  # same keys
        self._tried: dict[tuple[int, bool], str] = {}  # the address dialled last; same keys
        self._reached: dict[int, str] = {}  # the address at which a node last responded
        self._raft_port = list(raft_port)
        self._sole: SoleMember | None = None  # until a node that started alone has a peer
        self._servers: list[Listener] = []
        self._listening: asyncio.Task[None] | None = None
        self._lost: dict[Peer, asyncio.Event] = {}  # set when a dialled connection ends
        self._refused: set[Peer] = set()  # dialled connections whose refusal has been logged
        # The addresses in the settings, which may differ from those in the log.
        self._configured = {m.id: m.address for m in config.cluster.initial_cluster}

    @property
    def members(self) -> dict[int, str]:
        """The address of each member, by id."""
        return {node: address.decode() for node, address in status.addresses(self.driver)}

    async def check_sole_member(self) -> None:
        """Raise if this node, the only member in its log, would serve next to another cluster."""
        self._sole = SoleMember(self.config, self.identity, self.driver)
        if self.config.cluster.peers:
            with contextlib.suppress(ConfigError):  # an Engine can do without a port
                # Listen before querying the peers, so that two such nodes that start together
                # cannot miss each other.
                await self.listen()
        await self._sole.check()

    def keep_alive(self) -> None:
        """Close silent connections, and ping idle ones."""
        ping_us = int(self.min_timeout_s * 5e5)  # half of the minimum election timeout
        silent_us = int(self.min_timeout_s * 3e6)  # three minimum election timeouts
        for peer in list(self._peers.values()):
            peer.keep_alive(ping_us, silent_us)
        for peer in list(self._pending):
            peer.keep_alive(ping_us, int(HANDSHAKE_S * 1e6))

    def close(self) -> None:
        """Close all connections, so that peers stop using this node even if its process lives."""
        self.is_closed = True
        for task in self._dialling.values():
            task.cancel()
        if self._sole is not None:
            self._sole.close()
        for server in self._servers:
            server.close()
        for peer in [*self._peers.values(), *self._pending]:
            peer.abort()

    async def wait_closed(self) -> None:
        try:
            await asyncio.gather(*self._dialling.values(), return_exceptions=True)
            # Close again, since connections may have been established during the wait.
            self.close()
            await asyncio.sleep(0)
        finally:
            # The tasks and servers refer back to this object. That cycle would keep the node's data
            # in memory until a garbage collection.
            self._dialling.clear()
            self._servers.clear()

    def detach(self) -> None:
        """In a forked child, drop the sockets without touching any shared state."""
        ports.drop_sockets(
            [
                *(peer.socket() for peer in [*self._peers.values(), *self._pending]),
                *(sock for server in self._servers for sock in server.sockets),
            ]
        )

    async def listen(self) -> None:
        port = ports.raft_port(self.config, self.members.values())
        sockets = self._raft_port or await ports.hold(port)
        self._raft_port = []
        ports.ready(*sockets)
        for each in sockets:
            self._servers.append(await listen(each, self._accept, self.identity, peers=True))

    def follow_members(self) -> None:
        """Start dialling new members, and stop dialling removed ones."""
        if self.is_closed or self.driver.core.failed is not None:
            return
        others = set(self.members) - {self.id}
        if others and self._sole is not None:
            self._sole.close()
            self._sole = None
        for node in others:
            for bulk in (False, True):
                if (node, bulk) not in self._dialling:
                    self._dialling[node, bulk] = self.loop.create_task(self._dial(node, bulk))
        for node, bulk in list(self._dialling):
            if node not in others:
                self._dialling.pop((node, bulk)).cancel()
                self._reached.pop(node, None)
                self.diagnostics.reached(node)
        if others and not self._servers and self._listening is None:
            self._listening = self.loop.create_task(self._listen_now())

    async def _listen_now(self) -> None:
        """Start listening when a single-node cluster gains its first peer."""
        try:
            await self.listen()
        except (ConfigError, OSError) as error:
            self.diagnostics.report(logging.ERROR, f"no other node can reach this one: {error}")
            await asyncio.sleep(LISTEN_RETRY_S)
        finally:
            self._listening = None
            if not self._servers:
                self.follow_members()

    def _is_formed(self) -> bool:
        """Return whether the cluster has been bootstrapped, as far as this node knows."""
        return status.report(self.driver)["formed"]

    def _address(self, node: int, attempt: int) -> str:
        """Alternate between the address in the settings, which may be newer, and the cluster's."""
        candidates = [a for a in (self._configured.get(node), self.members.get(node)) if a]
        return candidates[attempt % len(candidates)] if candidates else ""

    def with_address_in_use(self, member: MemberStatus) -> MemberStatus:
        """Replace the address that a member had when it was added with the one it has now."""
        known = self._configured if member["id"] == self.id else self._reached
        return member | {"address": known.get(member["id"], member["address"])}

    def _has_two_addresses(self, node: int) -> bool:
        """Return whether the settings and the cluster disagree, and neither has been confirmed."""
        return node not in self._reached and self._address(node, 0) != self._address(node, 1)

    def _accept(self) -> Peer:
        arguments = self.driver, 0, self._on_event, self._on_up, self._on_lost
        if self._sole is None:
            peer = Peer(*arguments)
        else:
            peer = QueryOnlyPeer(*arguments)
            peer.member = self._sole
        if self.identity is not None:
            peer.authenticate = self._authenticate
        self._pending.add(peer)
        if len(self._pending) > MAX_PENDING:
            self._pending.remove(oldest := min(self._pending, key=lambda p: p.opened_us))
            oldest.abort()
        return peer

    def _authenticate(self, transport: asyncio.BaseTransport, node: int) -> str | None:
        """Return an error text if the peer's certificate does not match `node`.

        A peer without a certificate only gets this far when `tls.mixed` is set.
        """
        certificate = transport.get_extra_info("peercert")
        known = self._configured.get(node), self.members.get(node)
        hosts = [split_address(address)[0] for address in dict.fromkeys(known) if address]
        if not certificate or any(is_for(certificate, host) for host in hosts):
            return None
        if not hosts and is_of_node(transport.get_extra_info("ssl_object").getpeercert(True)):
            # The peer is a node that joined while this one was down, so there is no address to
            # compare its certificate with yet.
            return None
        return (
            f"its certificate is for {', '.join(hosts_in(certificate)) or 'no host'}, but node "
            f"{node} is at {' or '.join(hosts) or 'an unknown address'}"
        )

    async def _dial(self, node: int, bulk: bool) -> None:
        """Maintain one connection to a peer, with jittered backoff.

        The node with the lower id dials. The other one only dials after a delay, in case the first
        does not know yet that it is a member, or to find out which of two addresses is right.
        """
        replication = self.config.raft.replication
        low, high = replication.reconnect_min_ms / 1000, replication.reconnect_max_ms / 1000
        wait = low
        attempt = 0
        while True:
            if node < self.id and not (bulk and self._has_two_addresses(node)):
                await self._wait_disconnected(node, bulk)
            address = self._tried[node, bulk] = self._address(node, attempt)
            peer = Peer(self.driver, node, self._on_event, self._on_up, self._on_lost, bulk)
            lost = self._lost[peer] = asyncio.Event()
            try:
                await self._connect(peer, *split_address(address))
                await lost.wait()
                if not peer.was_up and peer not in self._refused:
                    raise ConnectionError("it closed the connection and may not be a dengine node")
            except (OSError, TimeoutError, ValueError) as error:  # UnicodeError: invalid host name
                log.debug("node %d at %s is unreachable: %s", node, address, error)
                if not bulk and (node, False) not in self._peers:
                    self.diagnostics.failed(
                        node, address, resolver.reason(error), formed=self._is_formed()
                    )
            except asyncio.CancelledError:
                # Return instead of raising. A task keeps its exception, whose frames would hold the
                # task and the node in a reference cycle.
                return
            finally:
                del self._lost[peer]
                self._refused.discard(peer)
            wait = low if peer.was_up else min(high, wait * 2)
            attempt = 0 if peer.was_up else attempt + 1
            await asyncio.sleep(wait * random.uniform(0.5, 1.0))

    async def _wait_disconnected(self, node: int, bulk: bool) -> None:
        """Wait until the peer has been disconnected for two minimum election timeouts."""
        since = self.loop.time()
        while self.loop.time() < since + 2 * self.min_timeout_s:
            await asyncio.sleep(self.min_timeout_s / 2)
            if (node, bulk) in self._peers:
                since = self.loop.time()

    async def _connect(self, peer: Peer, host: str, port: int) -> None:
        async def begin(connection: socket.socket, tls: TlsOptions) -> None:
            timeout.reschedule(self.loop.time() + HANDSHAKE_S)
            await self.loop.create_connection(lambda: peer, sock=connection, **tls)

        # Register the peer first, as its handshake may finish before dial() returns.
        self._pending.add(peer)
        try:
            async with asyncio.timeout(CONNECT_S) as timeout:
                await dial(self.identity, host, port, begin)
        except BaseException:  # also when cancelled
            # Without a transport, the loop will not report the lost connection, so do it here.
            if peer.transport is None:
                peer.connection_lost(None)
            raise

    def _on_up(self, peer: Peer, slot: int) -> None:
        """Register a connection after its handshake, replacing any older one to the same peer."""
        self._pending.discard(peer)
        old = self._peers.get((peer.node, peer.bulk))
        if old is not None:
            old.supersede()
        self._peers[peer.node, peer.bulk] = peer
        if peer.dialled:
            self._reached[peer.node] = self._tried[peer.node, peer.bulk]
        if not peer.bulk:
            self.diagnostics.reached(peer.node)
            self.diagnostics.change(f"connected to node {peer.node}", ("link", peer.node))

    def _on_lost(self, peer: Peer) -> None:
        self._pending.discard(peer)
        key = peer.node, peer.bulk
        if self._peers.get(key) is peer:
            del self._peers[key]
            if not peer.bulk:
                if peer.node in self.members:  # a removed node is not expected back
                    self.diagnostics.lost(peer.node, self._address(peer.node, 0))
                self.diagnostics.change(
                    f"lost the connection to node {peer.node}", ("link", peer.node)
                )
        if peer in self._lost:
            self._lost[peer].set()

    def _on_event(self, peer: Peer, text: str) -> None:
        if peer.dialled and not peer.was_up:
            self._refused.add(peer)
        if peer in self._refused and not peer.up:
            self.diagnostics.refused(peer.node, peer.address(), text)
            return
        who = f"node {peer.node}" if peer.node else "a peer connection"
        host = peer.address().rpartition(":")[0]  # the source port changes with each connection
        self.diagnostics.report(
            logging.WARNING,
            f"{who} ({peer.address()}) is closed: {text}",
            ("closed", who, host, NUMBER.sub("0", text)),
        )
