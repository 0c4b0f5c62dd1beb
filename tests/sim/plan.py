"""Derive a plan from a seed: a cluster, its load and a schedule of faults.

run.py executes plans. A plan can be printed, shrunk and run again.
"""

from __future__ import annotations

import json
import random
from dataclasses import asdict, dataclass, field
from typing import Any

from dengine._core.node.status import IDEMPOTENCY_RESULT_BYTES

MS = 1000
DISK_FIRST, MEM_FIRST = 0, 1

# The weight of each kind of fault, in plans that enable it.
KINDS = {
    "kill": 4,
    "kill all": 1,
    "stop": 1,
    "power": 4,
    "power all": 1,
    "pause": 3,
    "suspend": 1,
    "stall": 2,
    "cut": 3,
    "cut one way": 2,
    "isolate leader": 2,
    "partition": 2,
    "ring": 1,
    "disconnect": 2,
    "bad sync": 1,
    "bad write": 1,
    "torn write": 2,
    "full": 1,
    "flip meta": 1,
    "flip log": 1,
    "flip snapshot": 1,
    "lose meta": 1,
    "transfer": 3,
    "add": 3,
    "promote": 1,
    "remove": 2,
    "replace": 2,
    "lose disk": 3,
}
CHANGES = {"add", "promote", "remove", "replace"}
SINGLE_NODE = {
    "kill",
    "stop",
    "power",
    "pause",
    "stall",
    "bad sync",
    "torn write",
    "full",
    "flip meta",
    "flip snapshot",
    "lose disk",
}
STANDING = ("none", "one down", "leader cut from one", "one way to leader", "slow disk")
# In ms: heartbeat interval, minimum and maximum election timeout, leader lease.
TIMES = ((100, 600, 1200, 500), (100, 600, 1200, 540), (30, 200, 400, 170), (50, 300, 900, 200))


@dataclass
class Fault:
    at_ms: int
    kind: str
    target: int  # a node, or -1 for the leader at that time
    other: int  # a second node, or a random parameter for the fault
    for_ms: int


@dataclass
class Plan:
    seed: int
    nodes: int
    strategy: int
    load_ms: int
    sessions: int
    think_us: int
    keys: int
    write_percent: int
    large: bool
    drift_ppm: int
    delay_us: int  # mean link delay; 0: about 300 us
    mangle: list[float]
    standing: str
    options: dict[str, Any]
    keyed_percent: int = 0  # of the writes
    session_percent: int = 0  # of the other writes: in a client session, as from a shared store
    touches: bool = False  # transactions may touch keys
    batch_percent: int = 0  # of the writes
    txn_percent: int = 0  # of the writes that are not batches
    spare: int = 0  # nodes that may join
    old: bool = False  # the nodes start as 0.9, at cluster version 1
    upgrades: bool = True  # they then restart as either release, and finally as this one
    watchers: int = 0
    locks: int = 0
    orders: int = 0  # clients that send state machine commands
    idle_ms: int = 0  # after the load, with leases and leader changes; see idle.py
    neighbor: bool = False  # a second cluster has the same IDs; see neighbor.py
    late_writes: int = 0  # rounds of late.py, after the load
    faults: list[Fault] = field(default_factory=list)

    def dumps(self) -> str:
        return json.dumps(asdict(self), indent=1)

    @classmethod
    def loads(cls, text: str) -> Plan:
        fields = json.loads(text)
        fields["faults"] = [Fault(**fault) for fault in fields["faults"]]
        return cls(**fields)

    def __str__(self) -> str:
        lines = [
            f"seed {self.seed}: {self.nodes} nodes, "
            f"{'MemFirst' if self.strategy else 'DiskFirst'}, {self.sessions} clients for "
            f"{self.load_ms} ms, {self.options}, then lasting fault: {self.standing}"
        ]
        lines += [
            f"{f.at_ms:6} ms  {f.kind}, "
            f"{'leader' if f.target < 0 else f'node {f.target + 1}'}, {f.other}, "
            f"for {f.for_ms} ms"
            for f in self.faults
        ]
        return "\n".join(lines)


def add_faults(p: Plan, r: random.Random) -> None:
    allowed = [
        k for k in KINDS if p.nodes > 1 or k in SINGLE_NODE or (k in CHANGES and k != "replace")
    ]
    if p.spare == 0:
        allowed = [k for k in allowed if k not in CHANGES]
    chosen = [k for k in allowed if r.random() < 0.6] or ["kill"]
    every = r.uniform(100, 1500)
    at = r.expovariate(1 / every)
    while at < p.load_ms:
        kind = r.choices(chosen, [KINDS[k] for k in chosen])[0]
        longest = r.choice((50, 500, 3000))
        p.faults.append(
            Fault(
                int(at),
                kind,
                -1 if r.random() < 0.4 else r.randrange(p.nodes + p.spare),
                r.randrange(1 << 20),
                int(r.uniform(5, longest)),
            )
        )
        at += r.expovariate(1 / every)


def add_snapshots(p: Plan, r: random.Random) -> None:
    """Add backups, and requests to drop the past."""
    for kind in ("backup", "drop past"):
        for _ in range(r.choice((0, 3, 20))):
            at, target = r.randrange(p.load_ms), r.randrange(-1, p.nodes + p.spare)
            p.faults.append(Fault(at, kind, target, r.randrange(1 << 20), r.randrange(1, 300)))
    p.faults.sort(key=lambda f: f.at_ms)


def plan(seed: int, **fixed: Any) -> Plan:
    """Return the plan for a seed. `fixed` overrides fields before others are derived from them."""
    r = random.Random(seed)
    nodes = fixed.get("nodes") or r.choice((1, 3, 3, 3, 3, 5, 5, 7))
    strategy = fixed.get("strategy", r.randrange(2))
    heartbeat, min_timeout, timeout, lease = r.choice(TIMES)
    chaos = r.random() < 0.25
    p = Plan(
        seed=seed,
        nodes=nodes,
        strategy=strategy,
        load_ms=fixed.get("load_ms") or r.randrange(3000, 9000),
        sessions=r.choice((1, 3, 6, 10, 20)),
        think_us=r.choice((1, 3, 10, 30)) * MS,
        keys=r.randrange(2, 20),
        write_percent=r.choice((50, 50, 50, 10, 1)),
        large=r.random() < 0.1,
        drift_ppm=r.choice((0, 1000, 10_000, 40_000)),
        delay_us=r.choice((0, 0, 0, 3 * MS, 15 * MS)) if min_timeout >= 600 else 0,
        mangle=[r.choice((0.0, 0.005, 0.03)) if chaos else 0.0 for _ in range(3)]
        + [r.choice((0.0, 0.001)) if chaos else 0.0],
        standing=r.choice(STANDING) if nodes > 1 else "none",
        options={
            "threshold": r.choice((1, 10, 100)),
            "interval_us": r.choice((1, 20)) * MS,
            "segment_bytes": r.choice((16, 32, 64, 1024)) << 10,
            "heartbeat_ms": heartbeat,
            "min_timeout_ms": min_timeout,
            "timeout_ms": timeout,
            "lease_ms": lease,
            "waiting_writes": r.choice((4, 10_000, 10_000)),
        },
    )
    if p.sessions > 3 and p.think_us <= 3 * MS:  # avoid hundreds of segments
        p.options["segment_bytes"] = max(p.options["segment_bytes"], 64 << 10)
    p.spare = fixed.get("spare", r.choice((0, 0, 1, 2)))
    add_faults(p, r)
    p.options["snapshot_entries"] = r.choice((5, 20, 50, 1000))
    p.keyed_percent = r.choice((0, 0, 30, 100))
    p.options["idempotency_retention_ms"] = r.choice((20_000, 20_000, 300))
    p.options["snapshot_keep_bytes"] = r.choice((0, 0, 64 << 10))
    p.batch_percent = r.choice((0, 20, 60))
    p.old = r.random() < 0.25
    p.txn_percent = r.choice((0, 20, 60))
    p.watchers = r.choice((1, 3, 6))
    p.options["history_bytes"] = r.choice((16 << 10, 1 << 20, 1 << 20))
    p.locks = r.choice((0, 1, 5, 12))
    p.orders = r.choice((0, 0, 1, 4))
    for added in [f for f in p.faults if f.kind == "add"]:  # random promotions rarely hit
        if (at := added.at_ms + r.randrange(1500)) < p.load_ms and r.random() < 0.5:
            p.faults.append(Fault(at, "promote", -1, r.randrange(1 << 20), 0))
    p.faults.sort(key=lambda f: f.at_ms)
    p.options["mmap"] = r.choice((0, 1, 1))
    p.session_percent, p.touches = r.choice(((0, False), (0, False), (0, True), (60, True)))
    p.options["idempotency_bytes"] = r.choice((1 << 30, 1 << 30, 40 * IDEMPOTENCY_RESULT_BYTES))
    p.idle_ms = r.choice((0, 0, 0, 0, 0, 10_000, 40_000))
    p.options["shrink_bytes"] = r.choice((50, 50, 32 << 20))
    p.options["shrink_us"] = r.choice((1, 300)) * MS
    p.options["snapshot_entries_wait"] = r.random() < 0.2
    p.neighbor = fixed.get("neighbor", r.random() < 0.25)
    if p.options["idempotency_retention_ms"] >= 20_000:  # the least that users can set
        p.late_writes = fixed.get("late_writes", r.choice((0, 0, 0, 0, 1, 1)))
    add_snapshots(p, r)
    return p


def neighbor_of(p: Plan) -> Plan:
    """Return the plan of the second cluster: a light load, and many membership changes."""
    r = random.Random(f"{p.seed}, neighbor")
    other = Plan(
        seed=r.randrange(1 << 32),
        nodes=3,
        spare=2,
        strategy=p.strategy,
        load_ms=p.load_ms,
        sessions=2,
        think_us=30 * MS,
        keys=p.keys,
        write_percent=50,
        large=False,
        drift_ppm=0,
        delay_us=0,
        mangle=[0.0] * 4,
        standing="none",
        options=dict(p.options),
    )
    kinds = ("add", "add", "remove", "replace", "transfer", "transfer", "kill", "stop", "cut")
    for at in range(300, p.load_ms, 300):
        target = r.choice((-1, r.randrange(5)))
        other.faults.append(
            Fault(at, r.choice(kinds), target, r.randrange(1 << 20), r.randrange(5, 1000))
        )
    return other
