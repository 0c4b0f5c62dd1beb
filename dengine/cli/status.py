"""`dengine status`: shows the status of each node in a table, once or continuously."""

from __future__ import annotations

import json
import sys
import time
import urllib.error
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPException
from typing import TYPE_CHECKING, NamedTuple

import click
from rich.box import MINIMAL
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from dengine import errors
from dengine._model.status_text import describe_memory, describe_transfer, number, size
from dengine._model.verdict import cluster_commit, verdict_of
from dengine.cli import admin
from dengine.cli.admin import failure_reason
from dengine.cli.arguments import Seconds, seconds_option
from dengine.cli.attach import attached, directory_option
from dengine.cli.clusters import by_cluster
from dengine.cli.output import console
from dengine.client._urls import split_endpoints

if TYPE_CHECKING:
    from dengine._model.node_status import Reach
    from dengine.cli.responses import Report, Status
    from dengine.store._shared import SharedStore

PORT = "health port"
COLUMNS = ("node", "role", "term", "level", "commit", "lag", "health", PORT)
WATCHED = ("node", "role", "term", "lease", "commit", "lag", "per s", "waits", "health")
# The field behind each abbreviated column heading.
LONG = {"lease": "lease_ms", "per s": "entries/s", "waits": "waiting"}
DOWN = "down: "  # begins the health of a node that did not respond; the reason follows
EVENTS = 10  # number of recent events shown, across all nodes


@click.command()
@admin.health_options(2.0, "Time to wait for each node.")
@directory_option
@click.option("--json", "as_json", is_flag=True, help="Print the full status of each node as JSON.")
@click.option("--watch", is_flag=True, help="Refresh until interrupted, and show recent events.")
@seconds_option("--interval", 1.0, "Refresh interval for --watch.", Seconds(0.05))
def status(
    health: str, timeout: float, directory: str | None, as_json: bool, watch: bool, interval: float
) -> None:
    """Show the status of each node.

    Prints each node's role, term, commit index, lag and health, its release, the size of its data
    and its memory in use, how far back it has the past, any peers it cannot reach, and the progress
    of snapshot transfers. Lag is the number of committed entries that the node has not applied yet.
    With --watch and --json, prints one line of JSON per refresh. Exits with status 3 if no node
    responds.
    """
    urls = [url.rstrip("/") for url in split_endpoints(health)]
    take: Callable[[], list[Report]] = partial(sample, urls, timeout)
    if directory is not None:
        store = click.get_current_context().with_resource(attached(directory, "health"))
        take = partial(sample_directory, directory, store, timeout)
    if watch:
        follow(samples(take, interval), as_json)
        return
    nodes = take()
    if as_json:
        click.echo(json.dumps(nodes, indent=2))
    else:
        console().print(table(nodes, COLUMNS))
    click.get_current_context().exit(0 if any("term" in n for n in nodes) else 3)


def samples(take: Callable[[], list[Report]], interval: float) -> Iterator[list[Report]]:
    while True:
        yield take()
        time.sleep(interval)


def follow(all_samples: Iterator[list[Report]], as_json: bool) -> None:
    """Print or redraw each sample until the iterator ends or the user presses Ctrl-C."""
    history = History()
    try:
        if as_json:
            for nodes in all_samples:
                print(json.dumps(nodes), flush=True)
            return
        if not sys.stdout.isatty():  # Live would print only the last sample, at exit
            for nodes in all_samples:
                console().print(history.render(nodes))
            return
        with Live(console=console(), auto_refresh=False, screen=True) as live:
            for nodes in all_samples:
                live.update(history.render(nodes), refresh=True)
    except KeyboardInterrupt:
        pass


class Progress(NamedTuple):
    at: float
    commit: int


@dataclass
class History:
    """State kept between samples, to compute rates and to list recent events."""

    commits: dict[str, Progress] = field(default_factory=dict)
    health: dict[str, str] = field(default_factory=dict)
    events: dict[tuple[float, str], None] = field(default_factory=dict)  # oldest first

    def render(self, nodes: list[Report]) -> Group:
        now = time.time()
        for node in nodes:
            url = node["url"]
            if (commit := cluster_commit(node)) is None:
                self.commits.pop(url, None)
            else:
                node["entries/s"] = self.rate(url, Progress(now, commit))
            node["waiting"] = node.get("counters", {}).get("writes_waiting", "-")
            if self.health.setdefault(url, node["health"]) != node["health"]:
                self.health[url] = node["health"]
                self.events[now, f"{name(node)}: {node['health']}"] = None
            for event in node.get("events", ()):
                self.events[event["at"], f"{name(node)}: {event['what']}"] = None
        self.events = dict.fromkeys(sorted(self.events)[-EVENTS:])
        lines = [
            f"{time.strftime('%H:%M:%S', time.localtime(at))}  {what}" for at, what in self.events
        ]
        return Group(table(nodes, WATCHED), Text("\n".join(["", *lines])))

    def rate(self, url: str, current: Progress) -> int | str:
        """Record a node's progress, and return its entries per second since the last sample."""
        before = self.commits.get(url, current)
        self.commits[url] = current
        if current.at <= before.at:
            return "-"
        return round(max(0, current.commit - before.commit) / (current.at - before.at))


def name(node: Report) -> str:
    return f"node {node['node']}" if node.get("node") else node["url"]


def table(nodes: list[Report], columns: tuple[str, ...]) -> Group:
    """Return two tables with one row per node that fit 80 columns, followed by any problems."""
    grid = Table(box=MINIMAL, show_edge=False, pad_edge=False)
    for column in columns:
        grid.add_column(column, no_wrap=column != PORT, overflow="fold")
    for node in nodes:
        where = node["url"].rpartition("//")[2]
        row = {
            **node,
            PORT: where,
            "health": node["health"].partition(":")[0],
            "role": node.get("role", "-").removeprefix("pre"),  # precandidate -> candidate
        }
        grid.add_row(*(str(row.get(LONG.get(c, c), "-")) for c in columns))
    lines = list(dict.fromkeys(line for node in nodes for line in problems(node)))
    lines += [*transfers(nodes), *advice(nodes)]
    parts: list[RenderableType] = [grid]
    if (sizes := size_table(nodes)).rows:
        parts += [Text(), sizes]
    if lines:
        parts.append(Text("\n".join(["", *lines])))
    return Group(*parts)


def size_table(nodes: list[Report]) -> Table:
    """Return the release, keys, data, memory and reach of the nodes that report them."""
    grid = Table(
        "node",
        "release",
        "keys",
        "data",
        "memory",
        "past since",
        box=MINIMAL,
        show_edge=False,
        pad_edge=False,
    )
    for node in nodes:
        if "keys" in node:
            data = size(node["data_bytes"])
            grid.add_row(
                str(node["node"]),
                node.get("version", "-"),
                number(node["keys"]),
                data,
                describe_memory(node) or "-",
                describe_reach(node.get("reach")),
            )
    return grid


def describe_reach(reach: Reach | None) -> str:
    """Return the oldest point in the past, in a form that --at and --since take."""
    if reach is None:
        return "-"
    if reach["time"] is None:
        return f"revision {reach['revision']}"
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(reach["time"] + 0.999))


def transfers(nodes: list[Report]) -> Iterator[str]:
    """Yield one line for each snapshot transfer. If both ends report it, the receiver is right."""
    found: dict[int, dict[str, int]] = {}
    for node in nodes:
        for each in node.get("snapshot_transfers", ()):
            if each["to"] == node["node"] or each["to"] not in found:
                found[each["to"]] = each
    for receiver, each in sorted(found.items()):
        yield f"node {receiver} {describe_transfer(each)}"


def problems(node: Report) -> Iterator[str]:
    """Yield one line for each problem that the node has or reports."""
    if node["health"].startswith(DOWN):
        yield f"{node['url']} is {node['health']}"
        return
    _, headline, troubles = verdict_of({**node, "node_id": node.get("node")})
    # For a cluster that has not formed yet, `advice` gives a better explanation.
    if headline and node.get("formed") is not False:
        yield headline
    if "denied" in node:
        yield f"{name(node)} shows only its public status: {node['denied']}"
    yield from troubles


def advice(nodes: list[Report]) -> Iterator[str]:
    """Yield cluster-wide problems found by comparing the nodes' responses, with remedies."""
    up = [node for node in nodes if "term" in node]
    if not up:
        yield (
            "no node responded; pass their health ports with --health or $DENGINE_HEALTH (an "
            "Engine has one only if health_port= is set)"
        )
    yield from splits(up)
    formed = [node for node in up if node.get("formed")]
    clusters = {node.get("cluster_id") for node in formed} - {None}
    members = {each["id"]: each for node in formed for each in node.get("members", ())}
    for node in up:
        if node.get("formed") is not False:
            continue
        if is_admitted(node, formed):
            yield f"{name(node)} is getting its data from the leader; leave it running"
        elif not formed:
            yield (
                f"{name(node)} is not in a cluster yet; start all nodes of initial_cluster to "
                "form one, or use `dengine member` to join an existing one"
            )
        elif clusters and node.get("cluster_id") not in {None, *clusters}:
            yield (
                f"{name(node)} has no data, and its directory was created for another cluster; to "
                "join this one, stop it, delete the directory, and start it with `join = true`"
            )
        elif members and node["node"] not in members:
            yield (
                f"{name(node)} is waiting for `dengine member add {node['node']} HOST:PORT "
                "--promote`"
            )
        else:
            yield (
                f"{name(node)} has no data yet; if it lost its directory, start it with `join = "
                f"true` under [cluster] and run `dengine member replace {node['node']}`"
            )
    if len(up) == len(nodes) and (others := sorted(members.keys() - {n["node"] for n in up})):
        yield (
            f"not queried: node {', '.join(map(str, others))}; list all health ports, separated "
            "by commas, in --health or $DENGINE_HEALTH"
        )


def splits(up: list[Report]) -> Iterator[str]:
    """Yield a line if the nodes form several clusters, and one if several of them lead."""
    nodes = {node["url"]: node for node in up}
    if len(clusters := by_cluster(nodes)) > 1:
        yield "these nodes belong to different clusters: " + "; ".join(
            f"{' and '.join(urls)} (ID {nodes[urls[0]]['cluster_id']})" for urls in clusters
        )
    # Leaders are told apart by identity, because two addresses may lead to one node.
    leaders = {
        (node["node"], node["term"], str(node.get("incarnations"))): f"{name(node)} at {url}"
        for url, node in nodes.items()
        if node.get("role") == "leader"
    }
    if len(leaders) > 1:
        yield (
            f"there are {len(leaders)} leaders: {', '.join(leaders.values())}; if that lasts, they "
            "serve different data; check the addresses, and keep clients away from all but one"
        )


def is_admitted(node: Report, formed: list[Report]) -> bool:
    """Return whether the cluster has accepted the directory of a node that has no data yet.

    Any one sign is enough: there may be an election, and a node may show only its public status.
    """
    return bool(
        node.get("leader")
        or node.get("counters", {}).get("snapshot_bytes_received")
        or any(
            member["id"] == node["node"] and member.get("connected")
            for other in formed
            if other.get("cluster_id") == node.get("cluster_id")
            for member in other.get("members", ())
        )
    )


def sample(urls: list[str], timeout: float) -> list[Report]:
    """Query all nodes in parallel and compute each one's lag."""
    with ThreadPoolExecutor(max(1, len(urls))) as pool:
        nodes = list(pool.map(lambda url: query(url, timeout), urls))
    newest = max((n["commit"] for n in nodes if "commit" in n), default=0)
    for node in nodes:
        if "applied" in node:
            node["lag"] = newest - node["applied"]
    return nodes


def sample_directory(directory: str, store: SharedStore, timeout: float) -> list[Report]:
    """Query the node of an attached store."""
    try:
        node: Status = store._call("overview", timeout=timeout)
    except errors.UnavailableError as error:
        return [{"url": directory, "health": f"{DOWN}{error}"}]
    report = described(directory, node)
    report["lag"] = node["commit"] - node["applied"]
    return [report]


def query(url: str, timeout: float) -> Report:
    """Return a node's status plus `health`, such as ready, recovering, disk full or down."""
    where = admin.url_of(url)
    denied = None
    try:
        try:
            node = read(f"{where}/admin/status", timeout)
        except HttpError as error:  # fall back to the public endpoint
            node = read(f"{where}/health", timeout)
            if error.status in (401, 403):
                denied = str(error)
    except (OSError, ValueError, HTTPException, HttpError) as e:
        return {"url": url, "health": f"{DOWN}{why_down(e)}"}
    report = described(url, node)
    if denied is not None:
        report["denied"] = denied
    return report


def described(url: str, node: Status) -> Report:
    words = ("recovering", "disk_full", "memory_full", "idempotency_full", "ready")
    state = next((word for word in words if node.get(word)), "not ready")
    return {
        "url": url,
        "node": node.get("node_id"),
        "health": state.replace("_", " "),
        **node,
    }


def why_down(error: Exception) -> str:
    """Explain why a node appears down, recognizing when the wrong port was given."""
    if admin.is_from_raft_port(error):
        return "this is a node's Raft port; use its http.health_port"
    if isinstance(error, HttpError) and error.status == 404:
        return "this is not a health port; use the node's http.health_port"
    return failure_reason(error)


class HttpError(Exception):
    """An HTTP error response. The message is the node's `detail` field, if there is one."""

    def __init__(self, error: urllib.error.HTTPError) -> None:
        try:
            super().__init__(json.load(error)["detail"])
        except (ValueError, KeyError, TypeError, OSError, HTTPException):
            super().__init__(error.reason)
        self.status = error.code


def read(url: str, timeout: float) -> Status:
    try:
        with admin.send(url, timeout) as response:
            body: Status = json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            raise HttpError(error) from None
    return body
