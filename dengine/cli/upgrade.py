"""`dengine upgrade`: lets a cluster use what only this version knows.

It asks one node, which knows what members are missing. Or it opens the directory of a single node.
"""
from __future__ import annotations

import json
import urllib.request

import click

from dengine._core.calls.store import rise
from dengine._core.node.status import HIGHEST_LEVEL, level
from dengine.cli.admin import opened, url_of
from dengine.cli.arguments import SECONDS
from dengine.cli.backup import stored
from dengine.cli.status import HEALTH
from dengine.errors import UnavailableError


@click.command()
@click.argument("directory", required=False)
@click.option("--health", envvar="DENGINE_HEALTH", default=HEALTH, show_default=True,
              show_envvar=True, metavar="URL[,URL...]",
              help="The nodes' health ports; the first is asked.")
@click.option("--timeout", default=10.0, show_default=True, metavar="SECONDS", type=SECONDS)
def upgrade(directory: str | None, health: str, timeout: float) -> None:
    """Finish the upgrade of a cluster: let it use what this version adds.

    The first operation that needs it does the same. From then on older versions cannot join, and
    cannot open the directories. Exit status 3: nothing was changed, as nodes are missing; the
    message names them.

    With DIRECTORY it upgrades that embedded store, which must be closed.
    """
    if directory is not None:
        with stored(directory) as (_, store):
            rise(store)
            click.echo(f"the store has level {level(store.driver)}")
        return
    request = urllib.request.Request(f"{url_of(health)}/admin/upgrade", method="POST")
    with opened(request, timeout) as answer:
        reached = json.load(answer)["level"]
    if reached < HIGHEST_LEVEL:
        raise UnavailableError(f"the cluster has level {reached}, not {HIGHEST_LEVEL}: the node "
                               "that was asked runs an older version; upgrade all nodes first")
    click.echo(f"the cluster has level {reached}")
