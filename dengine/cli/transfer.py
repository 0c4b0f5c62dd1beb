"""`dengine transfer`: finds the leader and asks it to transfer leadership."""

from __future__ import annotations

import json

import click

from dengine import errors
from dengine.cli.admin import health_options, open_response
from dengine.cli.clusters import in_one_cluster

PROBE_S = 2.0  # timeout for reading one node's role; a healthy node responds immediately


@click.command()
@click.option(
    "--to",
    type=click.IntRange(min=1),
    metavar="ID",
    help="ID of the new leader.  [default: the most up-to-date follower]",
)
@health_options(10.0, "Time to wait for the transfer.")
def transfer(to: int | None, health: str, timeout: float) -> None:
    """Transfer leadership to another node.

    Use this before stopping the leader's machine, for example. Writes pause for a few milliseconds.
    Exits with status 3 if the transfer fails; the current leader then remains, and no data is lost.
    """
    urls = in_one_cluster(health, timeout)
    url = f"{leader(urls, timeout)}/admin/transfer{f'?to={to}' if to else ''}"
    with open_response(url, timeout, "POST") as response:
        click.echo(f"node {json.load(response)['leader']} is now the leader")


def leader(urls: list[str], timeout: float) -> str:
    """Return the URL of the leader's health port. Raise UnavailableError if none is found."""
    seen: list[str] = []
    named = None  # the leader, according to a follower
    for url in urls:
        try:
            with open_response(f"{url}/health", min(timeout, PROBE_S)) as response:
                state = json.load(response)
                role = state["role"]
                leader_id = state.get("leader")
            if role == "leader":
                return url
            named = leader_id or named
            seen.append(f"{url}: {role}" + (f" of node {leader_id}" if leader_id else ""))
        except errors.Error as error:
            seen.append(errors.without_advice(error))
    if named:
        raise errors.UnavailableError(
            f"this command needs the leader, node {named} ({', '.join(seen)}); run it on that "
            "node's machine or in its container, or add its health port to --health"
        )
    raise errors.UnavailableError(
        f"no leader found ({', '.join(seen)}); pass the health ports of all nodes with --health, "
        "or wait for an election"
    )
