"""`dengine transfer`: hands the lead of a cluster to another node.

It finds out which node leads, and asks that one; the rest is the cluster's.
"""
from __future__ import annotations

import json
import urllib.request

import click

from dengine import errors
from dengine.cli.admin import opened, url_of
from dengine.cli.arguments import SECONDS
from dengine.cli.status import HEALTH

LOOK_S = 2.0  # for one node to say whether it leads, which it does at once


@click.command()
@click.option("--to", type=click.IntRange(min=1), metavar="ID",
              help="The node that is to lead; else the one that is ahead.")
@click.option("--health", envvar="DENGINE_HEALTH", default=HEALTH, show_default=True,
              show_envvar=True, metavar="URL[,URL...]", help="The nodes' health ports.")
@click.option("--timeout", default=10.0, show_default=True, metavar="SECONDS", type=SECONDS)
def transfer(to: int | None, health: str, timeout: float) -> None:
    """Hand the lead to another node, before this machine is stopped, say.

    Writes wait meanwhile, some milliseconds. Exit status 3: it leads on, nothing was lost.
    """
    request = urllib.request.Request(
        f"{leader(health, timeout)}/admin/transfer{f'?to={to}' if to else ''}", method="POST")
    with opened(request, timeout) as answer:
        click.echo(f"node {json.load(answer)['leader']} leads")


def leader(health: str, timeout: float) -> str:
    """The health port of the node that leads."""
    said: list[str] = []
    for url in [url_of(text) for text in health.split(",") if text.strip()]:
        try:
            with opened(f"{url}/health", min(timeout, LOOK_S)) as answer:
                state = json.load(answer)
                role, led = state["role"], state.get("leader")
            if role == "leader":
                return url
            said.append(f"{url}: {role}" + (f" of node {led}" if led else ""))
        except errors.Error as error:
            said.append(str(error).partition(";")[0].removesuffix(": nothing was changed"))
    raise errors.UnavailableError(
        f"none of the nodes that were asked leads ({', '.join(said)}): nothing was changed; name "
        "the health ports of all with --health, or wait for an election")
