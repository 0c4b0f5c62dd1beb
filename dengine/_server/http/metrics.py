"""Prometheus metrics. Each scrape reads the current status of the node and the HTTP server."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import TYPE_CHECKING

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
    from dengine._core.http.server import HttpServer
    from dengine._model.node_status import Histogram
    from dengine._node.node import Node

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
ROLES = ("leader", "follower", "candidate", "precandidate")
GAUGES = {
    "term": "Current Raft term.",
    "leader": "ID of the leader, or 0 if unknown.",
    "commit": "Highest log index known to be committed.",
    "applied": "Highest log index applied.",
    "first": "Oldest index in the log.",
    "last": "Last index in the log.",
    "snapshot": "Last log index covered by the latest snapshot, or 0 if there is none.",
    "revision": "Current revision of the store.",
    "keys": "Number of keys in the store.",
    "data_bytes": "Total size of the keys and values in the store.",
    "memory_bytes": "Anonymous memory that counts against the limit.",
    "memory_limit_bytes": "Memory limit, from the cgroup or the settings, or 0 if there is none.",
    "memory_full": "1 while there is no memory for new data.",
    "idempotency_bytes": "Size of the table of idempotency results.",
    "idempotency_limit_bytes": "Size of that table from which new Idempotency-Keys are refused.",
    "idempotency_full": "1 while that table is at least 98% full of unexpired results.",
    "recovering": "1 while this node may have lost entries that it acknowledged.",
    "disk_full": "1 while there is no disk space for the next log segment.",
    "diverged": "1 if this node's log has diverged from the leader's.",
    "level": "Cluster version.",
}

# These tables describe the `counters` of node/status. COUNTERS are totals since the process
# started, and CURRENT are gauges. A counter that is in neither table is not exported, and
# tests/http/test_metric_tables.py reports it.
COUNTERS = {
    "turns": "Steps of the node's loop.",
    "turns_blocked": "Steps of the node's loop that waited more than 10 ms for the disk.",
    "elections": "Elections started by this node.",
    "steps_down": "Times this node stepped down as leader.",
    "forwarded": "Writes forwarded to the leader.",
    "log_stalls": "Times a write waited for log space to be preallocated.",
    "log_disk_full": "Times there was no disk space for the next log segment.",
    "syncs": "Completed log fsyncs.",
    "sync_bytes": "Bytes of the pages flushed by log fsyncs.",
    "snapshots_taken": "Snapshots written to disk.",
    "snapshots_failed": "Snapshots that could not be written.",
    "snapshots_installed": "Snapshots from a leader that replaced this node's log.",
    "leases_expired": "Leases that expired, including those of keys with a TTL.",
    "leases_renewed": "Lease renewals.",
    "watch_events": "Events delivered to watches.",
    "watches_compacted": "Watches that failed because the changes they needed were compacted.",
}
CURRENT = {
    "writes_in_flight": "Writes that this node has proposed or forwarded but not yet applied.",
    "writes_waiting": "Writes waiting for a leader.",
    "reads_waiting": "Reads waiting for a leader or for an entry to be applied.",
    "leases": "Number of leases, including one for each key with a TTL.",
    "watches": "Open watches.",
    "history_bytes": "Size of the change history kept for watches, in bytes.",
    "history_base": "Oldest revision after which the change history is complete.",
}

# Values that Prometheus's conventions give another name or unit: (source, divisor, help text).
BASE = {
    "lease_seconds": ("lease_ms", 1e3, "Remaining leader lease."),
    "longest_turn_seconds": (
        "longest_turn_us",
        1e6,
        "Longest step of the node's loop since startup, as CPU time plus "
        "time in blocking system calls.",
    ),
    "longest_turn_wall_seconds": (
        "longest_turn_wall_us",
        1e6,
        "Longest step of the node's loop since startup, as wall-clock time.",
    ),
    "longest_sync_seconds": ("longest_sync_us", 1e6, "Longest log fsync since startup."),
    "log_written_bytes_total": ("log_bytes_written", 1, "Bytes of entries written to the log."),
    "log_stall_seconds_total": ("log_stall_us", 1e6, "Time spent waiting for log preallocation."),
    "sync_seconds_total": ("sync_us", 1e6, "Time spent in log fsyncs."),
    "snapshot_received_bytes_total": (
        "snapshot_bytes_received",
        1,
        "Snapshot bytes received from a leader.",
    ),
}
LATENCY = {
    "put": "Write latency, from acceptance by this node to the response.",
    "read": "Read latency, from acceptance by this node to the response.",
    "sync": "Duration of log fsyncs.",
    "apply": "Time taken to apply a batch of committed entries to the store.",
}


class Metrics(Collector):
    """The collector for one node. `text()` returns the body of GET /metrics."""

    def __init__(self, node: Node, http: HttpServer | None) -> None:
        self.node = node
        self.http = http
        self.registry = CollectorRegistry()
        self.registry.register(self)
        ProcessCollector(registry=self.registry)

    def text(self) -> bytes:
        return generate_latest(self.registry)

    def collect(self) -> Iterator[Metric]:
        status = self.node.overview()
        counters = status["counters"]
        values: dict[str, object] = {**status, **counters}
        yield labelled("build_info", "1 for the running version.", {VERSION: 1}, "version")
        yield labelled(
            "role",
            "1 for this node's current role.",
            {name: status["role"] == name for name in ROLES},
            "role",
        )
        for name, help_text in GAUGES.items():
            yield GaugeMetricFamily(f"dengine_{name}", help_text, value=number(values[name]))
        yield GaugeMetricFamily(
            "dengine_unavailable",
            "1 while this node refuses writes and consistent reads because "
            "it has no leader or cannot keep up with it.",
            value=status["unavailable"] is not None,
        )
        lag = status["commit"] - status["applied"]
        yield GaugeMetricFamily("dengine_lag", "Entries committed but not yet applied.", value=lag)
        if (free := status["disk"]["free_bytes"]) is not None:
            yield GaugeMetricFamily(
                "dengine_disk_free_bytes",
                "Free space on the disk of the data directory.",
                value=free,
            )
        peers = {str(member["id"]): 0 for member in status["unreached"]}
        peers |= {str(node): 1 for node in status["connected"]}
        yield labelled(
            "connected", "1 for each connected peer, 0 for each unreachable one.", peers, "node"
        )
        for name, value in counters.items():
            if name in CURRENT:
                yield GaugeMetricFamily(f"dengine_{name}", CURRENT[name], value=value)
            elif name in COUNTERS:
                yield CounterMetricFamily(f"dengine_{name}", COUNTERS[name], value=value)
        yield from in_base_units(values)
        yield from histograms(status["latency"])
        if (identity := self.node.identity) is not None:
            yield labelled(
                "tls_certificate_expiry_timestamp_seconds",
                "Expiry of the certificate in this file, as Unix time.",
                identity.contexts.expires,
                "file",
            )
        yield from self.http_metrics()

    def http_metrics(self) -> Iterator[Metric]:
        if self.http is None:  # no application port
            return
        requests = CounterMetricFamily(
            "dengine_http_requests", "HTTP requests served.", labels=["route", "status", "code"]
        )
        for (route, code, label), count in self.http.requests().items():
            requests.add_metric([route, str(code), label], count)
        yield requests
        yield GaugeMetricFamily(
            "dengine_http_connections", "Open HTTP connections.", value=self.http.connections
        )


def in_base_units(values: Mapping[str, object]) -> Iterator[Metric]:
    for name, (source, units, help_text) in BASE.items():
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        yield kind(f"dengine_{name}", help_text, value=number(values[source]) / units)


def histograms(latency: Mapping[str, Histogram]) -> Iterator[Metric]:
    """Yield the latency histograms, with the cumulative buckets that Prometheus expects."""
    for name, help_text in LATENCY.items():
        measured = latency[name]
        bounds = [*map(floatToGoString, measured["bounds_s"]), "+Inf"]
        yield HistogramMetricFamily(
            f"dengine_{name}_duration_seconds",
            help_text,
            sum_value=measured["sum_s"],
            buckets=list(zip(bounds, accumulate(measured["counts"]), strict=True)),
        )


def labelled(name: str, help_text: str, values: Mapping[str, float], label: str) -> Metric:
    metric = GaugeMetricFamily(f"dengine_{name}", help_text, labels=[label])
    for named, value in values.items():
        metric.add_metric([named], value)
    return metric


def number(value: object) -> float:
    assert isinstance(value, (int, float))
    return value
