"""What the report says of each benchmark, from the file that its --json wrote: a plot and a table.

One that has no section here gets its figures as they are. A file that lacks what its section needs
raises KeyError, TypeError or ValueError: it is of another version.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any

from benchmarks import plot
from benchmarks.goals import number, spread

Content = dict[str, Any]
Rows = list[list[str]]


@dataclass(frozen=True)
class Section:
    title: str
    about: str
    head: list[str]
    rows: Rows
    drawn: str = ""
    beside: Sequence[str] = ()          # files that lie beside the page


def rate(figure: Content) -> float:
    return float(figure["requests"] / figure["seconds"])


def ms(us: float | None) -> str:
    return "" if us is None else f"{us / 1000:.3g}"


def middle(figures: list[Content], name: str) -> float | None:
    values = [f[name] for f in figures if f.get(name) is not None]
    return median(values) if values else None


def places(rows: list[Content], *names: str) -> Iterator[tuple[Content, Content | None]]:
    """Each row of the disk with the one of tmpfs that has the same names."""
    elsewhere = {tuple(r[n] for n in names): r for r in rows if r["place"] == "tmpfs"}
    for row in rows:
        if row["place"] == "disk":
            yield row, elsewhere.get(tuple(row[n] for n in names))


def peers(content: Content) -> Section:
    def ratios(row: Content | None) -> list[float]:
        return [rate(a) / rate(b) for a, b in zip(row["ours"], row["theirs"], strict=True)] \
            if row else []

    rows, drawn = [], []
    for row, other in places(content["figures"], "peer", "work", "clients"):
        name = f"{row['peer']}: {row['work']}, {row['clients']}"
        drawn.append(plot.Bar(name, ratios(row), ratios(other)))
        rows.append([row["peer"], row["work"], str(row["clients"]),
                     number(median(map(rate, row["ours"]))),
                     number(median(map(rate, row["theirs"]))), spread(ratios(row)),
                     spread(ratios(other)) if other else "",
                     f"{ms(middle(row['ours'], 'p50_us'))} / {ms(middle(row['theirs'], 'p50_us'))}",
                     "" if row["mb_s"] is None else f"{row['mb_s']:.0f}"])
    return Section(
        "Three nodes against others' three", "Each in turns with ours, at equal durability: etcd "
        "syncs every write as DiskFirst does, PySyncObj answers from memory. The thin bar is the "
        "same on tmpfs, where a sync costs nothing.",
        ["peer", "work", "clients", "ours/s", "theirs/s", "times as fast", "on tmpfs",
         "p50 ms, ours / theirs", "disk MB/s"], rows,
        plot.bars(drawn, "times as many operations a second as the peer", one=True))


def store(content: Content) -> Section:
    def ratios(row: Content | None, peer: str) -> list[float]:
        ns = row["ns"] if row else {}
        return [b / a for a, b in zip(ns["dengine"], ns[peer], strict=True)] if peer in ns else []

    rows, drawn = [], []
    figures = [row for row in content["figures"] if "op" in row]
    for row, other in sorted(places(figures, "strategy", "op"),
                             key=lambda pair: (pair[0]["strategy"], pair[0]["op"])):
        for peer in row["ns"]:
            if peer != "dengine":
                here, there = ratios(row, peer), ratios(other, peer)
                drawn.append(plot.Bar(f"{row['strategy']}, {row['op']}: {peer}", here, there))
                rows.append([row["strategy"], row["op"], peer,
                             number(median(row["ns"]["dengine"])), number(median(row["ns"][peer])),
                             spread(here), spread(there) if there else "",
                             "" if row["mb_s"] is None else f"{row['mb_s']:.0f}"])
    return Section(
        "A Store against lmdb, sqlite and RocksDB", "One put a transaction. DiskFirst stands "
        "against those that sync each one, MemFirst against those that do not.",
        ["strategy", "work", "peer", "our ns", "their ns", "times as fast", "on tmpfs",
         "disk MB/s"], rows, plot.bars(drawn, "times as fast as the peer", one=True))


def cluster(content: Content) -> Section:
    mode, rows, drawn = content["arguments"]["mode"], [], []
    for row in content["figures"]:
        figures = row["rounds"]
        rates, published = [rate(f) for f in figures], row["published"]
        drawn.append(plot.Bar(f"{row['op']}, {row['clients']}", rates, mark=published))
        rows.append([row["op"], str(row["clients"]), spread(rates),
                     *(ms(middle(figures, n)) for n in ("p50_us", "p99_us")),
                     number(published) if published else "",
                     f"{median(rates) / published:.1f}" if published else ""])
    return Section(
        f"Three nodes, {'embedded' if mode == 'embedded' else 'over HTTP'}, "
        f"{content['arguments']['strategy']}", "The mark is what d-engine 0.2.5 published for a "
        "machine of this class; it was not measured here.",
        ["work", "clients", "a second", "p50 ms", "p99 ms", "d-engine, published", "times"], rows,
        plot.bars(drawn, "operations a second"))


def floor(content: Content) -> Section:
    rows, drawn = [], []
    for row in content["figures"]:
        speeds = [a / b for a, b in zip(row["floor_ns"], row["ours_ns"], strict=True)]
        drawn.append(plot.Bar(row["ours"], speeds))
        rows.append([row["floor"], number(median(row["floor_ns"]) / 1000), row["ours"],
                     number(median(row["ours_ns"]) / 1000), spread(speeds)])
    return Section(
        "The physical floor", "What the machine needs for the same work without a store, measured "
        "in turns with ours. 1 is the floor itself.",
        ["floor", "µs", "ours", "µs", "our speed, the floor's is 1"], rows,
        plot.bars(drawn, "our speed, the floor's is 1", one=True))


def calls(content: Content) -> Section:
    rows = [[row["call"], spread(row["ns"]), number(median(row["user_ns"])),
             number(row["instructions"]) if row["instructions"] else "", spread(row["times_dict"])]
            for row in content["figures"]]
    return Section(
        "One call", "Of those that need no other node, beside a look-up and a copy from a dict.",
        ["call", "ns", "outside of the kernel", "instructions", "times the dict's"], rows,
        plot.bars([plot.Bar(row["call"], row["ns"]) for row in content["figures"]], "ns a call"))


def scaling(content: Content) -> Section:
    panels: dict[str, dict[str, list[tuple[float, float]]]] = {}
    for p in content["figures"]:
        panels.setdefault(p["varied"], {}).setdefault(p["op"], []).append((p["at"], 1e9 / p["ns"]))
    return Section(
        "How it grows", "100 tasks, values of 256 B and three nodes but for what is varied; keys "
        "are those of a Store.",
        ["varied", "work", "at", "a second", "µs"],
        [[p["varied"], p["op"], f"{p['at']:,}", number(1e9 / p["ns"]), number(p["ns"] / 1000)]
         for p in content["figures"]], plot.lines(panels, "operations a second"))


QUANTILES = {"p50": "p50_us", "p99": "p99_us", "p99.9": "p999_us", "max": "max_us"}
TAILS = ["puts due in", "share", *(f"{name} ms" for name in QUANTILES), "p99.9 / p50"]


def tails(runs: Sequence[Content]) -> Rows:
    """The rows of the rounds of an open loop, below TAILS."""
    def cells(figures: list[Content]) -> list[str]:
        columns = [[f[field] / 1000 for f in figures] for field in QUANTILES.values()]
        columns.append([f["p999_us"] / f["p50_us"] for f in figures])
        return [spread(column) if column else "-" for column in columns]

    return [["all time", "100 %", *cells([run["figure"] for run in runs])],
            ["undisturbed time", spread([100 * run["share"] for run in runs], "%"),
             *cells([run["quiet"] for run in runs if run["share"]])]]


def open_loop(content: Content) -> Section:
    runs = content["figures"]
    due, snapshots = middle(runs, "rate"), sum(run["snapshots"] for run in runs)
    return Section(
        "Latency in an open loop", f"Embedded puts that were due at {due:,.0f} a second, "
        f"half of what a closed loop reaches, while {snapshots} snapshots were taken. A "
        "latency counts from when its put was due, so that a stall is not hidden.",
        TAILS, tails(runs),
        plot.bars([plot.Bar(name, [run["figure"][field] / 1000 for run in runs])
                   for name, field in QUANTILES.items()], "ms"))


# What the drawing of a put's way shows as one.
GROUPS = {
    "the client's tasks": ("the client's tasks",),
    "request and answer": ("request taken", "answered"),
    "agreeing and applying": ("proposed", "encoded and appended", "committed", "applied",
                              "the turn around them"),
    "sockets, event loop": ("sent to the followers", "acknowledgements read",
                            "event loop, sockets"),
    "the log's file": ("written", "synced, by a thread"),
    "waiting for the interpreter": ("waiting for the interpreter",),
}


def way(content: Content) -> Section:
    runs = content["figures"]
    steps = list(dict.fromkeys(step for run in runs for step in run["ns"]))
    names = [f"{run['mode']}, {run['clients']}" for run in runs]
    drawn: dict[str, dict[str, float]] = {}
    for name, run in zip(names, runs, strict=True):
        us = {step: ns / 1000 for step, ns in run["ns"].items()}
        drawn[name] = {group: sum(us.get(f"leader: {step}", 0.0) for step in inside)
                       for group, inside in GROUPS.items()}
        drawn[name]["each follower"] = sum(n for s, n in us.items() if s.startswith("follower"))
    return Section(
        "The way of a put", "Processor time of one put by what it is for, embedded and over HTTP, "
        "with so many clients; on the right its sum in µs. Below, each step in ns, and what a put "
        "waits without taking a processor: steps overlap, so they add up to more than it lasts.",
        ["step", *names],
        [*([step, *(number(run["ns"][step]) if step in run["ns"] else "" for run in runs)]
           for step in steps),
         ["p50", *(number(1000 * run["p50_us"]) for run in runs)],
         ["puts a second", *(number(run["rate"]) for run in runs)]],
        plot.shares(drawn), [run["flames"] for run in runs if run["flames"]])


TITLES = {
    "busy_disk": "A Store beside a busy disk",
    "crowds": "Thousands of watches and leases",
    "durability": "What durability costs",
    "events": "From a put to whoever watches it",
    "failover": "How long writes stop when the leader is killed",
    "machines": "State machines",
    "features": "Ranges, transactions and watches",
    "footprint": "A quiet Store on its disk",
    "pressure": "Features under pressure",
    "forwarded": "A put that a follower forwards",
    "idle": "Three idle nodes",
    "install": "A follower that gets a snapshot",
    "overload": "Five times as many clients",
    "snapshots": "A Store while it takes a snapshot",
    "steps": "The cost of each step of a read and of a lone put",
    "sustained": "A Store that writes for long, then its recovery",
    "trees": "This tree beside others",
}


def figures(content: Content) -> Section:
    """Of any other its own table, or a row for each figure, a column for each of its names."""
    title = TITLES.get(content["benchmark"], content["benchmark"])
    if own := content.get("table"):
        return Section(title, own["title"], own["head"], own["rows"])
    rows = content["figures"]
    names = list(dict.fromkeys(name for row in rows for name in row))
    return Section(title, "", [name.replace("_", " ") for name in names],
                   [[cell(row.get(name)) for name in names] for row in rows])


def cell(value: object) -> str:
    if isinstance(value, float):
        return number(value)
    if isinstance(value, list) and all(isinstance(v, float | int) for v in value):
        return spread(value)
    if isinstance(value, list | dict):
        return json.dumps(value)[:60]
    return "" if value is None else str(value)


SECTIONS: dict[str, Callable[[Content], Section]] = {
    "peers": peers, "cluster": cluster, "way": way, "floor": floor, "calls": calls, "store": store,
    "scaling": scaling, "open_loop": open_loop,
}


def section(content: Content) -> Section:
    return SECTIONS.get(content["benchmark"], figures)(content)


def place(content: Content) -> tuple[int, str]:
    """The order in which a reader wants them."""
    order = [*SECTIONS]
    name = content["benchmark"]
    return (order.index(name) if name in order else len(order)), name
