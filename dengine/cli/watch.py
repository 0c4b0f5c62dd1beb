"""`dengine watch`: the changes of a key or of a range, a line for each, as they are made.

Decides what a line looks like. Where a watch goes on, and what it has missed, the Client knows.
"""
from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from dengine import errors
from dengine.cli.arguments import TextCommand, bytes_of, needless_prefix
from dengine.cli.kv import connecting
from dengine.cli.listing import shown
from dengine.cli.output import standard_output
from dengine.client import Client, Watch
from dengine.client._commands.ranges import bounds

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Event


@click.command(cls=TextCommand)
@click.argument("prefix", default="")
@needless_prefix
@click.option("--key", default="", metavar="KEY", help="Only this key, instead of a range.")
@click.option("--start", default="", metavar="KEY", help="Only keys that are not below it.")
@click.option("--end", default="", metavar="KEY", help="Only keys that are below it.")
@click.option("--since", type=click.IntRange(0), metavar="REVISION",
              help="The changes after this revision first; else only those from now on.")
@click.option("--limit", type=click.IntRange(1), metavar="N",
              help="End after so many revisions, whatever each of them changed.")
@connecting("For a node to answer, not for a change.")
def watch(prefix: str, key: str, start: str, end: str, since: int | None, limit: int | None,
          endpoint: str, timeout: float) -> None:
    """Print each change of the keys that begin with PREFIX, or of all, until Ctrl-C.

    A line has the revision, `put` or `delete`, the key and the value that was put, with tabs
    between them. What is no printable text looks as `dengine list` shows it.

    Exit status 3: no node answers any more. 1: changes are not kept any more. Both times stderr
    names the revision to go on from.
    """
    if key and (prefix or start or end):
        raise click.UsageError("--key is for one key, PREFIX, --start and --end for a range: give "
                               "either.")
    if bounds(bytes_of(prefix), bytes_of(start), bytes_of(end), None, False, None).is_empty:
        raise click.UsageError("No key can lie between these bounds: --start is the lower one and "
                               "--end the upper one, and PREFIX counts too.")
    asked: dict[str, Any] = {"key": bytes_of(key)} if key else {
        "prefix": bytes_of(prefix), "start": bytes_of(start), "end": bytes_of(end)}
    with Client(endpoint, timeout) as client, client.watch(**asked, since=since) as found:
        follow(found, limit)


def follow(found: Watch, limit: int | None) -> None:
    output = standard_output()
    try:
        for event in islice(found, limit):
            output.write(lines(event))
            output.flush()
    except errors.UnavailableError as error:
        raise errors.UnavailableError(f"{error}; --since {found.revision} goes on") from None


def lines(event: Event) -> bytes:
    return b"".join(b"\t".join([
        b"%d" % event.revision, b"delete" if change.value is None else b"put", shown(change.key),
        *([] if change.value is None else [shown(change.value)])]) + b"\n"
        for change in event.changes)
