"""Node: the life of one node in an event loop: open, listen, dial, tick, close.

It decides when connections are made and given up, and in which order a node starts and stops. What
frames and requests mean is the core's.
"""
from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import re
from typing import TYPE_CHECKING, Any, Protocol

from dengine._core.calls.machines import get_machine_log
from dengine._core.node import change, control, status
from dengine._core.node.peer import Peer
from dengine._node import ports, resolver
from dengine._node.datadir import Directory, Saving, setup_of, waiting_fixes
from dengine._node.diagnostics import Troubles, opening
from dengine._node.transport import dial, open_door
from dengine._security.tls import hosts_in, identity_of, is_for, is_of_node
from dengine._system import logs
from dengine._system.dirlock import beyond_streams
from dengine.config._schema import is_address, split_address
from dengine.errors import (
    ConfigError,
    OutcomeUnknownError,
    RequestError,
    StorageError,
    UnavailableError,
    without_machines,
)
from dengine.version import VERSION

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Sequence

    from dengine._core.node.driver import Turn
    from dengine._node.transport import Door
    from dengine._security.tls import Identity
    from dengine.config import Config

log = logging.getLogger("dengine.node")

TICK_S = 0.02  # elections are 20 ms apart, heartbeats 100 ms
LOOK_S = 0.25  # between two looks at the connections
CONNECT_S = 1.0  # time to connect and shake hands
STRANGERS = 64  # accepted connections that have not shaken hands
CHANGE_S = 10.0  # within which a change of the membership is committed
LISTEN_AGAIN_S = 5.0  # after a port that could not be had
RENEW_S = 10.0  # between two looks at the files of TLS
NUMBER = re.compile(r"\d+")  # of an entry, a port: the same fault has another one each time


class Machines(Protocol):
    """Those of the program, as far as a node knows them."""

    def attach(self, turn: Turn) -> None: ...
    async def save(self) -> None: ...


class Node:
    """One node. `turn` is its core; `failed` completes with the error that stopped it."""

    def __init__(self, config: Config, loop: asyncio.AbstractEventLoop, *,
                 from_directory: bool = False, to_join: int = 0,
                 raft_port: Sequence[socket.socket] = (),
                 machines: Machines | None = None) -> None:
        """`raft_port`: what `ports.hold` made of it, if it did already."""
        self.config = config
        self._from_directory = from_directory
        self.loop = loop
        self.failed: asyncio.Future[None] = loop.create_future()
        self.on_role: list[Callable[[], None]] = []
        self.troubles = Troubles()
        self._peers: dict[tuple[int, bool], Peer] = {}  # by id; True: the second, for snapshots
        self._strangers: set[Peer] = set()
        self._dialling: dict[tuple[int, bool], asyncio.Task[None]] = {}  # likewise
        self._raft_port = list(raft_port)
        self._servers: list[Door | asyncio.Server] = []
        self._listening: asyncio.Task[None] | None = None
        self._renewing: asyncio.Task[None] | None = None
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._event_fd = -1
        self._closed = False
        self._savings: list[tuple[Saving, asyncio.Future[None]]] = []  # asked for, not complete
        self._told = (0, 0, "")
        self._promise_s = config.raft.election.election_timeout_min_ms / 1000
        self._lost: dict[Peer, asyncio.Event] = {}  # a dialled connection ended
        self._refused: set[Peer] = set()  # and that was said
        self.identity = identity_of(config)
        with opening(config.cluster.db_root_dir):
            self.directory = Directory(config.cluster.db_root_dir)
            try:
                self.turn = self.directory.open_turn(
                    setup_of(config, from_directory=from_directory, to_join=to_join))
            except BaseException:
                self.directory.close()
                raise
        self._machines = machines
        self._warned_of_level = False
        if machines is not None:
            machines.attach(self.turn)
        elif get_machine_log(self.turn).count:
            self.directory.close()
            raise without_machines(config.cluster.db_root_dir)
        self._named = {m.id: m.address for m in config.cluster.initial_cluster}  # by the file
        self.id: int = status.report(self.turn)["node_id"]

    # ------------------------------------------------------------------------------------- life
    async def start(self) -> None:
        """Starts workers, listener, dialling and time. Raises ConfigError for a port."""
        for note in self.turn.core.notes:  # of recovery: several may differ in a number only
            self.troubles.say(logging.WARNING, note)
        self.turn.core.notes.clear()
        if len(self.members) > 1:
            await self._listen()
        self.turn.membership.on_members = lambda: self.loop.call_soon(self._follow_members)
        self._event_fd = beyond_streams(os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK))
        self.turn.on_fatal = self._fatal
        self.turn.on_role = self._role
        control.attach(self.turn, self.loop)
        control.start(self.turn, self._event_fd)
        self.loop.add_reader(self._event_fd, self._job_finished)
        self._follow_members()
        self._tick()
        self._look()
        if self.identity is not None:
            self._renewing = self.loop.create_task(self._renew(self.identity))
        # else what was there before would be missing for a while
        while not status.has_replayed(self.turn):  # noqa: ASYNC110 - each pass applies some of it
            await asyncio.sleep(0)

    async def _listen(self) -> None:
        held = self._raft_port or await ports.hold(ports.raft_port(self.config))
        self._raft_port = []
        ports.ready(*held)
        for each in held:
            self._servers.append(await open_door(each, self._accept, self.identity, peers=True))

    async def close(self) -> None:
        """Stops everything, syncs what was written; may be called again."""
        for timer in self._timers.values():
            timer.cancel()
        self._hang_up()
        if self._closed:  # or abandoned, and its loop runs again
            return
        self._closed = True
        for _, ended in self._savings:
            ended.cancel()
        try:
            await asyncio.gather(*self._dialling.values(), return_exceptions=True)
            self._hang_up()  # what was connected at that moment
            await asyncio.sleep(0)
        finally:  # cancelled with its loop, too
            if self._event_fd >= 0:
                self.loop.remove_reader(self._event_fd)
            self._release()
        await logs.delivered()

    def abandon(self) -> None:
        """Closes without the loop, which is gone or stands still: connections end with it."""
        if not self._closed:
            self._closed = True
            self._release()

    def _release(self) -> None:
        try:
            control.close(self.turn)
        finally:
            if self._event_fd >= 0:
                os.close(self._event_fd)
            self.directory.close()
        log.info("closed")

    def detach(self) -> None:
        """In a forked child: drops the sockets, touches nothing that is shared."""
        ports.let_go([
            *(peer.socket() for peer in [*self._peers.values(), *self._strangers]),
            *(sock for server in self._servers for sock in server.sockets)])

    # ------------------------------------------------------------------------- time and workers
    def _job_finished(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._event_fd)
        self.turn.run()

    def _tick(self) -> None:
        self._timers["tick"] = self.loop.call_later(TICK_S, self._tick)
        self.turn.run()
        self._tell()
        self._look_at_savings()

    def _look(self) -> None:
        """A silent connection is given up; an idle one says something. So does a bad disk."""
        self._timers["look"] = self.loop.call_later(LOOK_S, self._look)
        ping_us, silent_us = int(self._promise_s * 5e5), int(self._promise_s * 3e6)
        for peer in list(self._peers.values()):
            peer.look(ping_us, silent_us)
        for peer in list(self._strangers):
            peer.look(ping_us, int(CONNECT_S * 1e6))
        self.troubles.look(LOOK_S, status.disk_busy_us(self.turn) / 1e6, self.directory.path)
        if not self._warned_of_level and self.is_ready() and (note := waiting_fixes(self.turn)):
            self._warned_of_level = True
            log.warning("%s", note)

    async def _renew(self, identity: Identity) -> None:
        """Looks whether the files of TLS were changed. The disk that has them may stand still."""
        while True:
            try:
                await asyncio.to_thread(identity.reload)
            except Exception:  # the next look may fare better
                log.exception("the files of TLS could not be looked at")
            await asyncio.sleep(RENEW_S)

    def _fatal(self, error: BaseException) -> None:
        log.critical("the node has stopped: %s", error)
        if not self.failed.done():
            self.failed.set_exception(error)
            self.failed.exception()  # it is logged: nobody needs to ask
        self.loop.call_soon(self._hang_up)  # the turn is not over

    def _hang_up(self) -> None:
        """The others stop asking a node that has stopped, though its process may live on."""
        for task in self._dialling.values():
            task.cancel()
        if self._renewing is not None:
            self._renewing.cancel()
        for server in self._servers:
            server.close()
        for peer in [*self._peers.values(), *self._strangers]:
            peer.abort()

    def _role(self) -> None:
        for listener in self.on_role:  # first: a log handler of the application may raise
            listener()
        state = status.report(self.turn)
        told = (state["term"], state["leader"], state["role"])
        logs.set_term(state["term"])
        if told != self._told:
            before, self._told = self._told[1], told
            leader = f"node {state['leader']} leads" if state["leader"] else "no leader known"
            if state["leader"] or before:
                self.troubles.change(f"{state['role']}, {leader}", "leader",
                                     f"{state['role']} in term {state['term']}, {leader}")
            else:  # elections may go on for long
                log.debug("%s, %s", state["role"], leader)

    # --------------------------------------------------------------------------------- members
    @property
    def members(self) -> dict[int, str]:
        """The address of each, by id."""
        return {node: address.decode() for node, address in status.addresses(self.turn)}

    def _follow_members(self) -> None:
        """Connections to those who are new are made, to others no more."""
        if self._closed or self.failed.done():
            return
        others = set(self.members) - {self.id}
        for node in others:
            for bulk in (False, True):
                if (node, bulk) not in self._dialling:
                    self._dialling[node, bulk] = self.loop.create_task(self._dial(node, bulk))
        for key in [key for key in self._dialling if key[0] not in others]:
            self._dialling.pop(key).cancel()
            self.troubles.reached(key[0])
        if others and not self._servers and self._listening is None:
            self._listening = self.loop.create_task(self._listen_now())

    async def _listen_now(self) -> None:
        """A node alone had no need to: it is one of several from now on."""
        try:
            await self._listen()
        except (ConfigError, OSError) as error:
            self.troubles.say(logging.ERROR, f"no other node can reach this one: {error}")
            await asyncio.sleep(LISTEN_AGAIN_S)
        finally:
            self._listening = None
            if not self._servers:
                self._follow_members()

    def _formed(self) -> bool:
        """Has the cluster begun, as far as this node knows?"""
        formed: bool = status.report(self.turn)["formed"]
        return formed

    def _address(self, node: int, attempt: int) -> str:
        """By the cluster, or by this node's file: that may be newer."""
        candidates = [a for a in (self._named.get(node), self.members.get(node)) if a]
        return candidates[attempt % len(candidates)] if candidates else ""

    # ----------------------------------------------------------------------------- connections
    def _accept(self) -> Peer:
        peer = Peer(self.turn, 0, self._event, self._up, self._gone)
        if self.identity is not None:
            peer.doubts = self._doubts
        self._strangers.add(peer)
        if len(self._strangers) > STRANGERS:
            min(self._strangers, key=lambda p: p.opened_us).abort()
        return peer

    def _doubts(self, transport: asyncio.BaseTransport, node: int) -> str | None:
        """Why whoever connects is not that node, by his certificate. Without one he is here only
        while `tls.mixed` lets him."""
        certificate = transport.get_extra_info("peercert")
        known = self._named.get(node), self.members.get(node)
        hosts = [split_address(address)[0] for address in dict.fromkeys(known) if address]
        if not certificate or any(is_for(certificate, host) for host in hosts):
            return None
        if not hosts and is_of_node(transport.get_extra_info("ssl_object").getpeercert(True)):
            return None  # it joined while this node was away, which is to hear of it now
        return (f"its certificate is for {', '.join(hosts_in(certificate)) or 'no host'}, and not "
                f"for that of node {node}, {' or '.join(hosts) or 'whose address is not known'}")

    async def _dial(self, node: int, bulk: bool) -> None:
        """Keeps one connection to a peer, with a jittered back-off. The one with the lower id
        dials; the other does where that does not: it may not know yet that this is a member."""
        replication = self.config.raft.replication
        low, high = replication.reconnect_min_ms / 1000, replication.reconnect_max_ms / 1000
        wait, attempt = low, 0
        while True:
            if node < self.id:
                await self._missed(node, bulk)
            address = self._address(node, attempt)
            peer = Peer(self.turn, node, self._event, self._up, self._gone, bulk)
            lost = self._lost[peer] = asyncio.Event()
            try:
                await self._connect(peer, *split_address(address))
                await lost.wait()
                if not peer.was_up and peer not in self._refused:
                    raise ConnectionError("it closes the connection: no dengine node, perhaps")
            except (OSError, TimeoutError, ValueError) as error:  # UnicodeError: no name of a host
                self._strangers.discard(peer)
                log.debug("node %d at %s is not reached: %s", node, address, error)
                if not bulk and (node, False) not in self._peers:
                    self.troubles.failed(node, address, resolver.reason(error), formed=self._formed())
            finally:
                del self._lost[peer]
                self._refused.discard(peer)
            wait = low if peer.was_up else min(high, wait * 2)
            attempt = 0 if peer.was_up else attempt + 1
            await asyncio.sleep(wait * random.uniform(0.5, 1.0))

    async def _missed(self, node: int, bulk: bool) -> None:
        """Returns when the node has not been connected for two promises."""
        since = self.loop.time()
        while self.loop.time() < since + 2 * self._promise_s:
            await asyncio.sleep(self._promise_s / 2)
            if (node, bulk) in self._peers:
                since = self.loop.time()

    def _tell(self) -> None:
        """What the core noticed, once."""
        while self.turn.core.notes:
            note = self.turn.core.notes.pop(0)
            self.troubles.say(logging.WARNING, note, NUMBER.sub("0", note))

    async def _connect(self, peer: Peer, host: str, port: int) -> None:
        self._strangers.add(peer)  # first: its handshake may be over before this goes on
        async with asyncio.timeout(CONNECT_S):
            await dial(self.identity, host, port, lambda connection, how:
                       self.loop.create_connection(lambda: peer, sock=connection, **how))

    def _up(self, peer: Peer, slot: int) -> None:
        """A handshake succeeded: the newer of two connections to one peer is kept."""
        self._strangers.discard(peer)
        old = self._peers.get((peer.node, peer.bulk))
        if old is not None:
            old.give_up()
        self._peers[peer.node, peer.bulk] = peer
        if not peer.bulk:
            self.troubles.reached(peer.node)
            self.troubles.change(f"connected to node {peer.node}", ("link", peer.node))

    def _gone(self, peer: Peer) -> None:
        self._strangers.discard(peer)
        key = peer.node, peer.bulk
        if self._peers.get(key) is peer:
            del self._peers[key]
            if not peer.bulk:
                self.troubles.lost(peer.node, self._address(peer.node, 0))
                self.troubles.change(f"lost the connection to node {peer.node}",
                                     ("link", peer.node))
        if peer in self._lost:
            self._lost[peer].set()

    def _event(self, peer: Peer, text: str) -> None:
        if peer.dialled and not peer.was_up:
            self._refused.add(peer)
            self.troubles.refused(peer.node, peer.address(), text)
            return
        who = f"node {peer.node}" if peer.node else "a peer connection"
        host = peer.address().rpartition(":")[0]  # a dialler has another port each time
        self.troubles.say(logging.WARNING, f"{who} ({peer.address()}) is closed: {text}",
                          ("closed", who, host, NUMBER.sub("0", text)))

    # ----------------------------------------------------------------------------- handing over
    async def transfer(self, to: int = 0) -> int:
        """Hands the lead to that voter, 0: to the one that is ahead; who leads then.

        Within two promises. Raises RequestError, UnavailableError: this node leads on.
        """
        to = control.hand_over(self.turn, to)
        changed = asyncio.Event()
        self.on_role.append(changed.set)
        try:
            async with asyncio.timeout(2 * self._promise_s):
                while (leads := status.report(self.turn)["leader"]) != to:
                    if leads == self.id and not status.heir(self.turn):
                        break
                    changed.clear()
                    with contextlib.suppress(TimeoutError):  # not every end changes a role
                        async with asyncio.timeout(TICK_S):
                            await changed.wait()
        except TimeoutError:
            leads = 0
        finally:
            self.on_role.remove(changed.set)
        if leads != to:
            now = f"node {leads} leads" if leads else "no leader is known now"
            raise UnavailableError(f"node {to} did not take over: {now}; nothing was lost; see the "
                                   f"log of node {to}")
        return to

    async def hand_over(self) -> None:
        """Before a stop: if this node leads, another does at once, not after an election."""
        if self.turn.core.failed is None and len(self.members) > 1:
            with contextlib.suppress(RequestError, UnavailableError):
                await self.transfer()

    # ------------------------------------------------------------------------------- membership
    async def change_members(self, what: str, node: int, address: str = "", *,
                             promote: bool = False) -> None:
        """Adds, promotes, removes or replaces a member; returns when that is committed.

        A learner becomes a voter later, when it has caught up. Raises RequestError,
        UnavailableError: nothing was changed; OutcomeUnknownError.
        """
        if what == "remove" and node == self.id and status.report(self.turn)["role"] == "leader":
            leader = await self.transfer()
            raise UnavailableError(f"node {node} led and has handed over to node {leader}: nothing "
                                   f"else was changed; ask node {leader} to remove it")
        if what == "add" and self._from_directory:
            raise RequestError("this node was opened by its directory alone, as one node of a "
                               "cluster cannot be: nothing was changed; open it by a configuration")
        if what == "add" and not is_address(address):
            raise RequestError(f"{address!r} is no address: nothing was changed; name host:port")
        change.change(self.turn, what, node, address.encode(), promote)
        began = status.report(self.turn)["term"]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CHANGE_S):
                while status.report(self.turn)["role"] == "leader" and (
                        status.report(self.turn)["term"] == began):
                    if status.settled(self.turn):
                        return
                    await asyncio.sleep(TICK_S)
        raise OutcomeUnknownError(
            f"node {self.id} began to {what} node {node}, and could not commit that: it may be "
            "done or undone; see `dengine member list`")

    # -------------------------------------------------------------------------------- snapshots
    async def take_snapshot(self) -> None:
        """Writes the state to disk now. Raises StorageError, UnavailableError."""
        if not status.report(self.turn)["formed"]:
            raise UnavailableError("the cluster is not formed yet: there is nothing to save; start "
                                   "all nodes")
        if self._machines is not None:
            await self._machines.save()
        ended: asyncio.Future[None] = self.loop.create_future()
        self._savings.append((Saving(self.turn), ended))
        await ended

    def _look_at_savings(self) -> None:
        for each in list(self._savings):
            saving, ended = each
            try:
                if not ended.done() and not saving.done():
                    continue
                if not ended.done():  # else nobody waits any more
                    ended.set_result(None)
            except StorageError as error:
                ended.set_exception(error)
            self._savings.remove(each)

    def newest_snapshot(self) -> str:
        """The path of its file; "": there is none."""
        return self.directory.newest_snapshot(self.turn)

    # ---------------------------------------------------------------------------------- status
    def is_primary(self) -> bool:
        """Does this node lead under a valid lease, the no-op of its term committed?"""
        return status.is_primary(self.turn)

    def is_replica(self) -> bool:
        """Is this a voter that follows and hears its leader?"""
        return status.is_replica(self.turn)

    def is_ready(self) -> bool:
        """Can this node serve its default read policy?"""
        if self.config.raft.read_consistency.default_policy == "EventualRead":
            return self.turn.core.failed is None
        return self.is_primary() or self.is_replica()

    def status(self) -> dict[str, Any]:
        """What /health shows."""
        return status.report(self.turn) | {"version": VERSION, "ready": self.is_ready(),
                                           "unreached": self.troubles.unreached()}

    def overview(self) -> dict[str, Any]:
        """What /admin/status shows: the state, all members and what happened last."""
        return self.status() | {
            "members": status.members(self.turn), "disk": status.disk(self.turn),
            "events": [{"at": at, "what": what} for at, what in self.troubles.events]}

