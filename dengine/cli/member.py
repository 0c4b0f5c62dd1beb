"""`dengine member`: lists members and changes the cluster's membership.

Each change is sent to the leader. Once accepted, the cluster completes it on its own.
"""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import click
from rich.table import Column, Table

from dengine import errors
from dengine.cli.admin import changing, health_options, open_response
from dengine.cli.arguments import Group
from dengine.cli.clusters import in_one_cluster
from dengine.cli.output import console
from dengine.cli.transfer import leader

if TYPE_CHECKING:
    from dengine._model.node_status import MemberStatus

RETRY_S = 0.2


common_options = health_options(30.0, "Time to wait for the operation, including retries.")


class NodeId(click.IntRange):
    name = "node ID"


ID = click.argument("node", metavar="ID", type=NodeId(1, 65535))


@click.group(cls=Group)
def member() -> None:
    """Manage cluster membership."""


@member.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print the members as JSON.")
@health_options(30.0, "Time to wait for the leader's response.")
def list_members(health: str, timeout: float, *, as_json: bool) -> None:
    """List the members, as seen by the leader."""
    urls = in_one_cluster(health, timeout)
    rows = members(urls, timeout)
    if as_json:
        click.echo(json.dumps(rows))
        return
    table = Table("id", Column("address", overflow="fold"), box=None)
    for name in ("role", "connected", "match"):
        table.add_column(name, no_wrap=True)
    for row in rows:
        table.add_row(
            str(row["id"]),
            row["address"],
            row["role"] + (", being promoted" if row["promoting"] else ""),
            "yes" if row["connected"] else "no",
            str(row["match"]),
        )
    console(wide=True).print(table)


@member.command()
@ID
@click.argument("address", metavar="HOST:PORT")
@click.option(
    "--promote",
    is_flag=True,
    help="Promote the node to voter once it has caught up, and wait for that.",
)
@common_options
def add(node: int, address: str, health: str, timeout: float, *, promote: bool) -> None:
    """Add a node to the cluster as a learner.

    HOST:PORT is the Raft address of node ID. Start the node before or after this command, with an
    empty data directory and `join = true` under [cluster].
    """
    urls = in_one_cluster(health, timeout)
    change("add", urls, timeout, id=node, address=address, promote=int(promote))
    if promote:
        wait_for_voter(node, urls, timeout)


@member.command()
@ID
@common_options
def promote(node: int, health: str, timeout: float) -> None:
    """Promote a learner to voter.

    Waits until node ID has caught up and has been promoted.
    """
    urls = in_one_cluster(health, timeout)
    change("promote", urls, timeout, id=node)
    wait_for_voter(node, urls, timeout)


@member.command()
@ID
@common_options
def remove(node: int, health: str, timeout: float) -> None:
    """Remove a node from the cluster.

    Node ID is notified and shuts down.
    """
    urls = in_one_cluster(health, timeout)
    change("remove", urls, timeout, id=node)
    click.echo(f"node {node} is removed")


@member.command()
@ID
@common_options
def replace(node: int, health: str, timeout: float) -> None:
    """Readmit a node that has lost its data directory.

    First start node ID with an empty directory and `join = true` under [cluster]. The cluster no
    longer accepts its old directory afterwards. If the node is already catching up, the command
    only waits for it.
    """
    urls = in_one_cluster(health, timeout)
    try:
        change("replace", urls, timeout, id=node)
    except errors.RequestError:
        rows = members(urls, timeout)
        if not any(row["id"] == node and row["connected"] and row["promoting"] for row in rows):
            raise
    wait_for_voter(node, urls, timeout)


def change(what: str, urls: list[str], timeout: float, **fields: object) -> None:
    """Send a change to the leader, retrying during an election or another membership change."""
    until = time.monotonic() + timeout
    while True:
        try:
            url = f"{leader(urls, timeout)}/admin/member/{what}?{urlencode(fields)}"
            with changing("member"), open_response(url, timeout, "POST") as response:
                response.read()
            return
        except errors.OutcomeUnknownError:
            raise
        except errors.UnavailableError:
            if time.monotonic() > until:
                raise
            time.sleep(RETRY_S)


def members(urls: list[str], timeout: float) -> list[MemberStatus]:
    """Return the leader's member list."""
    with open_response(f"{leader(urls, timeout)}/admin/members", timeout) as response:
        return list(json.load(response))


@changing("member")
def wait_for_voter(node: int, urls: list[str], timeout: float) -> None:
    """Wait until the node is a voter, or is a learner that is not going to be promoted."""
    until = time.monotonic() + timeout
    while time.monotonic() < until:
        found = None
        try:
            found = next((row for row in members(urls, timeout) if row["id"] == node), None)
        except errors.UnavailableError:
            pass
        except errors.RequestError as error:
            raise errors.OutcomeUnknownError(
                f"the change was accepted, so do not retry, but it cannot be followed: {error}"
            ) from None
        if found and (found["role"] == "voter" or not found["promoting"]):
            role = "voter" if found["role"] == "voter" else "learner"
            click.echo(f"node {node} is a {role}")
            return
        time.sleep(RETRY_S)
    raise errors.OutcomeUnknownError(
        f"node {node} has not caught up within {timeout:g} s; the change was accepted and the node "
        "will be promoted when it catches up, so do not retry; check `dengine status` and the "
        "logs of the node and the leader"
    )
