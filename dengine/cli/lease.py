"""`dengine lease`: manages leases with one-off requests, without a background keep-alive."""

from __future__ import annotations

import json
from collections.abc import Mapping

import click

from dengine._model.arguments import MAX_TTL_S, MIN_TTL_S
from dengine.cli.arguments import Group, Seconds
from dengine.cli.kv import connection, open_client, writing
from dengine.cli.listing import escape
from dengine.cli.output import print_error
from dengine.client._commands import leases
from dengine.client._commands.kv import idempotency_header


class LeaseId(click.IntRange):
    name = "lease ID"


ID = click.argument("lease", metavar="ID", type=LeaseId(1, 2**63 - 1))


@click.group(cls=Group)
def lease() -> None:
    """Manage leases.

    When a lease expires or is revoked, all keys attached to it are deleted.
    """


@lease.command()
@click.argument("ttl", metavar="SECONDS", type=Seconds(MIN_TTL_S, MAX_TTL_S))
@connection
def grant(ttl: float, endpoint: str, timeout: float) -> None:
    """Create a lease and print its ID.

    The lease expires after SECONDS unless it is renewed.
    """
    with open_client(endpoint, timeout) as client, writing():
        click.echo(client._request(leases.grant(ttl), None))


@lease.command()
@click.argument("ids", metavar="ID...", nargs=-1, required=True, type=LeaseId(1, 2**63 - 1))
@connection
def renew(ids: tuple[int, ...], endpoint: str, timeout: float) -> None:
    """Renew leases once, resetting their TTLs."""
    with open_client(endpoint, timeout) as client, writing():
        missing = client._request(leases.renew(ids), None)
    if missing:
        exit_not_found(*missing)


@lease.command()
@ID
@connection
def end(lease: int, endpoint: str, timeout: float) -> None:
    """Revoke a lease and delete its keys."""
    with open_client(endpoint, timeout) as client, writing():
        if not client._request(leases.revoke(lease, idempotency_header()), None):
            exit_not_found(lease)


@lease.command()
@ID
@connection
def keys(lease: int, endpoint: str, timeout: float) -> None:
    """List the keys attached to a lease.

    Prints one key per line, in the same format as `dengine list`.
    """
    with open_client(endpoint, timeout) as client:
        found = client._request(leases.keys_of(lease), None)
    if found is None:
        exit_not_found(lease)
    else:
        for key in found:
            click.echo(escape(key))


@lease.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@connection
def list_leases(endpoint: str, timeout: float, *, as_json: bool) -> None:
    """List all leases.

    Shows the ID, TTL, remaining time and number of keys of each lease.
    """
    rows: list[Mapping[str, object]] = []
    start: int | None = 1
    with open_client(endpoint, timeout) as client:
        while start is not None:
            some, start = client._request(leases.page(start), None)
            rows += some
    if as_json:
        for row in rows:
            click.echo(json.dumps(row))
        return
    lines = [("id", "ttl", "remaining", "keys")] + [
        (str(row["id"]), f"{row['ttl']:g} s", f"{row['remaining']:g} s", str(row["count"]))
        for row in rows
    ]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    # The lines are formatted by hand, because a `rich` table takes a millisecond per row.
    for line in lines:
        click.echo(f" {'  '.join(map(str.ljust, line, widths))} ")


def exit_not_found(*missing: int) -> None:
    """Report the missing leases and exit with status 1."""
    print_error(f"no such lease: {', '.join(map(str, missing))}; it has expired or was revoked")
    click.get_current_context().exit(1)
