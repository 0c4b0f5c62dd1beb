"""Runs one node in an event loop: opens it, runs its timers, and closes it.

connections.py keeps it connected to its peers. The core handles the frames and requests themselves.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from typing import TYPE_CHECKING, Protocol

from dengine._core.calls.machines import get_machine_log
from dengine._core.node import control, status
from dengine._node import served
from dengine._node.connections import NUMBER, Connections
from dengine._node.datadir import Directory, setup_of
from dengine._node.diagnostics import Diagnostics, opening
from dengine._node.membership import change_members
from dengine._node.no_machines import NoMachines, run_without_machines
from dengine._node.past.keeper import Keeper
from dengine._node.snapshot_request import SnapshotRequest, newest_snapshot
from dengine._security.audit import Audit
from dengine._security.tls import identity_of
from dengine._system import logs
from dengine._system.files import Files
from dengine._system.wakeup import Wakeup
from dengine.config._schema import split_address
from dengine.errors import (
    RequestError,
    StorageError,
    UnavailableError,
)
from dengine.version import VERSION

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Sequence

    from dengine._core.node.driver import Driver
    from dengine._model.node_status import NodeStatus, Overview
    from dengine._security.tls import Identity
    from dengine.config import Config

log = logging.getLogger("dengine.node")

TICK_S = 0.02  # pre-votes are staggered by 20 ms, and heartbeats are 100 ms apart
CHECK_S = 0.25  # interval between checks of the connections
EMPTY_CHECKS = 12  # checks for which an empty node waits for a leader before it warns
CATCH_UP_S = 10.0  # how long a node that has started waits for its state machines to be ready
LAST_SNAPSHOT_S = 10.0  # how long a node that stops waits for its snapshot,
LAST_SNAPSHOT_BYTES_PER_S = 10 << 20  # plus the time to write it at this rate
TLS_RELOAD_S = 10.0  # interval between checks for changed TLS files


class Machines(Protocol):
    """The interface of the application's state machines that a node uses."""

    has_caught_up: bool  # they have run all committed commands, at some time since the start
    needs_snapshot: bool  # they have saved their state for the next start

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
        self.from_directory = from_directory
        self.loop = loop
        self.failed: asyncio.Future[None] = loop.create_future()
        self.is_served = False  # by `dengine serve`, which sets this before `start`
        self.on_role: list[Callable[[], None]] = []
        self.diagnostics = Diagnostics()
        self._reloading: asyncio.Task[None] | None = None
        self._no_machines: NoMachines | None = None
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._wakeup: Wakeup | None = None
        self._closed = False
        self._snapshot_requests: dict[asyncio.Future[None], SnapshotRequest] = {}
        self._machines_on_disk = 0  # the last command in the state of a requested snapshot
        self._last_role = (0, 0, "")  # term, leader and role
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
                    root = config.cluster.db_root_dir
                    self._no_machines = run_without_machines(self.driver, root)
                else:
                    machines.attach(self.driver)
            except BaseException:
                self.directory.close()
                raise
        self.driver.core.memory.on_warning = self.driver.core.warnings.append
        self._machines = machines
        self._catch_up_until = math.inf  # in the time of the loop
        self._empty_checks = 0
        self.connections = Connections(
            config, loop, self.driver, self.diagnostics, self.identity, raft_port
        )
        self.id = self.connections.id
        self.past = Keeper(self.directory, self.driver)
        self.audit = Audit(self.id, config.access, self.files)
        self.audit.watch(self.driver)

    # ------------------------------------------------------------------------------- life cycle
    async def start(self) -> None:
        """Start the workers, connections and timers. Raise ConfigError if the port is unusable."""
        # These warnings are from recovery. Each is reported with its own numbers.
        for warning in self.driver.core.warnings:
            self.diagnostics.report(logging.WARNING, warning)
        self.driver.core.warnings.clear()
        access = self.config.access
        if not self.from_directory or access.audit_file or access.audit_prefixes:
            # A process that only looks at the data has no audit settings. It leaves the trail
            # alone, or it would consume lines that belong in the node's audit file.
            self.audit.resume()
        if len(self.members) > 1:
            await self.connections.listen()
        elif self.driver.core.single_node and not self.from_directory:
            await self.connections.check_sole_member()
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
        if self._no_machines is not None:
            self._no_machines.start(self.loop)
        self._update_downtime()
        self.past.note()

    async def close(self) -> None:
        """Stop the node and sync the log. Safe to call more than once."""
        try:
            await self.take_last_snapshot()
        finally:
            await self._close()

    async def _close(self) -> None:
        for timer in self._timers.values():
            timer.cancel()
        self._close_connections()
        # The node is already closed, possibly by abandon() before the loop resumed.
        if self._closed:
            return
        self._closed = True
        for ended in self._snapshot_requests:
            ended.cancel()
        try:
            await self.connections.wait_closed()
            await self.audit.flush()
        finally:  # also when cancelled by loop shutdown
            if self._wakeup is not None:
                self.loop.remove_reader(self._wakeup.reader)
            self._release()
            # The task refers back to the node, and so would keep the node's data in memory.
            self._reloading = None
        await logs.delivered()

    def abandon(self) -> None:
        """Close without using the event loop, which is stopped or gone. Connections end with it."""
        if not self._closed:
            self._closed = self.connections.is_closed = True
            self._release()

    def _release(self) -> None:
        try:
            self.past.close()
            self.directory.missing_files.check_at_close(self.driver)
            control.close(self.driver)
            self._update_downtime()
        finally:
            self.audit.close()
            if self._wakeup is not None:
                self._wakeup.close()
            self.directory.close()
        log.info("closed")

    def detach(self) -> None:
        """In a forked child, drop the sockets without touching any shared state."""
        self.connections.detach()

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
        self.connections.keep_alive()
        self.diagnostics.check(CHECK_S, status.disk_busy_us(self.driver) / 1e6, self.directory.path)
        self.diagnostics.check_availability(self.driver.core.unavailable)
        self._warn_if_empty()
        self.audit.check()
        self.directory.missing_files.check_if_due(self.driver)
        self._update_downtime()
        if self.directory.serving:
            self.past.check()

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
        # This is called during a step, which may still use the connections.
        self.loop.call_soon(self._close_connections)

    def _close_connections(self) -> None:
        if self._reloading is not None:
            self._reloading.cancel()
        if self._no_machines is not None:
            self._no_machines.close()
        self.connections.close()

    def _on_role_change(self) -> None:
        # Call the listeners before logging, since an application's log handler may raise.
        for listener in self.on_role:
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
        return self.connections.members

    def _follow_members(self) -> None:
        if self._closed or self.failed.done():
            return
        if self.is_served:
            has_peers = self.members.keys() - {self.id}
            served.mark(self.files, status.report(self.driver)["cluster_id"] if has_peers else "")
        self.connections.follow_members()

    def _log_warnings(self) -> None:
        """Log and clear the core's warnings."""
        while self.driver.core.warnings:
            warning = self.driver.core.warnings.pop(0)
            self.diagnostics.report(logging.WARNING, warning, NUMBER.sub("0", warning))

    # ---------------------------------------------------------------- leadership and membership
    async def transfer(self, to: int = 0) -> int:
        """Transfer leadership to voter `to` (0: the most up-to-date) and return the new leader.

        Takes at most two minimum election timeouts. Raises RequestError or UnavailableError if the
        transfer does not happen.
        """
        to = control.transfer_leadership(self.driver, to)
        changed = asyncio.Event()
        self.on_role.append(changed.set)
        try:
            async with asyncio.timeout(2 * self.connections.min_timeout_s):
                while (leader := status.report(self.driver)["leader"]) != to:
                    if leader == self.id and not status.transfer_target(self.driver):
                        break
                    changed.clear()
                    # Poll as well as wait, because an aborted transfer need not change the role.
                    with contextlib.suppress(TimeoutError):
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

    async def change_members(
        self, what: str, node: int, address: str = "", *, promote: bool = False
    ) -> None:
        """Add, promote, remove or replace a member; see membership.py. A leader first resigns."""
        if what == "remove" and node == self.id and self.members.keys() == {node}:
            raise RequestError(f"cannot remove node {node}, the only member of its cluster")
        if what == "remove" and node == self.id and status.report(self.driver)["role"] == "leader":
            leader = await self.transfer()
            raise UnavailableError(
                f"node {node} was the leader and has transferred leadership to "
                f"node {leader}; send the removal request to node {leader}"
            )
        if what == "add" and self.from_directory:
            raise RequestError(
                "cannot add members to a node that was opened by its directory "
                "only; open it with a configuration"
            )
        await change_members(self.connections, what, node, address, promote=promote)

    async def resign(self) -> None:
        """Transfer leadership, if held, before a shutdown, so that no election timeout passes."""
        if self.driver.core.failed is None and len(self.members) > 1:
            with contextlib.suppress(RequestError, UnavailableError):
                await self.transfer()

    # -------------------------------------------------------------------------------- snapshots
    async def take_snapshot(self) -> None:
        """Write a snapshot now. Raise StorageError or UnavailableError on failure."""
        if not status.report(self.driver)["formed"]:
            raise UnavailableError(
                "cannot take a snapshot: the cluster is not formed yet; start all nodes"
            )
        if self._machines is not None:
            await self._machines.save()
        await self._write_snapshot()

    async def take_last_snapshot(self) -> None:
        """Put the state that the machines have saved on disk. Otherwise this is like a crash."""
        if self._machines is None or not self._machines.needs_snapshot:
            return
        self._machines.needs_snapshot = False
        if self._closed or get_machine_log(self.driver).state_number == self._machines_on_disk:
            return
        seconds = LAST_SNAPSHOT_S + status.next_snapshot(self.driver) / LAST_SNAPSHOT_BYTES_PER_S
        try:
            async with asyncio.timeout(seconds):
                # Wait for a snapshot that is already being written, and then take another. That one
                # may have the last entry, but not the machines' saved state.
                while status.is_writing_snapshot(self.driver):  # noqa: ASYNC110
                    await asyncio.sleep(TICK_S)
                await self._write_snapshot(is_outdated=True)
        except (StorageError, TimeoutError) as error:
            log.warning("the state machines were not saved before closing: %r", error)

    async def _write_snapshot(self, is_outdated: bool = False) -> None:
        report, saved = status.report(self.driver), get_machine_log(self.driver).state_number
        ended: asyncio.Future[None] = self.loop.create_future()
        self._snapshot_requests[ended] = SnapshotRequest(self.driver, self.files, is_outdated)
        ended.add_done_callback(self._snapshot_requests.pop)
        await ended
        # If the snapshot was already up to date, the node may have kept it instead of writing a new
        # one with this state.
        if report["snapshot"] < report["applied"]:
            self._machines_on_disk = saved

    def _check_snapshot_requests(self) -> None:
        for ended, request in self._snapshot_requests.items():
            try:
                if not ended.done() and request.done():  # its caller may have been cancelled
                    ended.set_result(None)
            except StorageError as error:
                ended.set_exception(error)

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
        # A node whose program cannot run the log's commands is not ready, so that a rollout of that
        # program stops.
        if self._waits_for_machines():
            return False
        return self.driver.core.unavailable is None and (self.is_primary() or self.is_replica())

    def _waits_for_machines(self) -> bool:
        machines = self._machines or self._no_machines
        assert machines is not None
        return not machines.has_caught_up and self.loop.time() < self._catch_up_until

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
        members = [*map(self.connections.with_address_in_use, status.members(self.driver))]
        return {
            **self.status(),
            "members": members,
            "disk": status.disk(self.driver),
            "reach": self.past.known_reach(),
            "events": [{"at": at, "what": what} for at, what in self.diagnostics.events],
        }
