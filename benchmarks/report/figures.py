"""The published figures and their goals.

A goal is a ratio against a peer that was measured in turns with dengine in the same run. Only the
terminal shows goals. To add a row, save a measurement from a program and add a Figure with its name
to FIGURES.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Literal

import numpy as np

Unit = Literal["s", "/s", "B"]  # more is better only for "/s"
SERVERS = "Servers, fsync"
ENGINE = "Embedded cluster, no fsync"
STORE = "In-process store"
PROCESSES = "Shared and clients, no fsync"
REPLICATED = "Servers, no fsync"
SHARED_PUTS = "Shared store puts, 4 processes, no fsync"
LIMIT = "limit"  # in place of a peer, for a goal that is a fixed amount
QUANTILES = 1 - np.geomspace(0.5, 0.0001, 50)  # of a latency plot: from p50 to p99.99
RESAMPLES = 10_000


@dataclass(frozen=True)
class Figure:
    """One row of the summary and of docs/benchmarks.md."""

    group: str
    label: str
    measurement: str  # the name under which a program saves it
    unit: Unit
    peer: str
    goal: float = 1  # the minimum ratio
    chart: str = ""  # its label in the chart, if it appears there
    headline: bool = False  # whether the README lists it, under the chart's label


FIGURES = [
    Figure(
        SERVERS,
        "put p50, 1 client",
        "put, 1 client: p50",
        "s",
        "etcd",
        3,
        "Cluster put p50, 1 client",
        headline=True,
    ),
    Figure(SERVERS, "put p99, 64 clients", "put, 64 clients: p99", "s", "etcd"),
    Figure(SERVERS, "put p99.9, 64 clients", "put, 64 clients: p999", "s", "etcd"),
    Figure(
        SERVERS,
        "put, 64 clients",
        "put, 64 clients: rate",
        "/s",
        "etcd",
        4,
        "Cluster puts, 64 clients",
        headline=True,
    ),
    Figure(
        SERVERS,
        "linearizable get, 64 clients",
        "linearizable get, 64 clients: rate",
        "/s",
        "etcd",
        4,
        "Cluster reads, 64 clients",
    ),
    Figure(SERVERS, "watch p50", "watch: p50", "s", "etcd"),
    Figure(SERVERS, "watch p99", "watch: p99", "s", "etcd", chart="Watch latency, p99"),
    Figure(SERVERS, "failover", "failover", "s", "etcd", chart="Failover time"),
    Figure(
        SERVERS,
        "memory, empty",
        "memory, empty",
        "B",
        "etcd",
        chart="Memory of an empty server",
        headline=True,
    ),
    Figure(
        SERVERS,
        "memory, 100,000 keys",
        "memory, 100,000 keys",
        "B",
        "etcd",
        chart="Memory with 100,000 keys",
    ),
    Figure(
        REPLICATED,
        "put p50, 1 client",
        "replicated put, 1 client: p50",
        "s",
        "Redis",
        0.75,
        "Cluster put p50, no fsync",
    ),
    Figure(REPLICATED, "put p99.9, 1 client", "replicated put, 1 client: p999", "s", "NATS", 1.5),
    Figure(REPLICATED, "put p99, 64 clients", "replicated put, 64 clients: p99", "s", "Redis"),
    Figure(REPLICATED, "put, 64 clients", "replicated put, 64 clients: rate", "/s", "Redis"),
    Figure(REPLICATED, "put, 64 clients", "replicated put, 64 clients: rate", "/s", "NATS"),
    Figure(ENGINE, "command, 1 task", "command, 1 task: rate", "/s", "PySyncObj", 100),
    Figure(
        ENGINE,
        "put, 1,000 tasks",
        "put, 1,000 tasks: rate",
        "/s",
        "PySyncObj",
        chart="Embedded cluster puts, no fsync",
    ),
    Figure(STORE, "get", "store get", "/s", "lmdb", 4, "In-process store reads"),
    Figure(STORE, "get", "store get", "/s", "diskcache"),
    Figure(
        STORE,
        "put, no fsync",
        "store put, no fsync",
        "/s",
        "lmdb",
        1.5,
        "In-process store puts, no fsync",
        headline=True,
    ),
    Figure(STORE, "put, no fsync", "store put, no fsync", "/s", "diskcache"),
    Figure(STORE, "put, fsync", "store put, fsync", "/s", "lmdb", 2),
    Figure(
        STORE,
        "put, fsync",
        "store put, fsync",
        "/s",
        "SQLite",
        chart="In-process store puts, fsync",
    ),
    Figure(STORE, "put, fsync, 100 threads", "store put, fsync, 100 threads", "/s", "lmdb", 25),
    Figure(
        PROCESSES, "shared get", "shared get", "/s", "lmdb", 1.5, "Shared store reads, 4 processes"
    ),
    Figure(PROCESSES, "shared, 5% puts", "shared, 5% puts", "/s", "lmdb"),
    Figure(PROCESSES, "shared, 5% puts", "shared, 5% puts", "/s", "diskcache", 5),
    Figure(PROCESSES, "shared put", "shared put", "/s", "redis-py", 2),
    Figure(PROCESSES, "shared put", "shared put", "/s", "diskcache", 2, SHARED_PUTS, headline=True),
    Figure(PROCESSES, "shared put", "shared put", "/s", "lmdb", chart=SHARED_PUTS),
    *(
        Figure(PROCESSES, name, name, "/s", "redis-py", goal, *chart)
        for name, goal, *chart in (
            ("Client get, 1 process", 1, "Client reads, 1 process"),
            ("Client put, 1 process", 1, "Client puts, 1 process, no fsync"),
            ("Client get, 4 processes", 1.2),
            ("Client put, 4 processes", 1.2),
            ("AsyncClient get, 100 tasks", 2),
            ("AsyncClient put, 100 tasks", 2),
        )
    ),
    Figure(PROCESSES, "attach to a shared store", "shared attach", "s", LIMIT),
    Figure(PROCESSES, "memory after reading it all", "shared memory", "B", LIMIT),
]


@dataclass(frozen=True)
class Row:
    """A figure with the values of each round."""

    figure: Figure
    ours: Sequence[float]
    theirs: Sequence[float]

    @property
    def ratio(self) -> float:
        """The ratio of the medians. Above 1, dengine is better."""
        return self._ratio(median(self.ours), median(self.theirs))

    @property
    def interval(self) -> tuple[float, float]:
        """The ratio's 95% bootstrap confidence interval. Both values of a round stay together."""
        rounds = np.column_stack([self.ours, self.theirs])
        resampled = np.random.default_rng(1).choice(rounds, (RESAMPLES, len(rounds)))
        low, high = np.quantile(self._ratio(*np.median(resampled, axis=1).T), [0.025, 0.975])
        return low, high

    @property
    def is_met(self) -> bool:
        return self.ratio >= self.figure.goal

    def _ratio(self, ours: float, theirs: float) -> float:
        return ours / theirs if self.figure.unit == "/s" else theirs / ours


@dataclass
class Run:
    """The results of `python -m benchmarks`, as stored in its JSON file."""

    command: str
    machine: str
    noise: float = 0.0  # the fraction of the CPUs that other processes or the host took
    versions: dict[str, str] = field(default_factory=dict)
    measurements: dict[str, dict[str, list[float]]] = field(default_factory=dict)

    def rows(self) -> list[Row]:
        """Return the figures for which both dengine and the peer were measured."""
        rows = []
        for figure in FIGURES:
            systems = self.measurements.get(figure.measurement, {})
            if systems.get("dengine") and systems.get(figure.peer):
                rows.append(Row(figure, systems["dengine"], systems[figure.peer]))
        return rows


def number(value: float) -> str:
    """Format a number with three significant digits and no exponent."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def amount(value: float, unit: str) -> str:
    """Format seconds, bytes or a rate in a readable unit."""
    if unit == "/s":
        return f"{number(value)}/s"
    if unit == "B":
        return f"{number(value / 2**20)} MiB"
    scale, name = (1, "s") if value >= 1 else (1e3, "ms") if value >= 1e-4 else (1e6, "µs")
    return f"{number(value * scale)} {name}"
