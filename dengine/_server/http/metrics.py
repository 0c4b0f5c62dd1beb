"""What Prometheus reads: one scrape is one look at the node and at the HTTP server.

It decides the names; it keeps no numbers of its own.
"""
from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Protocol

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine._security.tls import Identity

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
ROLES = ("leader", "follower", "candidate", "precandidate")
GAUGES = {
    "term": "current term",
    "leader": "id of the leader, 0 if unknown",
    "commit": "highest index known to be committed",
    "applied": "highest index applied",
    "first": "oldest index that is in the log",
    "last": "last index of the log",
    "snapshot": "index of the last entry in the newest snapshot, 0 if there is none",
    "revision": "revision of the store",
    "keys": "keys in the store",
    "recovering": "1 while this node may have forgotten what it acknowledged",
    "disk_full": "1 while the disk has no room for the next segment of the log",
    "diverged": "1 if the log of this node differs from the leader's where it must not",
    "lease_ms": "remaining lease of a leader, in milliseconds",
    "level": "The cluster level: 1 is readable by version 0.1, 2 by 0.2, 3 by later ones only",
}

# Of what the core counts, in its order: since the start of the process; and as it is now.
COUNTERS = {
    "turns": "turns of the loop",
    "turns_blocked": "turns that waited for a disk for more than 10 ms",
    "elections": "elections that this node began",
    "steps_down": "times this node stopped leading",
    "forwarded": "writes passed on to the leader",
    "log_bytes_written": "bytes of entries written to the log",
    "log_stalls": "times a write waited for prepared space",
    "log_stall_us": "time spent waiting for prepared space, in microseconds",
    "log_disk_full": "times the disk had no room for the next segment of the log",
    "syncs": "completed syncs of the log",
    "sync_bytes": "bytes of the pages that these syncs brought to the device",
    "sync_us": "time spent in these syncs, in microseconds",
    "snapshots_taken": "snapshots of the state written to disk",
    "snapshots_failed": "snapshots that could not be written",
    "snapshots_installed": "snapshots of a leader that took the place of this node's log",
    "snapshot_bytes_received": "bytes of a leader's snapshots received",
    "leases_expired": "leases whose time was over; those of single keys, too",
    "leases_renewed": "renewals of leases",
    "watch_events": "events given to watches",
    "watches_compacted": "times a watch was told that changes it needs are not kept any more",
}
NOW = {
    "longest_turn_us": "longest turn since the start: processor time and time in system calls "
                       "that block, in microseconds",
    "longest_turn_wall_us": "the same by the clock, with what the machine gave to others",
    "longest_sync_us": "longest sync of the log since the start, in microseconds",
    "writes_in_flight": "writes of this node that are proposed or forwarded and not yet applied",
    "writes_waiting": "writes that wait for a leader",
    "reads_waiting": "reads that wait for a leader or for an entry to be applied",
    "leases": "leases; each key with a time to live has one",
    "watches": "open watches",
    "history_bytes": "bytes that the newest changes take, which watches read",
    "history_base": "the oldest revision after which no change is missing there",
}

# The same in the units and with the names that Prometheus wants: what it is of, and how many of its
# units make one of these. The names above stay for who has them on a dashboard.
BASE = {
    "lease_seconds": ("lease_ms", 1e3, "remaining lease of a leader"),
    "longest_turn_seconds": (
        "longest_turn_us", 1e6, "longest turn since the start: processor time and time in system "
        "calls that block"),
    "longest_turn_wall_seconds": (
        "longest_turn_wall_us", 1e6, "the same by the clock, with what the machine gave to others"),
    "longest_sync_seconds": ("longest_sync_us", 1e6, "longest sync of the log since the start"),
    "log_written_bytes_total": (
        "log_bytes_written", 1, "bytes of entries written to the log"),
    "log_stall_seconds_total": ("log_stall_us", 1e6, "time spent waiting for prepared space"),
    "sync_seconds_total": ("sync_us", 1e6, "time spent in syncs of the log"),
    "snapshot_received_bytes_total": (
        "snapshot_bytes_received", 1, "bytes of a leader's snapshots received"),
}
LATENCY = {
    "put": "writes, from the moment this node took one to its answer",
    "read": "reads, from the moment this node took one to its answer",
    "sync": "syncs of the log",
    "apply": "passes that applied committed entries to the store",
}


class Requests(Protocol):
    """The hot HTTP server, as far as it is measured."""

    @property
    def connections(self) -> int: ...

    def requests(self) -> dict[tuple[str, int, str], int]: ...


class Status(Protocol):
    """A node, as far as it is measured."""

    @property
    def identity(self) -> Identity | None: ...

    def status(self) -> dict[str, object]: ...


class Metrics(Collector):
    """`text()` is the body of GET /metrics."""

    def __init__(self, node: Status, http: Requests | None) -> None:
        self.node = node
        self.http = http
        self.registry = CollectorRegistry()
        self.registry.register(self)
        ProcessCollector(registry=self.registry)

    def text(self) -> bytes:
        return generate_latest(self.registry)

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        status = self.node.status()
        counters = status["counters"]
        assert isinstance(counters, dict)
        yield labelled("build_info", "1 for the version that runs", {(VERSION,): 1}, "version")
        yield labelled("role", "1 for the role of this node",
                       {(name,): status["role"] == name for name in ROLES}, "role")
        for name, meaning in GAUGES.items():
            yield GaugeMetricFamily(f"dengine_{name}", meaning, value=number(status[name]))
        lag = number(status["commit"]) - number(status["applied"])
        yield GaugeMetricFamily("dengine_lag", "entries committed but not applied", value=lag)
        yield from members(status)
        for name, value in counters.items():
            if name in NOW:
                yield GaugeMetricFamily(f"dengine_{name}", NOW[name], value=value)
            else:
                yield CounterMetricFamily(f"dengine_{name}", COUNTERS[name], value=value)
        yield from in_base_units({**status, **counters})
        yield from histograms(status["latency"])
        if self.node.identity is not None:
            yield labelled("tls_certificate_expiry_timestamp_seconds",
                           "when the certificate in this file expires, as Unix time",
                           {(file,): at for file, at in self.node.identity.now.expires.items()},
                           "file")
        yield from self.answers()

    def answers(self) -> Iterator[Metric]:
        if self.http is None:                   # this node has no such port
            return
        requests = CounterMetricFamily(
            "dengine_http_requests", "answers", labels=["route", "status", "code"])
        for (route, code, word), count in self.http.requests().items():
            requests.add_metric([route, str(code), word], count)
        yield requests
        yield GaugeMetricFamily(
            "dengine_http_connections", "open connections", value=self.http.connections)


def members(status: Mapping[str, object]) -> Iterator[Metric]:
    """The other members, as this node sees them."""
    yield labelled("level_kept", "1 for each member that keeps the cluster at its level",
                   {(str(member["id"]), str(member["why"])): 1
                    for member in listed(status["level_kept_by"])}, "node", "why")
    seen: dict[tuple[str, ...], float] = {
        (str(member["id"]),): 0 for member in listed(status["unreached"])}
    seen |= {(str(node),): 1 for node in listed(status["connected"])}
    yield labelled("connected", "1 for each other node with which there is a connection, 0 for one "
                   "that is not reached", seen, "node")


def in_base_units(values: Mapping[str, object]) -> Iterator[Metric]:
    for name, (old, units, meaning) in BASE.items():
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        yield kind(f"dengine_{name}", meaning, value=number(values[old]) / units)


def histograms(latency: object) -> Iterator[Metric]:
    """Prometheus counts in each bucket all that the ones before it have, too."""
    assert isinstance(latency, dict)
    for name, meaning in LATENCY.items():
        measured = latency[name]
        bounds = [*map(floatToGoString, measured["bounds_s"]), "+Inf"]
        yield HistogramMetricFamily(
            f"dengine_{name}_duration_seconds", meaning, sum_value=measured["sum_s"],
            buckets=list(zip(bounds, accumulate(measured["counts"]), strict=True)))


def labelled(name: str, meaning: str, values: Mapping[tuple[str, ...], float],
             *labels: str) -> Metric:
    metric = GaugeMetricFamily(f"dengine_{name}", meaning, labels=labels)
    for named, value in values.items():
        metric.add_metric(named, value)
    return metric


def listed(value: object) -> list[Any]:
    assert isinstance(value, list)
    return value


def number(value: object) -> float:
    assert isinstance(value, (int, float))
    return value
