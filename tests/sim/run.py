"""Execute a plan and check that the cluster makes progress.

A run has up to four phases: load with faults, an idle period, a lasting fault under which the
cluster must still serve, and convergence with the final checks. checks.pyx has the invariants of
each step, and history.py checks the responses.

    run(plan)           raises on failure, with the Run in the exception's `run` attribute
    replay(plan)        prints the plan and the last events, and returns the failure
"""

from __future__ import annotations

import errno
from collections import Counter, deque
from collections.abc import Callable
from typing import Any

import tests.support.assertions  # noqa: F401
from dengine._core.node import control, status
from dengine.errors import StorageError
from tests.sim import history
from tests.sim.checks import Violation
from tests.sim.cluster import Cluster
from tests.sim.idle import IdlePeriod
from tests.sim.late import LateWrites
from tests.sim.locking import Lock
from tests.sim.machines import Machines
from tests.sim.neighbor import Neighbors
from tests.sim.plan import MS, Fault, Plan, neighbor_of, plan
from tests.sim.watching import Changes, Program

SECOND = 1_000_000
PAGE, SLOT = 4096, 96  # size of each of meta's two blocks, and bytes used in it
HEADER = 32  # bytes before the payload of a record
MILD = {
    "kill",
    "stop",
    "pause",
    "stall",
    "cut",
    "cut one way",
    "isolate leader",
    "partition",
    "ring",
    "disconnect",
    "transfer",
    "add",
    "promote",
    "backup",
    "drop past",
}
RETRY_MS = 50  # between attempts at an operator action
RESTART_MS = 1000  # the delay of a supervisor
SERVICE_US = 10 * SECOND  # a cluster with a connected majority must serve within this time
CONVERGE_US = 15 * SECOND  # a healed cluster must serve and converge within this time


class Run:
    def __init__(self, p: Plan) -> None:
        self.plan = p
        self.cluster = c = Cluster(
            p.seed, nodes=p.nodes, strategy=p.strategy, spare=p.spare, **p.options
        )
        self.all = range(p.nodes + p.spare)
        c.think_us, c.keys, c.large = p.think_us, p.keys, p.large
        c.write_percent, c.keyed_percent = p.write_percent, p.keyed_percent
        c.batch_percent, c.txn_percent = p.batch_percent, p.txn_percent
        c.session_percent, c.touches = p.session_percent, p.touches
        c.delay_us = p.delay_us or c.delay_us
        c.on_stop = self._stopped
        c.until_us = p.load_ms * MS
        for node in self.all:
            c.nodes[node].old = p.old
            if p.drift_ppm:
                c.set_clock(node, c.pick(1 << 40), c.pick(2 * p.drift_ppm + 1) - p.drift_ppm)
        self.healed = False
        self.voters: list[int] = []  # during the lasting fault
        self.cut_pair = (-1, -1)  # two nodes whose link is cut
        self.down = -1  # the node that must not be restarted
        self.slow = -1  # the node whose disk is stalled
        self.without_meta = -1  # the node that lost its hard state
        self.wiped = -1  # the wiped node that is waiting to be replaced
        self.starts_seen: dict[int, list[tuple[int, int]]] = {}  # by incarnation, when it went down
        self.joined = set(range(p.nodes))  # past, present and joining members
        self.watchers = [
            Program(c, f"{p.seed}, watcher {i}", p.load_ms * MS) for i in range(p.watchers)
        ]
        self.locks = [Lock(c, b"a%d" % i) for i in range(p.locks)]  # sort before client keys
        self.machines = Machines(c, p.orders, p.load_ms * MS) if p.orders else None
        self.is_supervised = p.neighbor  # even removed nodes are restarted
        self.neighbor = None
        if p.neighbor:
            other = neighbor_of(p)
            other.options["cluster"] = c.nodes[0].setup.cluster
            self.neighbor = Run(other)
            self.neighbor.is_supervised = True

    def __call__(self) -> Run:
        c, p = self.cluster, self.plan
        self._begin()
        if self.neighbor:
            self.neighbor._begin()
            neighbors = Neighbors(c, self.neighbor.cluster, p.seed)
        c.run_for(p.load_ms * MS)
        self._heal()
        if p.idle_ms:
            self._settle()
            IdlePeriod(c, p, self._members).run()
        for turn in range(p.late_writes):
            self._settle()
            LateWrites(c, p, self._members(), turn).run()
        if p.standing != "none":
            self._lasting_fault(p.standing)
        self._converge()
        if self.neighbor:
            neighbors.separate()
            self.neighbor._heal()
            self.neighbor._converge()
        return self

    def _begin(self) -> None:
        """Start the nodes and the load, and schedule the faults."""
        c, p = self.cluster, self.plan
        c.start()
        c.load(p.sessions)
        for lock in self.locks:
            lock.open()
        c.lose, c.repeat, c.reorder, c.corrupt = p.mangle
        c.strict = not any(p.mangle)
        for fault in p.faults:
            c.at(fault.at_ms * MS, lambda fault=fault: self._inject(fault))

    # ----------------------------------------------------------------------------------- faults
    def _inject(self, fault: Fault) -> None:
        if self.wiped >= 0 and fault.kind not in MILD:
            return  # one lost directory is all that is tolerated
        if not self.healed:
            self.cluster.log_event(f"fault: {fault.kind}")
            node = fault.target if fault.target >= 0 else self.cluster.leader()
            getattr(self, "_" + fault.kind.replace(" ", "_"))(max(node, 0), fault)

    def _alive(self, node: int) -> bool:
        return bool(self.cluster.nodes[node].alive)

    def _is_healthy(self, node: int) -> bool:
        """Return whether the node and all members are running, and none is recovering."""
        return self._alive(node) and self.cluster.is_healthy() and node not in self.cluster.broken

    def _stopped(self, node: int) -> None:
        """Restart a node that stopped itself. Wipe it first if it is a learner that is ahead."""
        c = self.cluster
        if c.nodes[node].ahead:
            c.wipe(node)
            self._readmit(node)
        elif c.is_removed(node):
            c.at(RETRY_MS * MS, lambda: self._replace_removed(node))
            if self.is_supervised:
                c.count("removed node restarted")
                self._boot_in(node, RESTART_MS)
            return
        self._boot_in(node, 5 + self.plan.seed % 500)

    def _replace_removed(self, node: int) -> None:
        """Wipe and replace a node whose directory was removed, but whose ID is still a member."""
        if not self._alive(node) and node in self._members() and node != self.wiped:
            self.cluster.wipe(node)
            self._boot(node)
            self._readmit(node)

    def _readmit(self, node: int) -> None:
        """Retry replacing a wiped node until it is a member; a power cut may undo an attempt."""
        c = self.cluster
        if not c.seats(node):
            if c.leader() >= 0:
                c.change(c.leader(), "replace", node)
            c.at(RETRY_MS * MS, lambda: self._readmit(node))

    def _all_are_formed(self) -> bool:
        """Return whether all running nodes know the configuration, which a rejoin requires."""
        return all(s["formed"] for s in self.cluster.states() if s is not None)

    def _boot_in(self, node: int, ms: int) -> None:
        self.cluster.at(max(ms, 1) * MS, lambda: self._boot(node))

    def _boot(self, node: int) -> None:
        c = self.cluster
        if self._alive(node) or node == self.down:
            return
        c.repair(node)
        if node == self.without_meta:
            c.free(node)  # the operator also frees space
            if not c.rejoin(node):
                self._boot_in(node, RETRY_MS)
                return
            self.without_meta = -1
        if self.plan.old and self.plan.upgrades and not self.healed:
            c.nodes[node].old = c.pick(3) == 0
        try:
            c.boot(node)
        except StorageError:  # it cannot record its start
            if not c.cannot_save(node):
                raise
            c.count("start refused by a full disk")
            self._boot_in(node, RETRY_MS)
        else:
            self._offer_copies(node)

    def _note_starts(self, node: int) -> None:
        c = self.cluster
        self.starts_seen[c.nodes[node].setup.incarnation] = c.starts_seen(node)

    def _offer_copies(self, node: int) -> None:
        """A restarted node must refuse a copy of a peer from before the start that it last saw."""
        c = self.cluster
        for incarnation, start in self.starts_seen.pop(c.nodes[node].setup.incarnation, []):
            if self._alive(node):
                c.count("old copy offered after a restart")
                if not c.refuses_copy(node, incarnation, start):
                    raise Violation(f"node {node + 1} has forgotten the start of a peer")

    def _kill(self, node: int, fault: Fault, power: bool = False) -> None:
        if self._alive(node):  # a rejoin needs peers that kept some of their log
            power = power and (self.without_meta < 0 or self.cluster.synced(node) > 0)
            self._note_starts(node)
            self.cluster.kill(node, power)
            self._boot_in(node, fault.for_ms)

    def _power(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self._kill(node, fault, power=True)
        else:  # already killed: its unsynced data is lost
            self.cluster.count("power cut after a kill")
            self.cluster.cut_power(node)

    def _kill_all(self, _: int, fault: Fault, power: bool = False) -> None:
        for node in self.all:
            self._kill(node, fault, power)

    def _power_all(self, _: int, fault: Fault) -> None:
        self._kill_all(0, fault, power=True)

    def _stop(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self._note_starts(node)
            self.cluster.stop(node)
            self._boot_in(node, fault.for_ms)

    def _pause(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("pause")
            self.cluster.pause(node, fault.for_ms * MS)

    def _suspend(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("suspend")
            self.cluster.pause(node, (2000 + fault.for_ms) * MS)

    def _stall(self, node: int, fault: Fault) -> None:
        self.cluster.count("stall")
        self.cluster.stall(node, fault.for_ms * MS)

    def _separate(self, pairs: list[tuple[int, int]], ms: int, both: bool = True) -> None:
        for a, b in pairs:
            self.cluster.cut(a, b, both=both)
        self.cluster.at(ms * MS, lambda: [self.cluster.heal(a, b) for a, b in pairs])

    def _other(self, node: int, fault: Fault) -> int:
        return (node + 1 + fault.other % (len(self.all) - 1)) % len(self.all)

    def _cut(self, node: int, fault: Fault) -> None:
        self.cluster.count("cut")
        self._separate([(node, self._other(node, fault))], fault.for_ms)

    def _cut_one_way(self, node: int, fault: Fault) -> None:
        self.cluster.count("cut one way")
        pair = (node, self._other(node, fault))
        self._separate([pair if fault.other & 1 << 19 else pair[::-1]], fault.for_ms, both=False)

    def _isolate_leader(self, node: int, fault: Fault) -> None:
        self.cluster.count("one isolated")
        self._separate([(node, n) for n in self.all if n != node], fault.for_ms)

    def _partition(self, node: int, fault: Fault) -> None:
        side = {n for n in self.all if fault.other >> n & 1} | {node}
        self.cluster.count("partition")
        self._separate([(a, b) for a in side for b in self.all if b not in side], fault.for_ms)

    def _ring(self, node: int, fault: Fault) -> None:
        """Each node reaches only its neighbours."""
        n = len(self.all)
        self.cluster.count("ring")
        self._separate(
            [(a, b) for a in range(n) for b in range(a) if (a - b) % n not in (1, n - 1)],
            fault.for_ms,
        )

    def _disconnect(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("disconnect")
            self.cluster.disconnect(node, self._other(node, fault))

    def _bad_sync(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("sync error")
            self.cluster.fail(node, "sync", 1 + fault.other % 3, errno.EIO)

    def _bad_write(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("write error")
            self.cluster.fail(node, "write", 1 + fault.other % 3, errno.EIO)

    def _lose_disk(self, node: int, fault: Fault) -> None:
        """Detach the disk. The node is killed or stops by itself; its restart remounts the disk."""
        if self._alive(node) and (self.without_meta < 0 or self.cluster.synced(node) > 0):
            self.cluster.count("disk lost, and mounted again")
            self.cluster.lose_disk(node)
            if fault.other & 1:
                self.cluster.kill(node)
                self._boot_in(node, fault.for_ms)

    def _torn_write(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("torn write")
            self.cluster.tear(node, fault.other % 600)

    def _full(self, node: int, fault: Fault) -> None:
        if self._alive(node):
            self.cluster.count("full disk")
            self.cluster.fill(node, fault.other % 20_000)
            if fault.other & 7 == 6:  # a start then needs space for the hard state
                self.cluster.count("full disk with a copy")
                self.cluster.copy(node)
            self.cluster.at(10 * fault.for_ms * MS, lambda: self.cluster.free(node))
            if fault.other & 1 and self.plan.nodes > 1:  # restart it without its reserve
                self.cluster.stop(node)
                self.cluster.lose_reserve(node)
                self._boot_in(node, fault.for_ms)

    def _flip_meta(self, node: int, fault: Fault) -> None:
        """Corrupt one copy of a stopped node's hard state. The other copy must suffice."""
        if self._alive(node):
            self.cluster.stop(node)
            self._boot_in(node, fault.for_ms)
            disk = self.cluster.nodes[node].disk
            good = [
                page[:SLOT] == page[PAGE : PAGE + SLOT]
                for page in (disk.durable("/node/meta"), disk.read("/node/meta"))
            ]
            if all(good):  # never the last good copy
                self.cluster.count("bit flip in one copy of meta")
                bit = fault.other // 2 % (8 * SLOT)
                disk.flip("/node/meta", 8 * PAGE * (fault.other & 1) + bit)

    def _flip_log(self, node: int, fault: Fault) -> None:
        """Corrupt a synced record of a stopped node. The other nodes still have it."""
        c = self.cluster
        last = c.synced(node) if self._is_healthy(node) else 0
        first = c.first(node) if last else 1
        if first <= last:
            index = first + fault.other % (last + 1 - first)
            epoch, offset = c.place(node, index)
            c.stop(node)  # its watermark then covers all synced records
            self._boot_in(node, fault.for_ms)
            c.damage(node, index, epoch, 8 * offset + fault.other % (8 * HEADER))

    def _flip_snapshot(self, node: int, fault: Fault) -> None:
        """Corrupt the newest snapshot. The older one and the log, or a peer, must restore it."""
        c = self.cluster
        names = c.snapshots(node) if self._is_healthy(node) else []
        if not names or int(names[-1][:16], 16) > c.synced(node):
            return  # only this snapshot may hold the newest entries
        first = c.first(node)
        c.stop(node)
        self._boot_in(node, fault.for_ms)
        names = c.snapshots(node)  # the stop may have removed an obsolete one
        only = first > 1 and not any(int(n[:16], 16) + 1 >= first for n in names[:-1])
        if not only or self.plan.nodes > 1:
            size = len(c.nodes[node].disk.read(f"/node/snapshot/{names[-1]}"))
            c.damage_snapshot(node, names[-1], fault.other % (8 * size), only)

    def _lose_meta(self, node: int, fault: Fault) -> None:
        """Destroy the hard state but keep the log. The node must rejoin with its peers' terms."""
        c = self.cluster
        if (
            self.without_meta < 0
            and self._is_healthy(node)
            and c.synced(node)
            and self._all_are_formed()
        ):
            c.kill(node) if fault.other & 1 else c.stop(node)
            c.lose_meta(node, fault.other // 4 % (8 * SLOT), bool(fault.other & 2))
            self.without_meta = node
            self._boot_in(node, fault.for_ms)

    def _backup(self, node: int, _: Fault) -> None:
        if self._alive(node):
            self.cluster.count("snapshot requested")
            control.request_snapshot(self.cluster.nodes[node].driver)

    def _drop_past(self, node: int, fault: Fault) -> None:
        """Take the steps of `dengine compact`, but go on whether or not the snapshot is done."""

        def drop() -> None:
            if self._alive(node) and control.drop_past(c.nodes[node].driver, 0):
                c.count("past dropped")

        c = self.cluster
        if self._alive(node):
            control.start_segment(c.nodes[node].driver)
            self._backup(node, fault)
            c.at(fault.for_ms * MS, drop)

    def _transfer(self, node: int, fault: Fault) -> None:
        """Transfer leadership to the most advanced voter, or to any node.

        Half of the latter transfers arrive too late, so that the leader takes leadership back.
        """
        target = self._other(node, fault) if fault.other & 1 << 19 else -1
        self.cluster.hand_over(node, target + 1)
        if target >= 0 and fault.other & 1 << 18:
            self._separate(
                [(node, target)], self.plan.options["min_timeout_ms"] + fault.for_ms, both=False
            )

    # ------------------------------------------------------------------------- membership changes
    def _members(self) -> dict[int, str]:
        """Return each member's role according to the leader, or {} if there is no leader."""
        leader = self.cluster.leader()
        return {} if leader < 0 else self.cluster.members(leader)

    def _add(self, _: int, fault: Fault) -> None:
        """Start a non-member with an empty directory, and add it."""
        c, members = self.cluster, self._members()
        new = [
            n for n in self.all if n not in members and (not self._alive(n) or n not in self.joined)
        ]
        if not members or not new:
            return
        node = new[fault.other % len(new)]
        if node in self.joined and not c.is_removed(node):
            return  # its removal may not be committed
        if node in self.joined:
            c.wipe(node)
        self.joined.add(node)
        self._boot(node)
        c.change(c.leader(), "add", node, bool(fault.other & 1 << 19))

    def _promote(self, _: int, fault: Fault) -> None:
        learners = [n for n, role in self._members().items() if role == "learner"]
        if learners:
            self.cluster.change(
                self.cluster.leader(), "promote", learners[fault.other % len(learners)]
            )

    def _remove(self, _: int, fault: Fault) -> None:
        """Remove a member, keeping two voters. A leader transfers leadership instead."""
        c, members = self.cluster, self._members()
        voters = [n for n, role in members.items() if role == "voter"]
        gone = sorted(members)[fault.other % len(members)] if members else -1
        if gone == c.leader() and gone >= 0:
            c.hand_over(gone)
        elif gone >= 0 and (gone not in voters or len(voters) > 2):
            c.change(c.leader(), "remove", gone)

    def _replace(self, node: int, fault: Fault) -> None:
        """A voter loses its directory and comes back with an empty one."""
        c, members = self.cluster, self._members()
        voters = [n for n, role in members.items() if role == "voter"]
        if (
            node == c.leader()
            or node not in voters
            or len(voters) < 3
            or (
                not c.is_healthy()
                or c.broken
                or c.anything_lost()
                or not status.is_settled(c.nodes[c.leader()].driver)
            )
        ):  # no change in progress
            return
        c.kill(node)
        c.wipe(node)
        self.wiped = node
        self._boot_in(node, fault.for_ms)
        c.at((fault.for_ms + 1) * MS, self._retry_replace)

    def _retry_replace(self) -> None:
        """Retry the replacement until the wiped node is a voter again."""
        c, members = self.cluster, self._members()
        if members.get(self.wiped) == "voter" and c.seats(self.wiped):
            self.wiped = -1  # now another may lose its directory
        elif self.wiped >= 0:  # a change in progress may be truncated
            if members.get(self.wiped) == "voter":
                c.change(c.leader(), "replace", self.wiped)
            c.at(RETRY_MS * MS, self._retry_replace)

    # ------------------------------------------------------------------ liveness and final checks
    def _heal(self) -> None:
        c = self.cluster
        self.healed = True
        self.down = self.slow = -1
        c.lose = c.repeat = c.reorder = c.corrupt = 0
        c.heal()
        for node in self.all:
            c.stall(node, 0)
            c.resume(c.nodes[node])
            c.repair(node)
            c.free(node)
            if c.nodes[node].old and self.plan.upgrades:
                if self._alive(node):
                    c.stop(node)
                c.nodes[node].old = False
        for node in sorted(self.joined, key=lambda n: n == self.without_meta):
            self._boot(node)

    def _serve(self, nodes: list[int], what: str) -> None:
        """Retry a write on each node until it is acknowledged.

        Time during which the node is cut off from the leader does not count against the deadline.
        """
        c = self.cluster
        for node in nodes:
            n, late_us, cut_us = 0, 0, 0
            while True:
                n += 1
                if not self._alive(node):  # an earlier fault took effect only now
                    self._boot(node)
                begun, led = c.now_us, c.leader()
                client = c.put(node, b"owed", b"%s %d.%d" % (what.encode(), node, n), 2 * SECOND)
                c.run_until(lambda client=client: client.status >= 0, 3 * SECOND)
                if client.status == history.OK:
                    break
                if set(self.cut_pair) in ({node, led}, {node, c.leader()}):
                    cut_us += c.now_us - begun
                else:
                    late_us += c.now_us - begun
                if cut_us > SERVICE_US:
                    break
                if late_us > SERVICE_US:
                    if 2 * sum(
                        s is not None and not s["recovering"] and i != self.slow
                        for i, s in enumerate(c.states())
                        if i in self.voters
                    ) <= len(self.voters):
                        break  # no quorum of voters that are not recovering
                    raise Violation(f"no service at node {node + 1} with {what}: {c.states()}")
                if client.status != history.UNKNOWN:
                    c.run_for(50 * MS)

    def _lasting_fault(self, what: str) -> None:
        """Inject a lasting fault, and check that each node of the connected majority serves."""
        c = self.cluster
        self._settle()
        self.voters = [n for n, role in self._members().items() if role == "voter"]
        serving, n = list(self.voters), len(self.voters)
        if n < 3:
            return
        c.count("standing: " + what)
        leader = c.leader()
        other = self.voters[(self.voters.index(leader) + 1 + self.plan.seed % (n - 1)) % n]
        if what == "one down":
            node = leader if self.plan.seed & 1 else other
            self.down = node
            c.kill(node)
            serving.remove(node)
        elif what == "leader cut from one":
            c.cut(leader, other)
            self.cut_pair = leader, other
            serving.remove(other)  # it may be unable to reach the leader
        elif what == "one way to leader":
            c.cut(other, leader, both=False)
            self.cut_pair = leader, other
            serving.remove(other)
        elif what == "slow disk":
            c.stall(other, 2 * SERVICE_US)
            self.slow = other  # it cannot save a vote either
            serving.remove(other)
        self._serve(serving, what)
        self._heal()

    def _settles(self, within_us: int) -> bool:
        c = self.cluster
        return c.run_until(lambda: c.settled() and all(map(c.seats, self._members())), within_us)

    def _mount_again(self) -> None:
        """Restart nodes that lost their disk while they needed a snapshot.

        Such a node writes no log, so it does not stop by itself. It only reports that it lags.
        """
        c = self.cluster
        states = c.states()
        first = states[c.leader()]["first"] if c.leader() >= 0 else 0
        lagging = [
            i
            for i, state in enumerate(states)
            if state and c.nodes[i].disk.dead and state["last"] + 1 < first
        ]
        for node in lagging:
            c.kill(node)
            self._boot(node)

    def _empty_unidentified(self) -> None:
        """Follow the leader's advice for a learner whose data it cannot identify."""
        c = self.cluster
        for node in self._members():
            warnings = c.nodes[c.leader()].driver.core.warnings
            is_reported = any(each.startswith(f"node {node + 1} cannot join") for each in warnings)
            if is_reported and self._alive(node) and not c.seats(node):
                c.count("unidentified learner emptied")
                c.kill(node)
                c.wipe(node)
                self._boot(node)

    def _settle(self) -> None:
        c = self.cluster
        if self._settles(CONVERGE_US // 2):
            return
        self._mount_again()
        self._empty_unidentified()
        if not self._settles(CONVERGE_US // 2):
            raise Violation(
                f"a healed cluster does not settle: leader {c.leader()}, "
                f"{[(x.index + 1, x.alive) for x in c.nodes]}, {c.states()}"
            )

    def _end_leases(self) -> None:
        """Check that all leases expire once they are no longer renewed."""
        c = self.cluster
        until = c.now_us + CONVERGE_US
        while self.locks and (c.leader() < 0 or c.leases(c.leader())):
            if c.now_us > until:
                raise Violation(f"leases do not expire: {c.leases(max(c.leader(), 0))}")
            c.run_for(100 * MS)

    def _converge(self) -> None:
        c = self.cluster
        self._end_leases()
        for again in range(2):  # an earlier fault may be noticed only now
            self._settle()
            nodes = sorted(self._members())
            last = [c.put(i, b"last%d" % i, b"last%d.%d" % (i, again)) for i in nodes]
            if c.run_until(c.settled, CONVERGE_US) and all(x.status == history.OK for x in last):
                break
        else:
            raise Violation(f"no service after all faults were healed: {last}, {c.states()}")
        replay = history.check(c.commands(), c.clients, c.configs())
        nodes = sorted(self._members())  # a pending removal may have completed
        for i in nodes:
            if c.items(i) != replay.state:
                raise Violation(f"the state of node {i + 1} differs from the log")
            if not c.same_results(i, nodes[0]):
                raise Violation(f"nodes {i + 1} and {nodes[0] + 1} cache different results")
        self._check_watchers(replay, nodes)
        for lock in self.locks:
            lock.check(replay)
        if self.machines is not None:
            self.machines.check(replay, nodes)
        c.counts["write sent again"] = replay.copies
        c.counts["retry in a client session"] = replay.session_retries
        c.counts["Idempotency-Key again"] = replay.again
        c.counts["Idempotency-Key forgotten"] = replay.forgotten

    def close(self) -> None:
        """Detach the clients, then close the cluster.

        A node holds waiting clients by references that the garbage collector cannot see, and the
        clients hold the cluster.
        """
        for watcher in self.watchers:
            watcher.probe = None
        for lock in self.locks:
            for contender in lock.contenders:
                contender.life.close()
        self.cluster.close()
        if self.neighbor:
            self.neighbor.close()

    def _check_watchers(self, replay: history.Replay, nodes: list[int]) -> None:
        if self.watchers:
            changes = Changes(replay)
            for watcher in self.watchers:
                watcher.finish(nodes)
                watcher.check(replay, changes)
            self.cluster.counts["watch: events told"] = sum(w.told() for w in self.watchers)


def run(p: Plan | int, **fixed: Any) -> Run:
    """Run a plan or a seed, and raise on any failure."""
    current = Run(p if isinstance(p, Plan) else plan(p, **fixed))
    try:
        return current()
    except BaseException as error:
        error.run = current  # type: ignore[attr-defined]
        raise
    finally:
        current.close()


def replay(p: Plan, output: Callable[[str], None] = print) -> BaseException | None:
    """Run a plan again, and print it with its last events. Return the failure, or None."""
    current = Run(p)
    current.cluster.event_log = deque(maxlen=200)
    wrong = None
    try:
        current()
    except Exception as error:
        wrong = error
    output(str(p))
    for line in current.cluster.event_log:
        output(line)
    output(f"digest {current.cluster.digest:016x} after {current.cluster.steps} steps")
    if wrong is not None:
        output(f"{type(wrong).__name__}: {wrong}")
    current.close()
    return wrong


def totals(current: Run) -> Counter[str]:
    """Return the coverage counters that are not zero."""
    return Counter({k: v for k, v in current.cluster.cover().items() if v})
