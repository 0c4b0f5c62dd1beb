"""`dengine upgrade`: confirms the cluster version of a running node or a closed store."""

from __future__ import annotations

import json

import click

from dengine._core.node.status import cluster_version
from dengine.cli.admin import health_options, open_response, url_of
from dengine.cli.backup import open_store
from dengine.cli.clusters import in_one_cluster


@click.command()
@click.argument("directory", required=False)
@health_options(10.0, "Time to wait for the upgrade.", "Only the first is contacted.")
def upgrade(directory: str | None, health: str, timeout: float) -> None:
    """Confirm that the data is at the current cluster version.

    A leader raises the version by itself. Afterwards, releases before 0.6 can neither join the
    cluster nor open its data directories.

    With DIRECTORY, upgrades that embedded store, which must be closed.
    """
    if directory is not None:
        with open_store(directory) as (_, store):
            click.echo(f"the store has cluster version {cluster_version(store._driver)}")
        return
    url = url_of(",".join(in_one_cluster(health, timeout)))
    with open_response(f"{url}/admin/upgrade", timeout, "POST") as response:
        click.echo(f"the cluster version is {json.load(response)['level']}")
