"""`dengine snapshot`: makes a running node write a snapshot."""

from __future__ import annotations

import json

import click

from dengine import errors
from dengine.cli.admin import health_options, open_response, url_of
from dengine.cli.clusters import in_one_cluster

HEALTH = "127.0.0.1:10001"
FIELDS = ("node_id", "snapshot", "revision", "up_to_date")


@click.command()
@health_options(
    300.0, "Time to wait for the snapshot.", "The first takes the snapshot.", default=HEALTH
)
def snapshot(health: str, timeout: float) -> None:
    """Make a running node write a snapshot now.

    The snapshot stays in the node's data directory. Use `dengine backup` to save one to a file.
    """
    info = request_snapshot(",".join(in_one_cluster(health, timeout)), timeout)
    which = f"entry {info['snapshot']}, revision {info['revision']} or later"
    click.echo(f"node {info['node_id']} has a snapshot of {which}")


def request_snapshot(health: str, timeout: float) -> dict[str, int]:
    try:
        with open_response(f"{url_of(health)}/admin/snapshot", timeout, "POST") as response:
            info: dict[str, int] = json.load(response)
            return {name: int(info[name]) for name in FIELDS}
    except errors.OutcomeUnknownError as error:
        raise errors.UnavailableError(
            f"{errors.without_advice(error)}; the node may still be writing its snapshot; "
            "retry, with a longer --timeout if it was slow"
        ) from None
