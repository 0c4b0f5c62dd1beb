"""Turns a node's state into the text and numbers on the status page.

Also computes rates, latencies and chart paths from earlier samples. Contains no HTML.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

from dengine._model.status_text import describe_memory, describe_transfer, number, size, span
from dengine._model.verdict import cluster_commit, is_catching_up, role_of, verdict_of, voters_of

if TYPE_CHECKING:
    from dengine._model.node_status import AdminStatus, Histogram, MemberStatus, NodeStatus
    from dengine._server.http.page.template import View

SAMPLE_S = 2.0  # between samples
HISTORY_S = 300.0  # period covered by the charts and latencies
WINDOW_S = 4.0  # minimum period for the current rate
WIDTH, HEIGHT = 300, 60  # a chart's viewBox in page.html
EVENTS = 12  # recent events shown; /admin/status has more
UNKNOWN = "–"
LATENCIES = {"put": "write", "read": "read", "sync": "log fsync", "apply": "apply"}


class Sample(NamedTuple):
    """The parts of a state that later states are compared with."""

    at: float  # monotonic
    commit: int | None  # the cluster's commit index
    counters: dict[str, int]
    latency: dict[str, Histogram]


class History:
    """The samples of the last HISTORY_S seconds, one every SAMPLE_S."""

    def __init__(self) -> None:
        self.samples: deque[Sample] = deque(maxlen=int(HISTORY_S / SAMPLE_S) + 1)

    def add(self, state: NodeStatus) -> None:
        sample = take_sample(state)
        if self.samples and sample.at - self.samples[-1].at > 1.5 * SAMPLE_S:
            # After a pause, the node has yet to learn the cluster's current commit index.
            sample = sample._replace(commit=None)
        self.samples.append(sample)

    def until(self, state: NodeStatus) -> list[Sample]:
        """Return the samples to display, oldest first, ending with one of this state."""
        now = take_sample(state)
        samples = [sample for sample in self.samples if 0 < now.at - sample.at <= HISTORY_S]
        # The last sample is dropped if it is too recent to compute a rate from.
        if len(samples) > 1 and now.at - samples[-1].at < SAMPLE_S / 2:
            samples.pop()
        return [*samples, now]


def take_sample(state: NodeStatus) -> Sample:
    latency = state.get("latency", {})
    return Sample(time.monotonic(), cluster_commit(state), state["counters"], latency)


def build_view(state: AdminStatus, history: History, *, stopping: bool = False) -> View:
    """Return the values of all placeholders for this state."""
    samples = history.until(state)
    mark, headline, troubles = verdict_of(state)
    if stopping:
        mark, headline = "warn", f"node {state['node_id']} is stopping"
    verdict = capitalized(headline or f"node {state['leader']} is the leader")
    troubles += [f"node {t['to']} {describe_transfer(t)}" for t in state["snapshot_transfers"]]
    return {
        "title": f"{verdict} – node {state['node_id']} of {state['cluster_name']}",
        "name": state["cluster_name"],
        "security": security_of(state),
        "node": f"node {state['node_id']}",
        "verdict": verdict,
        "standing": describe_role(state),
        "mark": mark,
        "troubles": [{"trouble": f"{capitalized(trouble)}."} for trouble in troubles],
        "lag": number(state["commit"] - state["applied"]),
        **throughput_of(samples),
        **latencies_of(samples),
        **disk_of(state, samples[-1], samples[0] if len(samples) > 1 else None),
        **members_of(state),
        "facts": [{"name": name, "value": value} for name, value in facts_of(state)],
        "events": [
            {"time": clock(event["at"]), "what": event["what"]}
            for event in reversed(state["events"][-EVENTS:])
        ],
        "at": clock(time.time()),
        "version": state["version"],
        "cluster": state["cluster_id"],
    }


# --------------------------------------------------------------------------- the node and its peers
def describe_role(state: AdminStatus) -> str:
    """Describe this node's role and connectivity."""
    id, term, members = state["node_id"], state["term"], state["members"]
    node = f"This page is from node {id}"
    if not state["formed"]:
        if is_catching_up(state):
            return f"{node}, which is getting its data from the leader. Leave it running."
        if role_of(state) == "learner":
            return (
                f"{node}. Run `dengine member add {id} HOST:PORT --promote`, or if it is a member "
                f"that has lost its data, `dengine member replace {id}`."
            )
        voters = voters_of(state)
        return (
            f"{node}. The cluster forms once all initial members are connected; "
            f"{sum(each['connected'] for each in voters)} of {len(voters)} are."
        )
    if len(members) == 1:
        return f"{node}, a single-node cluster."
    if not state["leader"]:
        return f"{node}, in term {term}. If only this node is cut off, the others still serve."
    unreachable = sum(not member["connected"] for member in members)
    others = (
        f"All {len(members)} members are connected."
        if not unreachable
        else f"{unreachable} of {len(members)} members {'is' if unreachable == 1 else 'are'} not "
        "connected."
    )
    role = "a learner in" if role_of(state) == "learner" else "a follower in"
    return f"{node}, {'the leader of' if state['leader'] == id else role} term {term}. {others}"


def security_of(state: AdminStatus) -> str:
    tls = state["tls"]
    tokens = "tokens required" if state["access_required"] else "no tokens required"
    if not tls:
        return f"TLS off, {tokens}"
    valid = f"valid for {span(tls['expires_in_s'])}" if tls["expires_in_s"] > 0 else "expired"
    return f"TLS {'optional (tls.mixed)' if tls['mixed'] else 'on'}, {valid}, {tokens}"


def members_of(state: AdminStatus) -> View:
    """Return the table of members."""
    rows = []
    for member in state["members"]:
        node = member["id"]
        role = "leader" if node == state["leader"] else member["role"]
        # A new leader counts from 0 for a member that has not answered it, so that 0 means unknown.
        match = member["match"] if member["match"] or member["connected"] else None
        host, colon, port = member["address"].rpartition(":")
        rows.append(
            {
                "id": str(node),
                "host": host,
                "port": colon + port,
                "role": f"{role}, being promoted" if member["promoting"] else role,
                "link": describe_link(state, member),
                "link_mark": "good" if member["connected"] else "bad",
                "behind": UNKNOWN if match is None else number(max(0, state["commit"] - match)),
            }
        )
    return {
        "members": rows,
        "unseen": ""
        if state["leader"] == state["node_id"] or len(rows) == 1
        else "Only the leader knows how far behind the other members are.",
    }


def describe_link(state: NodeStatus, member: MemberStatus) -> str:
    if member["id"] == state["node_id"]:
        return "this node"
    if member["connected"]:
        return "connected"
    for other in state["unreached"]:
        if other["id"] == member["id"]:
            return f"unreachable for {span(other['for_s'])}"
    return "not connected"


# -------------------------------------------------------------------------- disk, latency and store
def disk_of(state: AdminStatus, now: Sample, before: Sample | None) -> View:
    disk = state["disk"]
    syncs = 0 if before is None else now.counters["syncs"] - before.counters["syncs"]
    took = 0 if before is None else now.counters["sync_us"] - before.counters["sync_us"]
    rows = [
        ("full", "yes" if state["disk_full"] else "no"),
        ("recovering", "yes" if state["recovering"] else "no"),
        ("log", size(disk["log_bytes"])),
        ("latest snapshot", size(disk["snapshot_bytes"]) if disk["snapshot_bytes"] else "none"),
        (
            "fsyncs",
            UNKNOWN if before is None else f"{number(syncs / (now.at - before.at))} per second",
        ),
        ("mean fsync", duration(took / syncs / 1e6) if syncs else "no fsyncs"),
        ("longest fsync since the start", duration(now.counters["longest_sync_us"] / 1e6)),
    ]
    return {
        "free": size(disk["free_bytes"]),
        "taken": size(disk["log_bytes"] + disk["snapshot_bytes"]),
        "disk": [{"name": name, "value": value} for name, value in rows],
    }


def throughput_of(samples: list[Sample]) -> View:
    """Return the current commit rate and its chart."""
    now = samples[-1]
    rates = [rate(*pair) for pair in pairwise(samples)]
    before = next(
        (sample for sample in reversed(samples) if now.at - sample.at >= WINDOW_S), samples[0]
    )
    top = max(filter(None, rates), default=0)
    current = rate(before, now) if rates else None
    return {
        "rate": UNKNOWN if current is None else number(current),
        "rate_line": line(samples, rates, top),
        "rate_top": number(top),
    }


def rate(before: Sample, after: Sample) -> float | None:
    if before.commit is None or after.commit is None:
        return None
    return max(0, after.commit - before.commit) / (after.at - before.at)


def latencies_of(samples: list[Sample]) -> View:
    """Return the median and 99th percentile of each measured operation. The chart shows writes, or
    log fsyncs on a node that receives no writes."""
    first, now = samples[0], samples[-1]
    rows = {}
    for key, name in LATENCIES.items():
        if key in now.latency:
            bounds, counts = histogram_between(first, now, key)
            if any(counts):
                rows[key] = {
                    "name": name,
                    "median": quantile(bounds, counts, 0.5),
                    "most": quantile(bounds, counts, 0.99),
                }
    key = "sync" if "sync" in rows and "put" not in rows else "put"
    steps = [histogram_between(*pair, key) for pair in pairwise(samples)] if key in rows else []
    medians = [seconds_of(*step, 0.5) for step in steps]
    most = [seconds_of(*step, 0.99) for step in steps]
    top = max(filter(None, most), default=0)
    row = rows.get(key, {})
    return {
        "latencies": [*rows.values()],
        "latency_of": "Write latency" if key == "put" else "Log fsync latency",
        "median": row.get("median", ""),
        "most": row.get("most", ""),
        "idle": "" if row else "no writes",
        "median_line": line(samples, medians, top),
        "most_line": line(samples, most, top),
        "latency_top": duration(top) if top else "",
    }


def histogram_between(before: Sample, after: Sample, key: str) -> tuple[list[float], list[int]]:
    """Return the bounds and counts of the latency histogram between two samples."""
    earlier, later = before.latency[key]["counts"], after.latency[key]["counts"]
    return after.latency[key]["bounds_s"], [b - a for a, b in zip(earlier, later, strict=True)]


def seconds_of(bounds: list[float], counts: list[int], part: float) -> float | None:
    """Return a quantile in seconds, interpolated linearly within its bucket and capped at the last
    bound. Return None for an empty histogram."""
    left = part * sum(counts)
    if not left:
        return None
    for (low, high), count in zip(pairwise([0.0, *bounds]), counts, strict=False):
        if count and left <= count:
            return low + (high - low) * left / count
        left -= count
    return bounds[-1]


def quantile(bounds: list[float], counts: list[int], part: float) -> str:
    """Return a quantile formatted for display."""
    seconds = seconds_of(bounds, counts, part)
    if seconds is None:
        return UNKNOWN
    # The last bucket has no upper bound, so only a lower bound can be shown for it.
    in_last_bucket = part * sum(counts) > sum(counts[:-1])
    return f"over {duration(seconds)}" if in_last_bucket else duration(seconds)


def line(samples: list[Sample], values: Sequence[float | None], top: float) -> str:
    """Return an SVG path with one value per pair of consecutive samples, and gaps for None. The
    right edge is now and the left edge is HISTORY_S ago."""

    def x(sample: Sample) -> str:
        return f"{WIDTH * (1 - (samples[-1].at - sample.at) / HISTORY_S):.1f}"

    parts = []
    drawing = False
    for (before, after), value in zip(pairwise(samples), values, strict=False):
        if value is not None:
            y = f"{HEIGHT - 1 - (HEIGHT - 2) * value / (top or 1):.1f}"
            parts.append(f"L{x(after)},{y}" if drawing else f"M{x(before)},{y}H{x(after)}")
        drawing = value is not None
    return "".join(parts)


def facts_of(state: AdminStatus) -> Iterator[tuple[str, str]]:
    """Yield the rows of the Store table."""
    counters = state["counters"]
    yield "serving reads", "yes" if state["ready"] else "no"
    yield "keys", number(state["keys"])
    yield "data", size(state["data_bytes"])
    yield "memory", describe_memory(state) or UNKNOWN
    yield "revision", number(state["revision"])
    yield "commit index", number(state["commit"])
    yield "writes in flight", number(counters["writes_in_flight"])
    yield "writes waiting", number(counters["writes_waiting"])
    yield "reads waiting", number(counters["reads_waiting"])
    yield "watches", number(counters["watches"])
    yield "leases", number(counters["leases"])


# -------------------------------------------------------------------------------------- formatting
def duration(seconds: float) -> str:
    """Format a latency with two significant digits."""
    value, unit = next(
        (seconds * n, unit)
        for n, least, unit in ((1, 1, "s"), (1e3, 1e-4, "ms"), (1e6, 0, "µs"))
        if seconds >= least
    )
    return f"{value:.0f} {unit}" if value >= 10 else f"{value:.2g} {unit}"


def capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def clock(at: float) -> str:
    """Format a time as in the node's log, with the date unless it is today."""
    then, today = time.localtime(at), time.localtime()
    day = "" if then[:3] == today[:3] else "%Y-%m-%d "
    return time.strftime(f"{day}%H:%M:%S", then)
