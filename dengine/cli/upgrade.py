"""`dengine upgrade`: raises the cluster version, through a running node or in a closed store."""

from __future__ import annotations

import json

import click

from dengine._core.calls.store import upgrade_cluster
from dengine._core.node.status import HIGHEST_VERSION, cluster_version
from dengine.cli.admin import health_options, open_response, url_of
from dengine.cli.backup import open_store
from dengine.cli.clusters import in_one_cluster
from dengine.errors import UnavailableError


@click.command()
@click.argument("directory", required=False)
@health_options(10.0, "Time to wait for the upgrade.", "Only the first is contacted.")
def upgrade(directory: str | None, health: str, timeout: float) -> None:
    """Finalize an upgrade by raising the cluster version.

    This enables the features of the installed release. Afterwards, older releases can neither join
    the cluster nor open its data directories. If nodes are unavailable, lists them and exits with
    status 3, changing nothing. Versions 2 and 3 are also reached by using one of their features.

    With DIRECTORY, upgrades that embedded store, which must be closed.
    """
    if directory is not None:
        with open_store(directory) as (_, store):
            upgrade_cluster(store)
            click.echo(f"the store has cluster version {cluster_version(store._driver)}")
        return
    url = url_of(",".join(in_one_cluster(health, timeout)))
    with open_response(f"{url}/admin/upgrade", timeout, "POST") as response:
        reached = json.load(response)["level"]
    if reached < HIGHEST_VERSION:
        raise UnavailableError(
            f"the cluster version is {reached}, not {HIGHEST_VERSION}, because the "
            "contacted node runs an older release; upgrade all nodes first"
        )
    click.echo(f"the cluster version is {reached}")
