"""`dengine lock`: shows who holds locks and leads elections, and who waits for them."""

from __future__ import annotations

import json
from collections import defaultdict

import click

from dengine._api.locks import LEASE_ID, queue_of
from dengine._api.transact import Read
from dengine._model.json_fields import json_field
from dengine._model.names import WAITERS
from dengine.cli.arguments import Group, bytes_of
from dengine.cli.kv import connection, open_client
from dengine.cli.listing import line
from dengine.cli.output import standard_output
from dengine.client._commands.ranges import bounds, entries


@click.group(cls=Group)
def lock() -> None:
    """Show locks and elections.

    To hold one while a command runs, use `dengine run`.
    """


@lock.command("list")
@click.argument("prefix", default="")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@connection
def list_locks(prefix: str, endpoint: str, timeout: float, *, as_json: bool) -> None:
    """List the holders and waiters of locks, optionally by PREFIX.

    Prints one tab-separated line for each, in the order of its queue: the lock's name, `holds` or
    `waits`, the fencing token and the label. It reads all keys with the prefix.
    """
    queues: dict[bytes, list[Read]] = defaultdict(list)
    with open_client(endpoint, timeout) as client:
        selected = bounds(bytes_of(prefix), b"", b"", None, False, "linearizable")
        for entry in client._stream(entries(selected), None):
            key, _, _ = entry
            name, _, lease = key.rpartition(WAITERS)
            if name and LEASE_ID.fullmatch(lease):
                queues[name].append(entry)
    for name, keys in queues.items():
        for place, (token, label) in enumerate(queue_of(keys)):
            if as_json:
                fields = {"holds": place == 0, "token": token, "label": label}
                click.echo(json.dumps(json_field("name", name) | fields))
            else:
                state = b"waits" if place else b"holds"
                standard_output().write(line(name, state, b"%d" % token, label.encode()))
    standard_output().flush()
