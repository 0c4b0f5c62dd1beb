"""Generates the plan of a run from its seed: the cluster, the load and the fault schedule.

A storm is a group of overlapping faults. Combinations that exceed the strategy's durability
guarantee are excluded. A fault names its victims by role or by a seed, and they are resolved to
nodes when it is injected.
"""

from dataclasses import dataclass, field
from random import Random

CALM_S = (0.8, 2.0)  # between storms, so that clients make progress
SPREAD_S = (0.3, 2.4)  # delay of the other faults after a storm's first fault
LASTS_S = (1.0, 4.0)  # duration of a fault
OVERLAP_S = 0.4  # minimum overlap of a storm's first fault with each other fault
FIRST = ("isolate-leader", "isolate-leader", "pause-leader", "partition", "one-way")
FIRST_OF_THESE = 0.6  # fraction of storms that start with one of FIRST, leaving a stale leader
FOCUS = 0.5  # fraction of node faults that hit the node already targeted
FIRST_S = 0.7  # duration of load before the first storm
EASY_KINDS = ("pause", "kill")  # need neither namespaces nor mounts

# Relative weights of the kinds of fault, network faults first.
LINK_KINDS = {
    "partition": 4,  # two groups cannot reach each other
    "partial": 3,  # some pairs cannot reach each other
    "one-way": 3,  # one node cannot receive from some others, or cannot send to them
    "ring": 2,  # each node reaches only its two neighbours; with three, one pair is cut
    "isolate-leader": 4,
    "loss": 3,  # random packet loss on some links
    "reset": 2,  # connections between some pairs are reset
}
NODE_KINDS = {
    "pause-leader": 4,  # SIGSTOP, then SIGCONT; its sockets fill in between
    "pause": 3,
    "kill-leader": 3,  # kill -9, then a restart when the fault ends
    "kill": 3,
    "kill-all": 1,
    "cut": 3,  # power cut of one node
    "cut-minority": 2,
    "cut-all": 2,  # DiskFirst only, because MemFirst may lose data
    "wall": 2,  # jumps of the wall clock, also backwards
}
MEMBER_KINDS = {
    "replace": 3,  # a node loses its directory and returns with an empty one
    "move": 2,  # a node is removed, and added again with an empty directory
    "transfer": 2,  # leadership transfer
}
SINGLE_OUT = ("isolate-leader", "pause-leader", "kill-leader")


@dataclass(frozen=True)
class Fault:
    number: int
    kind: str
    at_s: float  # since the start of the load
    lasts_s: float
    seed: int  # for choosing its victims


@dataclass
class Plan:
    seed: int
    nodes: int
    strategy: str
    clients: int
    settings: dict[str, object]
    faults: list[Fault] = field(default_factory=list)
    storms: list[list[int]] = field(default_factory=list)  # numbers of overlapping faults
    seconds: float = 0.0  # until the last fault ended


def make(seed: int, seconds: float, easy: bool = False) -> Plan:
    """Return the plan for `seed`, about `seconds` long. With `easy`, no fault needs root."""
    rng = Random(f"chaos {seed}")
    nodes = rng.choice((3, 3, 3, 4, 5, 5))
    plan = Plan(
        seed, nodes, rng.choice(("MemFirst", "DiskFirst")), rng.randint(10, 16), settings(rng)
    )
    at = FIRST_S
    while at < seconds:
        storm = kinds_of(plan, rng, easy)
        begun = len(plan.faults)
        for n, kind in enumerate(storm):
            begin, lasts = at, rng.uniform(*LASTS_S)
            if n == 0:
                lasts = max(lasts, SPREAD_S[1] + OVERLAP_S)
            elif kind.endswith("-all"):  # goes last, as it leaves no victims for the others
                begin += SPREAD_S[1]
            else:
                begin += rng.uniform(*SPREAD_S)
            plan.faults.append(Fault(len(plan.faults), kind, begin, lasts, rng.getrandbits(48)))
        plan.storms.append(list(range(begun, len(plan.faults))))
        at = max(f.at_s + f.lasts_s for f in plan.faults[begun:]) + rng.uniform(*CALM_S)
    plan.seconds = at
    return plan


def settings(rng: Random) -> dict[str, object]:
    """Draw timeouts (default or shorter), segment and snapshot sizes, and a default read policy."""
    low, high, lease, beat = rng.choice(
        ((600, 1200, 500, 100), (400, 800, 350, 80), (300, 600, 250, 50))
    )
    return {
        "raft.election.election_timeout_min_ms": low,
        "raft.election.election_timeout_max_ms": high,
        "raft.read_consistency.lease_duration_ms": lease,
        "raft.replication.heartbeat_ms": beat,
        "raft.read_consistency.default_policy": rng.choice(
            ("LeaseRead", "LinearizableRead", "EventualRead")
        ),
        "http.request_timeout_ms": rng.choice((100, 1000, 5000)),
        "log.segment_bytes": rng.choice((1 << 20, 1 << 22)),
        "raft.snapshot.entries": rng.choice((100, 1000, 1_000_000)),
        "raft.snapshot.keep_bytes": rng.choice((0, 1 << 20, 1 << 26)),
    }


def kinds_of(plan: Plan, rng: Random, easy: bool) -> list[str]:
    """Draw two to four distinct kinds of fault that may overlap."""
    weights = dict(NODE_KINDS if easy else LINK_KINDS | NODE_KINDS | MEMBER_KINDS)
    if easy:
        weights = {k: w for k, w in weights.items() if k.startswith(EASY_KINDS)}
    if plan.strategy == "MemFirst":
        weights.pop("cut-all", None)
    kinds: list[str] = []
    for n in range(rng.choice((2, 2, 3, 3, 4))):
        kind = rng.choices(list(weights), list(weights.values()))[0]
        if n == 0 and rng.random() < FIRST_OF_THESE:
            kind = rng.choice([k for k in FIRST if k in weights])
        kinds.append(kind)
        for other in list(weights):
            if other == kind or (other.endswith("-all") and kind.endswith("-all")):
                del weights[other]
    return sorted(kinds, key=lambda kind: kind.endswith("-all"))


def links(kind: str, ids: list[int], leader: int | None, rng: Random) -> set[tuple[int, int]]:
    """Return the directed links (from, to) that a fault of this kind affects. Never empty."""
    order = rng.sample(ids, len(ids))
    pairs = [(a, b) for n, a in enumerate(order) for b in order[n + 1 :]]
    both: list[tuple[int, int]] = []
    if kind == "partition":
        some = rng.randint(1, len(order) - 1)
        both = [(a, b) for a in order[:some] for b in order[some:]]
    elif kind == "isolate-leader":
        alone = leader or order[0]
        both = [(alone, b) for b in ids if b != alone]
    elif kind == "ring":
        around = {frozenset((a, order[n - 1])) for n, a in enumerate(order)}
        both = [p for p in pairs if frozenset(p) not in around] or pairs[:1]
    elif kind == "one-way":
        victim = rng.choice([leader or order[0], order[0]])
        others = rng.sample([i for i in ids if i != victim], rng.randint(1, len(ids) - 1))
        deaf = rng.random() < 0.5
        return {(o, victim) if deaf else (victim, o) for o in others}
    elif kind == "loss":
        every = [(a, b) for a in ids for b in ids if a != b]
        return set(rng.sample(every, rng.randint(2, len(every))))
    else:  # partial, reset
        both = rng.sample(pairs, rng.randint(1, max(1, len(pairs) // 2)))
    return set(both) | {(b, a) for a, b in both}


def victims(
    kind: str, up: list[int], nodes: int, leader: int | None, struck: int | None, rng: Random
) -> list[int]:
    """Choose the victims of a fault among the running nodes `up`, if there are any.

    `struck` is the node that another fault of the storm already targets.
    """
    if not up:
        return []
    if kind in ("pause", "kill", "cut") and struck in up and rng.random() < FOCUS:
        return [struck]
    if kind.endswith("-all"):
        return up
    if kind.endswith("-leader"):
        return [leader if leader in up else rng.choice(up)]
    if kind == "cut-minority":
        return rng.sample(up, min(len(up), (nodes - 1) // 2))
    if kind == "cut":
        return [rng.choice(up)]
    return rng.sample(up, rng.randint(1, min(len(up), max(1, nodes // 2))))
