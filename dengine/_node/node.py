"""Runs one node in an event loop: opens it, manages its peer connections and timers, and closes it.

The core handles the frames and requests themselves.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import random
import re
from typing import TYPE_CHECKING, Protocol

from dengine._core.node import change, control, status
from dengine._core.node.peer import Peer
from dengine._node import ports, resolver, served
from dengine._node.datadir import Directory, setup_of
from dengine._node.diagnostics import Diagnostics, opening
from dengine._node.join import identify
from dengine._node.no_machines import run_without_machines
from dengine._node.snapshot_request import SnapshotRequest, newest_snapshot
from dengine._node.sole_member import QueryOnlyPeer, SoleMember
from dengine._node.transport import HANDSHAKE_S, dial, listen
from dengine._security.audit import audit_writes
from dengine._security.tls import hosts_in, identity_of, is_for, is_of_node
from dengine._system import logs
from dengine._system.files import Files
from dengine._system.wakeup import Wakeup
from dengine.config._schema import is_address, split_address
from dengine.errors import (
    ConfigError,
    OutcomeUnknownError,
    RequestError,
    StorageError,
    UnavailableError,
)
from dengine.version import VERSION

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Sequence

    from dengine._core.node.driver import Driver
    from dengine._model.node_status import MemberStatus, NodeStatus, Overview
    from dengine._node.transport import Listener, TlsOptions
    from dengine._security.tls import Identity
    from dengine.config import Config

log = logging.getLogger("dengine.node")

TICK_S = 0.02  # pre-votes are staggered by 20 ms, and heartbeats are 100 ms apart
CHECK_S = 0.25  # interval between checks of the connections
EMPTY_CHECKS = 12  # checks for which an empty node waits for a leader before it warns
CONNECT_S = 1.0  # timeout for the TCP connection; short, so that a returning host is soon reached
MAX_PENDING = 64  # maximum connections that have not completed the handshake
CHANGE_S = 10.0  # timeout for committing a membership change
BIND_S = 2.0  # for a running learner to connect, once the wait before dialling it is over
LISTEN_RETRY_S = 5.0  # retry delay after failing to bind the peer port
CATCH_UP_S = 10.0  # how long a node that has started waits for its state machines to be ready
TLS_RELOAD_S = 10.0  # interval between checks for changed TLS files
NUMBER = re.compile(r"\d+")  # masks indexes and ports, so that repeats of a warning match


class Machines(Protocol):
    """The interface of the application's state machines that a node uses."""

    has_caught_up: bool  # they have run all committed commands, at some time since the start

    def attach(self, driver: Driver) -> None: ...
    async def save(self) -> None: ...


class Node:
    """One node. `driver` runs its core, and `failed` completes with the error that stops it."""

    def __init__(
        self,
        config: Config,
        loop: asyncio.AbstractEventLoop,
        *,
        from_directory: bool = False,
        to_join: int = 0,
        raft_port: Sequence[socket.socket] = (),
        machines: Machines | None = None,
        shared: bool = False,
        files: Files | None = None,
    ) -> None:
        """`raft_port` holds the sockets from `ports.hold`, if the port is already reserved.

        A `shared` node opens the directory's socket. `files` is the directory, if already open.
        """
        self.config = config
        self._from_directory = from_directory
        self.loop = loop
        self.failed: asyncio.Future[None] = loop.create_future()
        self.is_served = False  # by `dengine serve`, which sets this before `start`
        self.on_role: list[Callable[[], None]] = []
        self.diagnostics = Diagnostics()
        self._peers: dict[tuple[int, bool], Peer] = {}  # keyed by (node id, bulk)
        self._pending: set[Peer] = set()
        self._dialling: dict[tuple[int, bool], asyncio.Task[None]] = {}  # same keys
        self._tried: dict[tuple[int, bool], str] = {}  # the address dialled last; same keys
        self._reached: dict[int, str] = {}  # the address at which a node last responded
        self._raft_port = list(raft_port)
        self._sole: SoleMember | None = None  # until a node that started alone has a peer
        self._servers: list[Listener] = []
        self._listening: asyncio.Task[None] | None = None
        self._reloading: asyncio.Task[None] | None = None
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._wakeup: Wakeup | None = None
        self._closed = False
        self._snapshot_requests: list[tuple[SnapshotRequest, asyncio.Future[None]]] = []
        self._last_role = (0, 0, "")  # term, leader and role
        self._min_timeout_s = config.raft.election.election_timeout_min_ms / 1000
        self._lost: dict[Peer, asyncio.Event] = {}  # set when a dialled connection ends
        self._refused: set[Peer] = set()  # dialled connections whose refusal has been logged
        self.identity = identity_of(config)
        with opening(config.cluster.db_root_dir):
            self.directory = Directory(files or config.cluster.db_root_dir)
            try:
                if shared:
                    self.directory.listen()
                self.driver = self.directory.open_driver(
                    setup_of(config, from_directory=from_directory, to_join=to_join)
                )
                if machines is None:
                    run_without_machines(self.driver, config.cluster.db_root_dir)
                else:
                    machines.attach(self.driver)
            except BaseException:
                self.directory.close()
                raise
        self.driver.core.memory.on_warning = self.driver.core.warnings.append
        self._machines = machines
        self._catch_up_until = math.inf  # in the time of the loop
        self._empty_checks = 0
        self._configured = {m.id: m.address for m in config.cluster.initial_cluster}  # settings
        self.id = status.report(self.driver)["node_id"]
        if config.access.audit_prefixes:
            audit_writes(self.driver, self.id, config.access)

    # ------------------------------------------------------------------------------- life cycle
    async def start(self) -> None:
        """Start the workers, connections and timers. Raise ConfigError if the port is unusable."""
        for warning in self.driver.core.warnings:  # from recovery; do not mask their numbers
            self.diagnostics.report(logging.WARNING, warning)
        self.driver.core.warnings.clear()
        if len(self.members) > 1:
            await self._listen()
        elif self.driver.core.single_node and not self._from_directory:
            self._sole = SoleMember(self.config, self.identity, self.driver)
            if self.config.cluster.peers:
                with contextlib.suppress(ConfigError):  # an Engine can do without a port
                    await self._listen()  # first, so that two such nodes cannot miss each other
            await self._sole.check()
        self.driver.membership.on_members = lambda: self.loop.call_soon(self._follow_members)
        self._wakeup = Wakeup()
        self.driver.on_fatal = self._on_fatal
        self.driver.on_role = self._on_role_change
        control.attach(self.driver, self.loop)
        control.start(self.driver, self._wakeup.writer)
        self.loop.add_reader(self._wakeup.reader, self._job_finished, self._wakeup)
        self._follow_members()
        self._tick()
        self._check()
        if self.identity is not None:
            self._reloading = self.loop.create_task(self._reload_tls(self.identity))
        # Wait for the replay, or committed data would briefly appear to be missing.
        while not status.has_replayed(self.driver) or status.is_starting(self.driver):  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        self.directory.serving = True
        self._catch_up_until = self.loop.time() + CATCH_UP_S
        self._update_downtime()

    async def _listen(self) -> None:
        port = ports.raft_port(self.config, self.members.values())
        sockets = self._raft_port or await ports.hold(port)
        self._raft_port = []
        ports.ready(*sockets)
        for each in sockets:
            self._servers.append(await listen(each, self._accept, self.identity, peers=True))

    async def close(self) -> None:
        """Stop the node and sync the log. Safe to call more than once."""
        for timer in self._timers.values():
            timer.cancel()
        self._close_connections()
        if self._closed:  # possibly by abandon(), before the loop resumed
            return
        self._closed = True
        for _, ended in self._snapshot_requests:
            ended.cancel()
        try:
            await asyncio.gather(*self._dialling.values(), return_exceptions=True)
            self._close_connections()  # connections that were established meanwhile
            await asyncio.sleep(0)
        finally:  # also when cancelled by loop shutdown
            if self._wakeup is not None:
                self.loop.remove_reader(self._wakeup.reader)
            self._release()
            # These refer back to the node, which would keep its data until a collection.
            self._dialling.clear()
            self._servers.clear()
            self._reloading = None
        await logs.delivered()

    def abandon(self) -> None:
        """Close without using the event loop, which is stopped or gone. Connections end with it."""
        if not self._closed:
            self._closed = True
            self._release()

    def _release(self) -> None:
        try:
            self.directory.missing_files.check_at_close(self.driver)
            control.close(self.driver)
            self._update_downtime()
        finally:
            if self._wakeup is not None:
                self._wakeup.close()
            self.directory.close()
        log.info("closed")

    def detach(self) -> None:
        """In a forked child, drop the sockets without touching any shared state."""
        ports.drop_sockets(
            [
                *(peer.socket() for peer in [*self._peers.values(), *self._pending]),
                *(sock for server in self._servers for sock in server.sockets),
            ]
        )

    # ------------------------------------------------------------------------- time and workers
    def _job_finished(self, wakeup: Wakeup) -> None:
        wakeup.clear()
        self.driver.run()

    def _tick(self) -> None:
        self._timers["tick"] = self.loop.call_later(TICK_S, self._tick)
        self.diagnostics.note_tick(TICK_S)
        self.driver.run()
        self._log_warnings()
        self.diagnostics.check_transfers(self.id, status.snapshot_transfers(self.driver))
        self._check_snapshot_requests()

    def _check(self) -> None:
        """Close silent connections, ping idle ones, and report problems."""
        self._timers["check"] = self.loop.call_later(CHECK_S, self._check)
        ping_us = int(self._min_timeout_s * 5e5)  # half of the minimum election timeout
        silent_us = int(self._min_timeout_s * 3e6)  # three of them
        for peer in list(self._peers.values()):
            peer.keep_alive(ping_us, silent_us)
        for peer in list(self._pending):
            peer.keep_alive(ping_us, int(HANDSHAKE_S * 1e6))
        self.diagnostics.check(CHECK_S, status.disk_busy_us(self.driver) / 1e6, self.directory.path)
        self.diagnostics.check_availability(self.driver.core.unavailable)
        self._warn_if_empty()
        self.directory.missing_files.check_if_due(self.driver)
        self._update_downtime()

    def _update_downtime(self) -> None:
        if self.directory.serving:
            self.directory.downtime.update(self.driver)

    def _warn_if_empty(self) -> None:
        """Delay the warning, because in a new cluster a peer may get the first entries earlier."""
        peer = status.peer_with_log(self.driver)
        self._empty_checks = self._empty_checks + 1 if peer else 0
        if self._empty_checks == EMPTY_CHECKS:
            self.diagnostics.report(
                logging.WARNING,
                f"this directory is empty, but node {peer} has a log; waiting for "
                "the leader to add this node; if it had data, mount its volume or run "
                f"`dengine member replace {self.id}`; an older copy can lose acknowledged writes",
            )

    async def _reload_tls(self, identity: Identity) -> None:
        """Reload changed TLS files periodically. Uses a thread, because their disk may hang."""
        while True:
            if len(self.members) > 1:  # the configuration may list no peers
                identity.host = split_address(self.config.cluster.me.address)[0]
            try:
                await asyncio.to_thread(identity.reload)
            except Exception:  # the next check may succeed
                log.exception("failed to check the TLS files")
            await asyncio.sleep(TLS_RELOAD_S)

    def _on_fatal(self, error: BaseException) -> None:
        log.critical("the node has stopped: %s", error)
        if not self.failed.done():
            self.failed.set_exception(error)
            self.failed.exception()  # already logged, so mark it as retrieved
        self.loop.call_soon(self._close_connections)  # not during the current step

    def _close_connections(self) -> None:
        """Close all connections, so that peers stop using this node even if its process lives."""
        for task in self._dialling.values():
            task.cancel()
        if self._reloading is not None:
            self._reloading.cancel()
        if self._sole is not None:
            self._sole.close()
        for server in self._servers:
            server.close()
        for peer in [*self._peers.values(), *self._pending]:
            peer.abort()

    def _on_role_change(self) -> None:
        for listener in self.on_role:  # first, since an application's log handler may raise
            listener()
        state = status.report(self.driver)
        current = (state["term"], state["leader"], state["role"])
        logs.set_term(state["term"])
        if current != self._last_role:
            _, previous_leader, _ = self._last_role
            self._last_role = current
            leader = f"node {state['leader']} leads" if state["leader"] else "no leader known"
            if state["leader"] or previous_leader:
                self.diagnostics.change(
                    f"{state['role']}, {leader}",
                    "leader",
                    f"{state['role']} in term {state['term']}, {leader}",
                )
            else:  # elections may repeat for a long time
                log.debug("%s, %s", state["role"], leader)

    # --------------------------------------------------------------------------------- members
    @property
    def members(self) -> dict[int, str]:
        """The address of each member, by id."""
        return {node: address.decode() for node, address in status.addresses(self.driver)}

    def _follow_members(self) -> None:
        """Start dialling new members, and stop dialling removed ones."""
        if self._closed or self.failed.done():
            return
        others = set(self.members) - {self.id}
        if self.is_served:
            served.mark(self.files, status.report(self.driver)["cluster_id"] if others else "")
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
            await self._listen()
        except (ConfigError, OSError) as error:
            self.diagnostics.report(logging.ERROR, f"no other node can reach this one: {error}")
            await asyncio.sleep(LISTEN_RETRY_S)
        finally:
            self._listening = None
            if not self._servers:
                self._follow_members()

    def _is_formed(self) -> bool:
        """Return whether the cluster has been bootstrapped, as far as this node knows."""
        return status.report(self.driver)["formed"]

    def _address(self, node: int, attempt: int) -> str:
        """Alternate between the address in the settings, which may be newer, and the cluster's."""
        candidates = [a for a in (self._configured.get(node), self.members.get(node)) if a]
        return candidates[attempt % len(candidates)] if candidates else ""

    def _with_address_in_use(self, member: MemberStatus) -> MemberStatus:
        """Replace the address that a member had when it was added with the one it has now."""
        known = self._configured if member["id"] == self.id else self._reached
        return member | {"address": known.get(member["id"], member["address"])}

    def _has_two_addresses(self, node: int) -> bool:
        """Return whether the settings and the cluster disagree, and neither has been confirmed."""
        return node not in self._reached and self._address(node, 0) != self._address(node, 1)

    # ----------------------------------------------------------------------------- connections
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
            return None  # it joined while this node was down, so its address is not known yet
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
                return  # a task keeps that exception, whose frames hold the task and the node
            finally:
                del self._lost[peer]
                self._refused.discard(peer)
            wait = low if peer.was_up else min(high, wait * 2)
            attempt = 0 if peer.was_up else attempt + 1
            await asyncio.sleep(wait * random.uniform(0.5, 1.0))

    async def _wait_disconnected(self, node: int, bulk: bool) -> None:
        """Wait until the peer has been disconnected for two minimum election timeouts."""
        since = self.loop.time()
        while self.loop.time() < since + 2 * self._min_timeout_s:
            await asyncio.sleep(self._min_timeout_s / 2)
            if (node, bulk) in self._peers:
                since = self.loop.time()

    def _log_warnings(self) -> None:
        """Log and clear the core's warnings."""
        while self.driver.core.warnings:
            warning = self.driver.core.warnings.pop(0)
            self.diagnostics.report(logging.WARNING, warning, NUMBER.sub("0", warning))

    async def _connect(self, peer: Peer, host: str, port: int) -> None:
        async def begin(connection: socket.socket, tls: TlsOptions) -> None:
            timeout.reschedule(self.loop.time() + HANDSHAKE_S)
            await self.loop.create_connection(lambda: peer, sock=connection, **tls)

        self._pending.add(peer)  # first, as the handshake may finish before dial() returns
        try:
            async with asyncio.timeout(CONNECT_S) as timeout:
                await dial(self.identity, host, port, begin)
        except BaseException:  # also when cancelled: the peer will hear of no lost connection
            self._pending.discard(peer)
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

    # ---------------------------------------------------------------------- leadership transfer
    async def transfer(self, to: int = 0) -> int:
        """Transfer leadership to voter `to` (0: the most up-to-date) and return the new leader.

        Takes at most two minimum election timeouts. Raises RequestError or UnavailableError if the
        transfer does not happen.
        """
        to = control.transfer_leadership(self.driver, to)
        changed = asyncio.Event()
        self.on_role.append(changed.set)
        try:
            async with asyncio.timeout(2 * self._min_timeout_s):
                while (leader := status.report(self.driver)["leader"]) != to:
                    if leader == self.id and not status.transfer_target(self.driver):
                        break
                    changed.clear()
                    with contextlib.suppress(TimeoutError):  # an abort may not change the role
                        async with asyncio.timeout(TICK_S):
                            await changed.wait()
        except TimeoutError:
            leader = 0
        finally:
            self.on_role.remove(changed.set)
        if leader != to:
            now = f"node {leader} is the leader" if leader else "no leader is known"
            raise UnavailableError(
                f"leadership transfer to node {to} failed: {now}; see the log of node {to}"
            )
        return to

    async def resign(self) -> None:
        """Transfer leadership, if held, before a shutdown, so that no election timeout passes."""
        if self.driver.core.failed is None and len(self.members) > 1:
            with contextlib.suppress(RequestError, UnavailableError):
                await self.transfer()

    # ------------------------------------------------------------------------------- membership
    async def change_members(
        self, what: str, node: int, address: str = "", *, promote: bool = False
    ) -> None:
        """Add, promote, remove or replace a member, and wait until the change is committed.

        A learner is promoted later, once it has caught up. RequestError and UnavailableError mean
        that nothing was changed, and OutcomeUnknownError that the change may still take effect.
        """
        if what == "remove" and node == self.id and self.members.keys() == {node}:
            raise RequestError(f"cannot remove node {node}, the only member of its cluster")
        if what == "remove" and node == self.id and status.report(self.driver)["role"] == "leader":
            leader = await self.transfer()
            raise UnavailableError(
                f"node {node} was the leader and has transferred leadership to "
                f"node {leader}; send the removal request to node {leader}"
            )
        if what == "add" and self._from_directory:
            raise RequestError(
                "cannot add members to a node that was opened by its directory "
                "only; open it with a configuration"
            )
        if what == "add" and not is_address(address):
            raise RequestError(f"{address!r} is not a valid address; use host:port")
        await self._commit_change(what, node, address, promote=promote)
        if what == "add" and await self._has_unknown_data(node, address):
            problem = (
                f"the node at {address} has data that this cluster cannot identify; first check "
                "that address, which may belong to another cluster; only if it is right, restart "
                "the node with an empty directory and `join = true`"
            )
            try:
                await self._commit_change("remove", node)
            except (RequestError, UnavailableError, OutcomeUnknownError):
                raise OutcomeUnknownError(f"{problem}; see `dengine member list`") from None
            raise RequestError(f"node {node} was not added: {problem}, and add it again")

    async def _has_unknown_data(self, node: int, address: str) -> bool:
        """Return whether a new learner is running with data, and the core does not accept it."""
        hello = await identify(self.identity, address, CONNECT_S)
        if hello is None or hello["last"] == hello["config"] == 0:
            return False
        until = self.loop.time() + 2 * self._min_timeout_s + BIND_S
        while node not in status.report(self.driver)["incarnations"]:
            if self.loop.time() > until:
                return True
            await asyncio.sleep(TICK_S)
        return False

    async def _commit_change(
        self, what: str, node: int, address: str = "", *, promote: bool = False
    ) -> None:
        change.change(self.driver, what, node, address.encode(), promote)
        began = status.report(self.driver)["term"]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CHANGE_S):
                while status.report(self.driver)["role"] == "leader" and (
                    status.report(self.driver)["term"] == began
                ):
                    if status.is_settled(self.driver):
                        return
                    await asyncio.sleep(TICK_S)
        raise OutcomeUnknownError(
            f"node {self.id} started to {what} node {node} but could not commit the change; it "
            "may or may not take effect; see `dengine member list`"
        )

    # -------------------------------------------------------------------------------- snapshots
    async def take_snapshot(self) -> None:
        """Write a snapshot now. Raise StorageError or UnavailableError on failure."""
        if not status.report(self.driver)["formed"]:
            raise UnavailableError(
                "cannot take a snapshot: the cluster is not formed yet; start all nodes"
            )
        if self._machines is not None:
            await self._machines.save()
        ended: asyncio.Future[None] = self.loop.create_future()
        self._snapshot_requests.append((SnapshotRequest(self.driver, self.files), ended))
        await ended

    def _check_snapshot_requests(self) -> None:
        for each in list(self._snapshot_requests):
            request, ended = each
            try:
                if not ended.done() and not request.done():
                    continue
                if not ended.done():  # otherwise the caller was cancelled
                    ended.set_result(None)
            except StorageError as error:
                ended.set_exception(error)
            self._snapshot_requests.remove(each)

    def newest_snapshot(self) -> str:
        """Return the name of the latest snapshot in the directory, or "" if there is none."""
        return newest_snapshot(self.driver)

    @property
    def files(self) -> Files:
        return self.directory.files

    # ---------------------------------------------------------------------------------- status
    def is_primary(self) -> bool:
        """Return whether this node is the leader, with a valid lease and its no-op committed."""
        return status.is_primary(self.driver)

    def is_replica(self) -> bool:
        """Return whether this is a voting follower that can serve, with a leader."""
        return status.is_replica(self.driver)

    def is_ready(self) -> bool:
        """Return whether this node can serve reads with its default read policy."""
        if self.config.raft.read_consistency.default_policy == "EventualRead":
            return self.driver.core.failed is None and not self.driver.core.is_empty
        if self._waits_for_machines():  # a rollout must notice a program that cannot run the log
            return False
        return self.driver.core.unavailable is None and (self.is_primary() or self.is_replica())

    def _waits_for_machines(self) -> bool:
        return (
            self._machines is not None
            and not self._machines.has_caught_up
            and self.loop.time() < self._catch_up_until
        )

    def status(self) -> NodeStatus:
        """Return the data for /health."""
        report = status.report(self.driver)
        counters, delay_us = report["counters"], round(self.diagnostics.longest_delay_s * 1e6)
        counters["longest_turn_us"] = max(counters["longest_turn_us"], delay_us)
        counters["longest_turn_wall_us"] = max(counters["longest_turn_wall_us"], delay_us)
        return {
            **report,
            "version": VERSION,
            "ready": self.is_ready(),
            "unreached": self.diagnostics.unreachable(),
        }

    def overview(self) -> Overview:
        """Return the data for /admin/status: the status, members, disk usage and recent events."""
        members = [self._with_address_in_use(each) for each in status.members(self.driver)]
        return {
            **self.status(),
            "members": members,
            "disk": status.disk(self.driver),
            "events": [{"at": at, "what": what} for at, what in self.diagnostics.events],
        }
