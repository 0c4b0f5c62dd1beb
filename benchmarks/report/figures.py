"""The published figures and their goals.

A goal is a ratio against a peer that was measured in turns with dengine in the same run.
Only single programs print goals. To add a row, save a measurement from a program and add a Figure
with its name to FIGURES.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Literal

import numpy as np

Unit = Literal["s", "/s", "B"]  # more is better only for "/s"
NGINX = "Three nodes behind Nginx, fsync"
CLIENT = "Client, three nodes, fsync"
CONNECT = 'connect("./data")'
READERS = 'connect("./data"), four processes'
OPEN = "dengine.open"
SERVERS = "Three nodes, direct, fsync"
ENGINE = "Embedded cluster, no fsync"
STORE = "dengine.open, 10,000 keys"
PROCESSES = "10,000 keys, no fsync"
REPLICATED = "Three nodes, direct, no fsync"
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
    in_summary: bool = False  # on the last screen of `make bench`


def figures(group: str, name: str, unit: Unit, *rows: tuple[str, ...]) -> list[Figure]:
    """Return a figure for each row of a label, a peer, and optionally the label in the chart.

    `name` makes the measurement's name of the label. A label that begins with * is in the summary.
    """
    return [
        Figure(
            group,
            label.lstrip("*").removesuffix(": rate").replace("p999", "p99.9"),
            name.format(label.lstrip("*")),
            "/s" if label.endswith("rate") else unit,
            peer,
            chart="".join(chart),
            in_summary=label.startswith("*"),
        )
        for label, peer, *chart in rows
    ]


FIGURES = [
    *figures(
        NGINX,
        "Nginx, DiskFirst {}",
        "s",
        ("*put, 1 client: p50", "etcd", "Put through Nginx, p50"),
        ("*put, 1,000/s: p99", "etcd", "Put through Nginx, p99 at 1,000/s"),
        ("*put, 64 clients: rate", "etcd", "Puts through Nginx, 64 clients"),
        ("*get, 64 clients: rate", "etcd", "Reads through Nginx, 64 clients"),
    ),
    *figures(
        CLIENT,
        "Client: {}",
        "s",
        ("*get", "etcd", "Client get"),
        ("get", "Redis"),
        ("*get_many of 20", "etcd"),
        ("get_many of 20", "Redis"),
        ("range of 10", "etcd"),
        ("*put", "etcd", "Client put"),
        ("*put", "Redis"),
        ("add", "etcd"),
        ("add", "Redis"),
        *(
            (name, peer)
            for name in ("transact on 2 keys", "free lock")
            for peer in ("etcd", "Redis")
        ),
        ("*load in batches of 500", "etcd"),
        ("load in batches of 500", "Redis"),
    ),
    *figures(
        CONNECT,
        "connect: {}",
        "s",
        ("*put with fsync", "SQLite", "connect: put"),
        ("put with fsync", "lmdb"),
        ("*get", "lmdb", "connect: get"),
        ("get of hot keys", "lmdb"),
        ("*get", "SQLite"),
        ("get", "SQLite with mmap"),
        *(
            (f"{star}{call}", peer)
            for call in ("get_many of 20", "range of 10", "scan of all keys", "put")
            for star, peer in (("", "lmdb"), ("*", "SQLite"), ("", "SQLite with mmap"))
        ),
        ("transact on 2 keys", "lmdb"),
        ("transact on 2 keys", "SQLite"),
        ("free lock", "diskcache"),
    ),
    *figures(
        READERS,
        "readers: {}",
        "/s",
        ("256 B", "lmdb", "connect: reads, 4 processes"),
        *((label, "lmdb") for label in ("256 B, 5% puts", "4 kB", "100 kB")),
    ),
    Figure(READERS, "own memory of a reader", "readers: memory", "B", LIMIT),
    *figures(
        OPEN,
        "open: {}",
        "s",
        ("*put with fsync", "SQLite", "open: put"),
        ("*get", "lmdb", "open: get"),
        *(
            (call, "lmdb")
            for call in ("get_many of 20", "range of 10", "put", "transact on 2 keys")
        ),
    ),
    *figures(
        SERVERS,
        "{}",
        "s",
        ("put, 1 client: p50", "etcd"),
        ("put, 1,000/s: p99", "etcd"),
        ("put, 1,000/s: p999", "etcd"),
        ("put, 64 clients: rate", "etcd", "Puts to the leader, 64 clients"),
        ("linearizable get, 64 clients: rate", "etcd", "Reads from the leader, 64 clients"),
        ("watch: p50", "etcd"),
        ("watch: p99", "etcd"),
        ("failover", "etcd", "Failover time"),
    ),
    Figure(
        SERVERS, "memory, empty", "memory, empty", "B", "etcd", chart="Memory of an empty server"
    ),
    Figure(SERVERS, "memory, 100,000 keys", "memory, 100,000 keys", "B", "etcd"),
    *figures(
        REPLICATED,
        "replicated {}",
        "s",
        *(
            (f"put, {load}", peer)
            for load in ("1 client: p50", "2,000/s: p99", "2,000/s: p999", "64 clients: rate")
            for peer in ("Redis", "NATS")
        ),
    ),
    Figure(ENGINE, "command, 1 task", "command, 1 task: rate", "/s", "PySyncObj", 100),
    Figure(ENGINE, "put, 1,000 tasks", "put, 1,000 tasks: rate", "/s", "PySyncObj"),
    Figure(STORE, "get", "store get", "/s", "lmdb", 4),
    Figure(STORE, "get", "store get", "/s", "diskcache"),
    Figure(STORE, "put, no fsync", "store put, no fsync", "/s", "lmdb", 1.5),
    Figure(STORE, "put, no fsync", "store put, no fsync", "/s", "diskcache"),
    Figure(STORE, "put, fsync", "store put, fsync", "/s", "lmdb", 2),
    Figure(STORE, "put, fsync", "store put, fsync", "/s", "SQLite"),
    Figure(STORE, "put, fsync, 100 threads", "store put, fsync, 100 threads", "/s", "lmdb", 25),
    Figure(PROCESSES, "shared put", "shared put", "/s", "redis-py", 2),
    Figure(PROCESSES, "shared put", "shared put", "/s", "diskcache", 2),
    Figure(PROCESSES, "shared put", "shared put", "/s", "lmdb"),
    *(
        Figure(PROCESSES, name, name, "/s", "redis-py", goal)
        for name, goal in (
            ("Client get, 1 process", 1),
            ("Client put, 1 process", 1),
            ("Client get, 4 processes", 1.2),
            ("Client put, 4 processes", 1.2),
            ("AsyncClient get, 100 tasks", 2),
            ("AsyncClient put, 100 tasks", 2),
        )
    ),
    Figure(PROCESSES, "attach to a shared store", "shared attach", "s", LIMIT),
]
# The README's rows: the use, its group, and the labels of a read and of a write with fsync.
USES = [
    ("Three nodes behind Nginx, 64 connections", NGINX, "get, 64 clients", "put, 64 clients"),
    ("A Python client of three nodes", CLIENT, "get", "put"),
    ("Several processes on a directory (`connect`)", CONNECT, "get", "put with fsync"),
    ("One process (`open`)", OPEN, "get", "put with fsync"),
]
NO_CONSENSUS = "Redis"  # so it does not do the job of a cluster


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
    def verdict(self) -> str:
        """Return "worse", "tie" if the interval includes 1, or "" if dengine is better."""
        low, high = self.interval
        return "tie" if low <= 1 <= high else "worse" if self.ratio < 1 else ""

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
