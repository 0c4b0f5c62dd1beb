"""One chaos run: apply load and faults, heal the cluster, let it converge, and check the results.

A run passes, fails or is void (inconclusive). After the faults have healed, every node must accept
a write within SERVE_S, and all must converge within CONVERGE_S. While a process runs, /health must
always respond within SILENCE_S.
"""

import asyncio
import json
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from pathlib import Path

from tests.campaigns.chaos.changes import foreign_writes, undelivered
from tests.campaigns.chaos.faults import FaultRecord, Faults
from tests.campaigns.chaos.http import Connection
from tests.campaigns.chaos.load import new, perform
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node, build
from tests.campaigns.chaos.plan import Plan
from tests.campaigns.chaos.watch import request as request_port
from tests.campaigns.histories import history as histories
from tests.campaigns.histories.history import Operation
from tests.campaigns.histories.witness import check
from tests.support.cluster import ROOT

WRITES = ("put", "cas", "delete")
OURS = 1_000_000  # first process number of the runner's own operations
MIN_OPERATIONS = 1500  # with a definite outcome
MIN_TRIGGERED = 0.75  # fraction of the faults that must take effect
FORM_S = 30.0
START_S = 15.0  # from the start of a process until its health port responds
SERVE_S = 15.0
CONVERGE_S = 15.0
SILENCE_S = 3.0
AGREED = ("revision", "keys", "term")
SETTLED_S = 0.5
CALM_S = 1.5  # duration of load after the cluster has recovered
CHILD_S = 15.0
USERS_S = 45.0  # for all TTLs to expire and all watches to see the last change
LOOK_S = 0.1
RESTARTS = 1  # of a node that exited unexpectedly
STALL_S = 1.0  # a longer stall of the monitor makes deadlines meaningless


@dataclass
class Verdict:
    seed: int
    nodes: int
    strategy: str
    directory: str
    violations: list[str] = field(default_factory=list)
    void: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)  # missed deadlines; see `settle`
    operations: int = 0  # with a definite outcome
    writes: int = 0
    unknown: int = 0  # writes
    faults: dict[str, int] = field(default_factory=dict)  # triggered, by kind
    missed: int = 0
    overlapping: int = 0  # maximum number of simultaneous faults
    unavailable_ms: int = 0  # longest time without an acknowledged write
    serve_ms: int = 0  # after the faults had healed
    leader_changes: int = 0
    samples: int = 0
    longest_turn_us: int = 0  # this and the next five come from /metrics at the end
    longest_sync_us: int = 0
    syncs: int = 0
    sync_bytes: int = 0  # to the device
    log_stalls: int = 0  # waits for preallocation
    log_stall_us: int = 0
    used: dict[str, int] = field(default_factory=dict)  # counters from users.py
    seconds: float = 0.0


class Run:
    def __init__(
        self, plan: Plan, root: Path, network: Network | None, min_operations: int = MIN_OPERATIONS
    ) -> None:
        self.plan, self.root, self.network = plan, root, network
        self.min_operations = min_operations
        self.nodes = build(plan, root, network)
        self.verdict = Verdict(plan.seed, plan.nodes, plan.strategy, str(root))
        self.faults = Faults(plan, self.nodes, network, self.request)
        self.connections = {i: Connection(n.host, n.http) for i, n in self.nodes.items()}
        self.own: list[Operation] = []  # our operations, part of the history
        # The last state that all nodes shared, the highest log index at that time, and the time.
        self.agreed: tuple[tuple | None, int, float] = None, 0, 0.0
        self.children: list[subprocess.Popen[bytes]] = []

    async def go(self) -> Verdict:
        """Execute and evaluate the run. Raise OSError if the test environment fails."""
        begun = time.monotonic()
        watch = self.child("watch")  # started first, to detect stalls of the machine
        for node in self.nodes.values():
            node.start()
        await self.until("the cluster forms", FORM_S, self.has_leader)
        load, users = self.child("load"), self.child("users")
        monitor = asyncio.create_task(self.supervise())
        try:
            await self.faults.run(time.monotonic_ns())
            healed = time.monotonic()
            if await self.until("all nodes accept a write", SERVE_S, self.accepts_writes):
                self.verdict.serve_ms = int((time.monotonic() - healed) * 1000)
            await asyncio.sleep(CALM_S)
            await self.end(load)
            await self.end(users, USERS_S)
            if await self.until("all nodes agree", CONVERGE_S, self.has_converged):
                await self.read_all()
            await self.read_metrics()
            await self.end(watch)
        finally:
            monitor.cancel()
        self.stop_nodes()
        self.evaluate()
        self.verdict.seconds = round(time.monotonic() - begun, 1)
        return self.verdict

    # --------------------------------------------------------------------------- processes
    def child(self, module: str) -> "subprocess.Popen[bytes]":
        """Start a helper process and wait until it is ready. The kernel kills it when we exit."""
        spec = {
            "seed": self.plan.seed,
            "clients": self.plan.clients,
            "nodes": {i: (n.host, n.http) for i, n in self.nodes.items()},
            "health": {i: (n.host, n.health) for i, n in self.nodes.items()},
            "history": str(self.root / "load.ndjson"),
            "watched": str(self.root / "watched.json"),
            "used": str(self.root / "used.json"),
        }
        path = self.root / f"{module}.spec.json"
        path.write_text(json.dumps(spec))
        with (self.root / f"{module}.log").open("wb") as log:
            child = subprocess.Popen(
                [
                    "setpriv",
                    "--pdeathsig",
                    "KILL",
                    sys.executable,
                    "-m",
                    f"tests.campaigns.chaos.{module}",
                    str(path),
                ],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                process_group=0,
            )
        self.children.append(child)
        assert child.stdout is not None
        if child.stdout.readline() != b"ready\n":
            raise OSError(f"{module} did not start: see {log.name}")
        return child

    async def end(self, child: "subprocess.Popen[bytes]", within_s: float = CHILD_S) -> None:
        child.terminate()
        status = await asyncio.to_thread(child.wait, within_s)
        if status:
            raise OSError(f"{child.args}: exit status {status}")

    async def supervise(self) -> None:
        """Report nodes that exit unexpectedly as violations, and restart each once."""
        ends: Counter[int] = Counter()
        while True:
            for node in self.nodes.values():
                status = node.ended()
                if status == 0 and node.may_leave:
                    node.note("stop")
                    node.process = None
                elif status is not None:
                    self.verdict.violations.append(
                        f"node {node.id} exited unexpectedly with status {status}:\n{node.tail()}"
                    )
                    node.note("stop")
                    node.process, node.paused = None, False
                    ends[node.id] += 1
                    if ends[node.id] <= RESTARTS:
                        node.start()
            await asyncio.sleep(LOOK_S)

    def stop_nodes(self) -> None:
        for node in self.nodes.values():
            if node.process is not None and (status := node.stop()):
                judged = self.verdict.late if status == -signal.SIGKILL else self.verdict.violations
                judged.append(f"node {node.id}: exit status {status} after SIGTERM:\n{node.tail()}")

    def close(self) -> None:
        """Kill all remaining processes. Safe to call at any time."""
        for node in self.nodes.values():
            if node.process is not None:
                node.kill()
        for child in self.children:
            child.kill()
            child.wait(CHILD_S)
            if child.stdout:
                child.stdout.close()
        for connection in self.connections.values():
            connection.close()

    # ------------------------------------------------------------------------------ waiting
    async def request(self, node: Node, path: str) -> tuple[int, dict]:
        return await request_port(node.host, node.health, path)

    async def until(self, what: str, seconds: float, probe) -> bool:
        deadline = time.monotonic() + seconds
        while not await probe():
            if time.monotonic() > deadline:
                states = [(await self.request(n, "/health"))[1] for n in self.nodes.values()]
                self.verdict.late.append(f"{what}: not within {seconds:g} s: {json.dumps(states)}")
                return False
            await asyncio.sleep(0.02)
        return True

    async def has_leader(self) -> bool:
        return await self.faults.leader() is not None

    async def accepts_writes(self) -> bool:
        """Return whether every node accepts a write."""
        for i in self.nodes:
            op = new(
                OURS + len(self.own), "put", f"healed-{i}", i, value=f"healed-{i}-{len(self.own)}"
            )
            await perform(self.connections[i], op, 1.0)
            self.own.append(op)
            if op.outcome != "ok":
                return False
        return True

    async def has_converged(self) -> bool:
        """Return whether the nodes have converged.

        They must report the same state for SETTLED_S and have applied every entry that was in any
        log when that period began, because an abandoned write may still commit after a slow sync.
        Log indexes are not compared: the cluster clock keeps appending entries that change no key.
        """
        states = [(await self.request(n, "/health"))[1] for n in self.nodes.values()]
        views = {tuple(state.get(name) for name in AGREED) for state in states}
        view = views.pop()
        equal = not views and None not in view
        seen, last, since = self.agreed
        waited = time.monotonic() - since
        if equal and view == seen and waited <= SETTLED_S:
            return False
        if equal and view == seen and all(state["applied"] >= last for state in states):
            return True
        self.agreed = (
            view if equal else None,
            max(state.get("last", 0) for state in states),
            time.monotonic(),
        )
        return False

    # ----------------------------------------------------------------------------- evaluation
    def history(self) -> list[Operation]:
        """Return all operations, including the runner's, tagged with the responding process."""
        recorded = histories.read(self.root / "load.ndjson")
        # A read prepared for a paused node that then died was never sent.
        ours = [op for op in [*self.own, *self.faults.queued] if op.start]
        operations = sorted([*recorded, *ours], key=lambda op: op.end)
        for n, op in enumerate(operations):
            op.life = self.nodes[op.node].life(op.start, op.end) or -1 - n
        return operations

    async def read_all(self) -> None:
        """Read every key from every node. They have converged, so local reads must be fresh too."""
        for key in sorted({op.key for op in self.history()}):
            for i, connection in self.connections.items():
                op = new(OURS + len(self.own), "get", key, i, policy="eventual")
                await perform(connection, op, 5.0)
                op.policy = "linearizable"
                self.own.append(op)
                if op.outcome not in ("ok", "missing"):
                    self.verdict.violations.append(f"a final read failed: {op}")
                    return

    async def read_metrics(self) -> None:
        """Collect the watchdog metrics of the nodes, except those that a pause distorted."""
        for node in (n for n in self.nodes.values() if not n.was_paused):
            connection = Connection(node.host, node.health)
            try:
                text = (await connection.request("GET", "/metrics", within_s=2.0)).body.decode()
            except OSError:
                continue
            finally:
                connection.close()
            take_metrics(self.verdict, text)

    def evaluate(self) -> None:
        verdict, history = self.verdict, self.history()
        watched = json.loads((self.root / "watched.json").read_text())
        used = json.loads((self.root / "used.json").read_text())
        whole = [*history, *foreign_writes(used["own"], 2 * OURS)]
        base = 0 if used["whole"] else None  # after a gap, some revisions have no known writer
        histories.write(self.root / "history.ndjson", whole, base=base)
        if violation := check(whole, base=base):
            verdict.violations.append(str(violation))
        verdict.violations += [
            *undelivered(history, used),
            *used["violations"],
            *watched["violations"],
        ]
        verdict.violations += [
            f"the term of node {i} fell from {high} to {low}"
            for i, high, low, a, b in watched["falls"]
            if not self.nodes[i].was_wiped(a, b)
        ]
        verdict.late += [*self.faults.late, *used["late"]]
        verdict.used = used["count"]
        for node in self.nodes.values():
            verdict.late += silences(node, watched["silences"])
        settle(verdict, watched["stall_s"])
        writes = [op for op in history if op.kind in WRITES]
        verdict.operations = sum(
            op.outcome in ("ok", "conflict", "missing") for op in history if op.process < OURS
        )
        verdict.writes = len(writes)
        verdict.unknown = sum(op.outcome == "unknown" for op in writes)
        verdict.samples = watched["samples"]
        verdict.leader_changes = watched["terms"] - 1
        verdict.unavailable_ms = longest_gap_ms(writes)
        self.count_faults()
        if verdict.operations < self.min_operations:
            verdict.void.append(f"only {verdict.operations} of {self.min_operations} operations")
        verdict.void += self.faults.trouble
        lines = [asdict(d) for d in self.faults.done]
        (self.root / "faults.json").write_text(json.dumps(lines, indent=1))

    def count_faults(self) -> None:
        verdict, real = self.verdict, [d for d in self.faults.done if d.triggered]
        for done in real:
            verdict.faults[done.fault.kind] = verdict.faults.get(done.fault.kind, 0) + 1
        verdict.missed = len(self.faults.done) - len(real)
        verdict.overlapping = overlap(real)
        if len(real) < MIN_TRIGGERED * len(self.plan.faults):
            verdict.void.append(f"only {len(real)} of {len(self.plan.faults)} faults took effect")
        if verdict.overlapping < 2:
            verdict.void.append("no two faults overlapped")


def settle(verdict: Verdict, stall_s: float) -> None:
    """Turn missed deadlines into violations, or void the run if the machine stalled.

    Safety violations (the history, two primaries, decreasing terms) count either way.
    """
    if stall_s > STALL_S:
        verdict.void += [f"the machine stalled for {stall_s:.1f} s", *verdict.late]
    else:
        verdict.violations += verdict.late
    verdict.late = []


def take_metrics(verdict: Verdict, text: str) -> None:
    """Merge one node's metrics into the verdict: the maximum of `longest*`, otherwise the sum."""
    for name in (
        "longest_turn_us",
        "longest_sync_us",
        "syncs",
        "sync_bytes",
        "log_stalls",
        "log_stall_us",
    ):
        metric, scale = (name[:-2] + "seconds", 1e6) if name.endswith("_us") else (name, 1)
        found = re.search(rf"^dengine_{metric}(?:_total)? ([\d.e+-]+)$", text, re.M)
        if found is None:
            raise OSError(f"/metrics has no {metric}")
        before, value = getattr(verdict, name), round(float(found[1]) * scale)
        setattr(verdict, name, max(before, value) if name.startswith("longest") else before + value)


def overlap(faults: list[FaultRecord]) -> int:
    """Return the maximum number of simultaneous faults."""
    edges = sorted([(d.begin_ns, 1) for d in faults] + [(d.end_ns, -1) for d in faults])
    now = most = 0
    for _, step in edges:
        now += step
        most = max(most, now)
    return most


def longest_gap_ms(writes: list[Operation]) -> int:
    """Return the longest time between two acknowledged writes."""
    moments = sorted(op.end for op in writes if op.outcome == "ok")
    return max((b - a for a, b in pairwise(moments)), default=0) // 1_000_000


def silences(node: Node, listed: list[list[int]]) -> list[str]:
    """Report outages of the health port that no pause, kill or restart explains."""
    running: list[tuple[int, int]] = []
    since = None
    for ns, what in node.journal:
        if since is not None:
            running.append((since, ns))
        since = {"start": ns + int(START_S * 1e9), "go": ns}.get(what)
    found = []
    for of, begin, end in listed:
        for a, b in running if of == node.id else []:
            silent = (min(end, b) - max(begin, a)) / 1e9
            if silent > SILENCE_S:
                found.append(f"/health of node {of} did not respond for {silent:.1f} s")
    return found
