"""`dengine lease`: leases as an operator or a script uses them, without a process that renews.

Each command is one request, or a few; all decisions are the Client's.
"""
from __future__ import annotations

import json
from typing import Any

import click
from rich.table import Table

from dengine._model.arguments import MAX_TTL_S, MIN_TTL_S
from dengine.cli.arguments import Group, Seconds
from dengine.cli.kv import asking, connection
from dengine.cli.listing import shown
from dengine.cli.output import complain, console
from dengine.client._commands import leases


class LeaseId(click.IntRange):
    name = "lease, which is a number"


ID = click.argument("lease", metavar="ID", type=LeaseId(1, 2**63 - 1))


@click.group(cls=Group)
def lease() -> None:
    """Make, renew and end leases: keys on one go when its time is over."""


@lease.command()
@click.argument("ttl", metavar="SECONDS", type=Seconds(MIN_TTL_S, MAX_TTL_S))
@connection
def grant(ttl: float, endpoint: str, timeout: float) -> None:
    """Make a lease and print its id. It ends after SECONDS, unless it is renewed."""
    with asking(endpoint, timeout, write=True) as client:
        click.echo(client._request(leases.grant(ttl), None))


@lease.command()
@click.argument("ids", metavar="ID...", nargs=-1, required=True, type=LeaseId(1, 2**63 - 1))
@connection
def renew(ids: tuple[int, ...], endpoint: str, timeout: float) -> None:
    """Let the time of leases begin anew."""
    with asking(endpoint, timeout, write=True) as client:
        gone = client._request(leases.renew(ids), None)
    if gone:
        refuse(*gone)


@lease.command()
@ID
@connection
def end(lease: int, endpoint: str, timeout: float) -> None:
    """End a lease now, and delete its keys."""
    with asking(endpoint, timeout, write=True) as client:
        if not client._request(leases.revoke(lease), None):
            refuse(lease)


@lease.command()
@ID
@connection
def keys(lease: int, endpoint: str, timeout: float) -> None:
    """Print the keys of a lease, a line each, as `dengine list` does."""
    with asking(endpoint, timeout, write=False) as client:
        found = client._request(leases.keys_of(lease), None)
    if found is None:
        refuse(lease)
    else:
        for key in found:
            click.echo(shown(key))


@lease.command("list")
@click.option("--json", "as_json", is_flag=True, help="For programs: a line for each.")
@connection
def list_leases(endpoint: str, timeout: float, *, as_json: bool) -> None:
    """Print all leases by their ids, with what is left of their time and how many keys they have.
    """
    rows: list[dict[str, Any]] = []
    start: int | None = 1
    with asking(endpoint, timeout, write=False) as client:
        while start is not None:
            some, start = client._request(leases.page(start), None)
            rows += some
    if as_json:
        for row in rows:
            click.echo(json.dumps(row))
        return
    table = Table("id", "ttl", "remaining", "keys", box=None)
    for row in rows:
        table.add_row(str(row["id"]), f"{row['ttl']:g} s", f"{row['remaining']:g} s",
                      str(row["count"]))
    console().print(table)


def refuse(*gone: int) -> None:
    """Ends with status 1."""
    complain(f"no such lease: {', '.join(map(str, gone))}; its time was over, or it was ended")
    click.get_current_context().exit(1)
