"""`dengine status`: what each node says of itself, in one table, once or redrawn as it changes.

It decides what is worth a line; the nodes know the rest.
"""
from __future__ import annotations

import json
import sys
import time
import urllib.error
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Any

import click
from rich.box import MINIMAL
from rich.console import Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from dengine.cli import admin
from dengine.cli.admin import why
from dengine.cli.arguments import SECONDS, Seconds
from dengine.cli.output import console
from dengine.client._connection import RAFT

HEALTH = "http://127.0.0.1:10001,http://127.0.0.1:10002,http://127.0.0.1:10003"
PORT = "health port"
COLUMNS = ("node", "role", "term", "level", "commit", "lag", "health", PORT)
WATCHED = ("node", "role", "term", "lease", "commit", "lag", "per s", "waits", "health")
# The names of what the short headings show.
LONG = {"lease": "lease_ms", "per s": "entries/s", "waits": "waiting"}
EVENTS = 10  # the newest of all nodes


@click.command()
@click.option("--health", envvar="DENGINE_HEALTH", default=HEALTH, show_default=True,
              show_envvar=True, metavar="URL[,URL...]", help="The nodes' health ports.")
@click.option("--timeout", default=2.0, show_default=True, metavar="SECONDS",
              type=SECONDS)
@click.option("--json", "as_json", is_flag=True, help="All that the nodes say, as JSON.")
@click.option("--watch", is_flag=True, help="Redraw, with the newest events, until Ctrl-C.")
@click.option("--interval", default=1.0, show_default=True, metavar="SECONDS",
              type=Seconds(0.05), help="Of --watch.")
def status(health: str, timeout: float, as_json: bool, watch: bool, interval: float) -> None:
    """Show role, term, commit, lag and health of each node, and who does not reach whom.

    Exit status 3 if no node answers. LAG: entries that some node committed and this one has not
    yet applied. With --watch and --json: one line of JSON for each look.
    """
    urls = [url.strip().rstrip("/") for url in health.split(",") if url.strip()]
    admin.refuse_password(health)
    if watch:
        follow(looks(urls, timeout, interval), as_json)
        return
    nodes = look(urls, timeout)
    if as_json:
        click.echo(json.dumps(nodes, indent=2))
    else:
        console().print(table(nodes, COLUMNS))
    click.get_current_context().exit(0 if any("term" in n for n in nodes) else 3)


def looks(urls: list[str], timeout: float, interval: float) -> Iterator[list[dict[str, Any]]]:
    while True:
        yield look(urls, timeout)
        time.sleep(interval)


def follow(all_looks: Iterator[list[dict[str, Any]]], as_json: bool) -> None:
    """Until they end, or Ctrl-C."""
    past = Past()
    try:
        if as_json:
            for nodes in all_looks:
                print(json.dumps(nodes), flush=True)
            return
        with Live(console=console(), auto_refresh=False, screen=sys.stdout.isatty()) as live:
            for nodes in all_looks:
                live.update(past.picture(nodes), refresh=True)
    except KeyboardInterrupt:
        pass


@dataclass
class Past:
    """What earlier looks showed: for rates, and what happened between them."""

    commits: dict[str, tuple[float, int]] = field(default_factory=dict)
    health: dict[str, str] = field(default_factory=dict)
    events: dict[tuple[float, str], None] = field(default_factory=dict)     # in order of time

    def picture(self, nodes: list[dict[str, Any]]) -> Group:
        now = time.time()
        for node in nodes:
            url, commit = node["url"], node.get("commit")
            if commit is not None:
                before, at = self.commits.get(url, (now, commit))
                node["entries/s"] = round(max(0, commit - at) / (now - before)) if (
                    now > before) else "-"
                self.commits[url] = now, commit
            node["waiting"] = node.get("counters", {}).get("writes_waiting", "-")
            if self.health.setdefault(url, node["health"]) != node["health"]:
                self.health[url] = node["health"]
                self.events[now, f"{name(node)}: {node['health']}"] = None
            for event in node.get("events", ()):
                self.events[event["at"], f"{name(node)}: {event['what']}"] = None
        self.events = dict.fromkeys(sorted(self.events)[-EVENTS:])
        lines = [f"{time.strftime('%H:%M:%S', time.localtime(at))}  {what}"
                 for at, what in self.events]
        return Group(table(nodes, WATCHED), Text("\n".join(["", *lines])))


def name(node: dict[str, Any]) -> str:
    return f"node {node['node']}" if node.get("node") else str(node["url"])


def table(nodes: list[dict[str, Any]], columns: tuple[str, ...]) -> Group:
    """One row for each node, within 80 columns; below it, what keeps nodes from each other."""
    drawn = Table(box=MINIMAL, show_edge=False, pad_edge=False)
    for column in columns:
        drawn.add_column(column, no_wrap=column != PORT, overflow="fold")
    for node in nodes:
        where = node["url"].rpartition("//")[2]
        row = {**node, PORT: where, "health": node["health"].partition(":")[0],
               "role": node.get("role", "-").removeprefix("pre")}  # which only tests the water
        drawn.add_row(*(str(row.get(LONG.get(c, c), "-")) for c in columns))
    lines = list(dict.fromkeys(line for node in nodes for line in troubles(node)))
    lines += advice(nodes)
    return Group(drawn, Text("\n".join(["", *lines]))) if lines else Group(drawn)


def troubles(node: dict[str, Any]) -> Iterator[str]:
    """Why it is down, or does not reach others, a line for each."""
    if ":" in node["health"]:
        yield f"{node['url']} is {node['health']}"
    if "denied" in node:
        yield f"{name(node)} shows only its public state: {node['denied']}"
    for each in (node.get("tls") or {}).get("expiring", ()):
        left = each["in_s"]
        when = f"expires in {left / 86400:.1f} days" if left > 0 else "has expired"
        yield f"{name(node)}: the certificate in {each['file']} {when}"
    for other in node.get("unreached", ()):
        yield (f"{name(node)} has not reached node {other['id']} at {other['address']} for "
               f"{other['for_s']:.0f} s: {other['why']}")
    for other in node.get("level_kept_by", ()):
        if "version" in other["why"]:       # one that is down stands in the table
            yield f"the cluster stays at level {node['level']}: node {other['id']} {other['why']}"


def advice(nodes: list[dict[str, Any]]) -> Iterator[str]:
    """What only all answers together show, and what to do about it."""
    up = [node for node in nodes if "term" in node]
    if not up:
        yield ("no node answers: --health or $DENGINE_HEALTH names their health ports; an Engine "
               "has one only with health_port=")
    if len({node.get("cluster_id") for node in up} - {None}) > 1:
        yield "these nodes are not of one cluster: " + ", ".join(
            f"{node['url']} is of {node.get('cluster_id')}" for node in up)
    formed = [node for node in up if node.get("formed")]
    members = {each["id"]: each for node in formed for each in node.get("members", ())}
    for node in up:
        if node.get("formed") is not False:
            continue
        if not formed:
            yield (f"{name(node)} is in no cluster yet: a new one begins when all nodes of "
                   "initial_cluster run, and `dengine member` takes a node into one that exists")
        elif members and node["node"] not in members:
            yield f"{name(node)} waits for `dengine member add {node['node']} HOST:PORT --promote`"
        else:
            yield (f"{name(node)} has no data yet: if it lost its directory, start it with `role = "
                   "4` in its own line of initial_cluster, and run `dengine member replace "
                   f"{node['node']}`")
    if len(up) == len(nodes) and (others := sorted(members.keys() - {n["node"] for n in up})):
        yield (f"not asked: node {', '.join(map(str, others))}; --health or $DENGINE_HEALTH takes "
               "the health ports of all, with commas between them")


def look(urls: list[str], timeout: float) -> list[dict[str, Any]]:
    """What all nodes say now, with their lags."""
    with ThreadPoolExecutor(max(1, len(urls))) as pool:
        nodes = list(pool.map(lambda url: ask(url, timeout), urls))
    newest = max((n["commit"] for n in nodes if "commit" in n), default=0)
    for node in nodes:
        if "applied" in node:
            node["lag"] = newest - node["applied"]
    return nodes


def ask(url: str, timeout: float) -> dict[str, Any]:
    """The node's own words, and `health`: ready, recovering, disk full, not ready, or why it is
    down."""
    where = admin.url_of(url)
    try:
        try:
            node = read(f"{where}/admin/status", timeout)
        except Refusal as refusal:              # one that says less
            node = read(f"{where}/health", timeout)
            if refusal.status in (401, 403):
                node["denied"] = str(refusal)
    except (OSError, ValueError, HTTPException, Refusal) as e:
        return {"url": url, "health": f"down: {why_down(e)}"}
    words = ("recovering", "disk_full", "ready")
    state = next((word for word in words if node.get(word)), "not ready")
    return {"url": url, "node": node.get("node_id"), "health": state.replace("_", " "), "level": 1,
            **node}


def why_down(error: Exception) -> str:
    """Another port of a node that runs is easily named instead."""
    if RAFT.decode() in str(error):
        return "this is the Raft port of a node; name its http.health_port"
    if isinstance(error, Refusal) and error.status == 404:
        return "it answers, but is no health port; name the http.health_port of a node"
    return why(error)


class Refusal(Exception):
    """An answer that is no success, in the words of the node if it is from one."""

    def __init__(self, error: urllib.error.HTTPError) -> None:
        try:
            super().__init__(json.load(error)["detail"])
        except (ValueError, KeyError, TypeError, OSError, HTTPException):
            super().__init__(error.reason)
        self.status = error.code


def read(url: str, timeout: float) -> dict[str, Any]:
    try:
        with admin.ask(url, timeout) as answer:
            said: dict[str, Any] = json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            raise Refusal(error) from None
    return said
