"""The goals of the whole, one row each: what is measured, against what, and what would be enough.

A benchmark names the goal that it measured and gives a figure for each round; the median is judged.
Nothing else knows a limit. d-engine's figures are those that were published for a machine of this
class: it is not in Debian or PyPI, so it is not measured here.

Virtual machines of one class differ by a factor of two from day to day. So what is no ratio within
a run is judged as it would be on the machine of the published figures: `speed` says how fast this
one is, by a server in plain Python that was measured on both.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Literal

PUBLISHED = "published, same class of machine"
SPEED = "speed"                 # what a benchmark calls the speed of this machine, the other's is 1
OPEN = "not measured"
BARE_POST_NS = 1e9 / 79_000     # processor time of a POST at the bare Python server: published


@dataclass(frozen=True)
class Goal:
    """`limit` in `unit`: x (times the other), ns, µs, ms, /s or B."""

    work: str
    end: Literal["at least", "at most"]
    limit: float
    unit: str
    against: str = ""

    def scaled(self, measured: float, speed: float) -> float:
        """What it would be on a machine of speed 1."""
        if PUBLISHED not in self.against and self.unit not in ("ns", "µs"):
            return measured
        return measured / speed if self.end == "at least" else measured * speed

    @property
    def said(self) -> str:
        return f"{self.end} {amount(self.limit, self.unit)}{self.against and f' {self.against}'}"

    def met(self, measured: Sequence[float | None]) -> bool:
        """A round without a figure, for it had errors, is a goal missed."""
        if not measured or any(m is None or not math.isfinite(m) for m in measured):
            return False
        middle = median(m for m in measured if m is not None)
        return middle >= self.limit if self.end == "at least" else middle <= self.limit


LEAST, MOST = "at least", "at most"
ETCD, BARE = "etcd by gRPC", "the bare Python server"
LMDB, LMDB_ONE = "lmdb", "one thread of lmdb"
GOALS = {
    # three nodes in three processes, tasks in the leader's
    "put 100": Goal("embedded put, MemFirst, 100 tasks", LEAST, 150_000, "/s",
                    f"(d-engine 25,700: {PUBLISHED})"),
    "put 100 released": Goal("embedded put, MemFirst, 100 tasks", LEAST, 1.15, "x",
                             "the released 72aac04"),
    "put 1 own": Goal("embedded put, 1 task, p50, the engine's own thread", MOST, 0.15, "ms",
                      f"(d-engine 0.5: {PUBLISHED})"),
    "put 1 current": Goal('embedded put, 1 task, p50, loop="current"', MOST, 0.06, "ms",
                          f"(d-engine 0.5: {PUBLISHED})"),
    "linearizable 100": Goal("embedded linearizable get, 100 tasks", LEAST, 1.8, "x",
                             f"d-engine's 180,000/s ({PUBLISHED})"),
    "linearizable 1000": Goal("embedded linearizable get, 1,000 tasks", LEAST, 2.5, "x",
                              f"d-engine's 180,000/s ({PUBLISHED})"),
    "linearizable released": Goal("embedded linearizable get, 100 tasks", LEAST, 1.6, "x",
                                  "the released e12d8fd"),
    "lease get": Goal("embedded lease get", MOST, 200, "ns", "a call"),
    "eventual get": Goal("embedded eventual get", MOST, 120, "ns", "a call"),
    # three nodes over HTTP
    "http put 64": Goal("HTTP put, MemFirst, 64 connections", LEAST, 0.45, "x", BARE),
    "http put 256": Goal("HTTP put, MemFirst, 256 connections", LEAST, 0.50, "x", BARE),
    "etcd put 1": Goal("HTTP put, DiskFirst, 1 connection", LEAST, 3, "x", ETCD),
    "etcd put 64": Goal("HTTP put, DiskFirst, 64 connections", LEAST, 4, "x", ETCD),
    "etcd put 256": Goal("HTTP put, DiskFirst, 256 connections", LEAST, 3, "x", ETCD),
    "http eventual 64": Goal("HTTP eventual get, 64 connections", LEAST, 0.90, "x", BARE),
    "etcd linearizable 64": Goal("HTTP linearizable get, 64 connections", LEAST, 4, "x", ETCD),
    # one node, blocking
    "store get lmdb": Goal("Store get, one thread", LEAST, 4, "x",
                           f"{LMDB}, a transaction for each"),
    "store get": Goal("Store get, one thread", MOST, 150, "ns"),
    "store put lmdb": Goal("Store put, MemFirst, one thread", LEAST, 1.5, "x",
                           f"{LMDB} with writemap, without sync"),
    "lone put lmdb": Goal("Store put, MemFirst, new processes", LEAST, 1.5, "x",
                          f"{LMDB} with writemap, without sync"),
    "ascending put lmdb": Goal("Store put, MemFirst, new ascending keys", LEAST, 1.1, "x",
                               f"{LMDB} with writemap, without sync"),
    "bytes per sync": Goal("written per sync at 50 puts a second", MOST, 64, "KiB"),
    "empty store": Goal("a store with one key, on disk", MOST, 512, "KiB"),
    "store put": Goal("Store put, MemFirst, beside the system call", MOST, 800, "ns"),
    "store batch": Goal("Store.batch, MemFirst", MOST, 500, "ns", "a put"),
    "store sync 1": Goal("Store put, DiskFirst, 1 thread", LEAST, 2, "x", LMDB_ONE),
    "store sync 100": Goal("Store put, DiskFirst, 100 threads", LEAST, 25, "x", LMDB_ONE),
    "memory": Goal("memory per key, 16 B and its value of 64 B", MOST, 200, "B"),
    # ranges, transactions, watches and leases
    "txn": Goal("a transaction of 3 comparisons and 3 puts, MemFirst", MOST, 2, "x", "a put"),
    "scan": Goal("Store.items, 1,000 keys", MOST, 150, "µs"),
    "scan http": Goal("GET /kv, 1,000 keys", MOST, 1, "ms"),
    "watchers": Goal("one change to 1,000 watchers in the process", MOST, 3, "ms"),
    "crowd memory": Goal("memory of a node with 10,000 watches over HTTP", MOST, 200, "MB"),
    "crowd": Goal("one change a second to 10,000 watches over HTTP", MOST, 30, "%", "of a core"),
    "leases": Goal("10,000 leases of 10 s, renewed by 10 clients", MOST, 5, "%", "of a core"),
    "events p50": Goal("from a put to its watch over HTTP, p50", LEAST, 1, "x",
                       f"as fast as {ETCD}"),
    "events p99": Goal("from a put to its watch over HTTP, p99", LEAST, 1, "x",
                       f"as fast as {ETCD}"),
    "gateway p50": Goal("the same by the JSON of etcd, p50", LEAST, 1, "x", "as fast as etcd's"),
    "gateway p99": Goal("the same by the JSON of etcd, p99", LEAST, 1, "x", "as fast as etcd's"),
    # state machines
    "command": Goal("a trivial command of a state machine, 100 tasks", LEAST, 0.5, "x",
                    "the rate of puts"),
    "command 1": Goal("the same, one at a time", LEAST, 100, "x", "PySyncObj's rate"),
    "saved": Goal("the loop while a machine of 100 MB is saved", MOST, 50, "ms"),
    # the core alone
    "core": Goal("core pipeline, transport and disk simulated, batches of 1,000", MOST, 1600, "ns",
                 "per entry and node"),
    "apply random": Goal("apply of a put, 1,000,000 keys against 1,000, random", MOST, 2.5, "x"),
    "apply ascending": Goal("apply of a put, 1,000,000 keys against 1,000, ascending", MOST, 1.3,
                            "x"),
    # over time, and with size
    "open loop": Goal("p99.9 of embedded put at half the highest rate, open loop, with snapshots",
                      MOST, 10, "x", "its p50, in undisturbed time"),
    "longest turn": Goal("the leader's longest turn since its start", MOST, 20, "ms"),
    "turns blocked": Goal("turns of a Store that waited for a busy disk", MOST, 0, "",
                          "in all runs"),
    "nodes": Goal("cost of a put, 5 nodes against 3", MOST, 1.5, "x"),
    "keys": Goal("cost of a put, 10,000,000 keys against 10,000", MOST, 2.5, "x"),
    "log behind": Goal("cost of a put, 1 GiB of log behind against none", MOST, 1.05, "x"),
}


def number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:.3g}"


def amount(value: float, unit: str) -> str:
    return f"{number(value)}{'' if unit in ('x', '/s', '') else ' '}{unit}"


def spread(measured: Sequence[float | None], unit: str = "") -> str:
    """The median; of several rounds also the least and the most."""
    figures = [m for m in measured if m is not None and math.isfinite(m)]
    if not figures or len(figures) < len(measured):
        return "errors"
    middle = amount(median(figures), unit)
    if len(figures) == 1:
        return middle
    return f"{middle} ({number(min(figures))}–{number(max(figures))})"


def judged(name: str, measured: Sequence[float | None]) -> str:
    if name == SPEED:
        return f"this machine has {spread(measured)} of the published one's speed"
    goal = GOALS[name]
    verdict = "met" if goal.met(measured) else "MISSED"
    return f"{verdict}: {goal.work}: {spread(measured, goal.unit)}; {goal.said}"


def speed_of(measured: Mapping[str, Sequence[float | None]]) -> float:
    """Of this machine, the published one's is 1; 1 where it was not measured."""
    speeds = [speed for speed in measured.get(SPEED, []) if speed]
    return median(speeds) if speeds else 1.0


def rows(measured: Mapping[str, Sequence[float | None]]) -> Iterator[
        tuple[str, str, str, str, str]]:
    """Each goal once: (work, goal, figure, the same at speed 1, met | missed | not measured)."""
    speed = speed_of(measured)
    for name, goal in GOALS.items():
        if name not in measured:
            yield goal.work, goal.said, "", "", OPEN
            continue
        got = measured[name]
        same = [m and goal.scaled(m, speed) for m in got]
        yield (goal.work, goal.said, spread(got, goal.unit),
               "" if same == list(got) else spread(same, goal.unit),
               "met" if goal.met(same) else "missed")
