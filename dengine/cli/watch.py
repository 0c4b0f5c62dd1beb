"""`dengine watch`: streams the changes to a key or range, one per line."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from itertools import islice

import click

from dengine import errors
from dengine._api.interfaces import Watch
from dengine._model.json_fields import json_field
from dengine._model.types import Change
from dengine.cli.arguments import TextCommand, bytes_of, ignored_prefix_option
from dengine.cli.kv import client_options, json_option
from dengine.cli.listing import escape
from dengine.cli.output import standard_output
from dengine.client import Client
from dengine.client._commands.ranges import bounds


@click.command(cls=TextCommand)
@click.argument("prefix", default="")
@ignored_prefix_option
@click.option("--key", metavar="KEY", help="Watch a single key instead of a range.")
@click.option("--start", default="", metavar="KEY", help="Lower bound of the range (inclusive).")
@click.option("--end", default="", metavar="KEY", help="Upper bound of the range (exclusive).")
@click.option(
    "--since",
    type=click.IntRange(0),
    metavar="REVISION",
    help="Start with the changes after this revision.  [default: only new changes]",
)
@click.option(
    "--limit",
    type=click.IntRange(1),
    metavar="N",
    help="Exit after N revisions, however many keys each one changed.",
)
@click.option("--previous", is_flag=True, help="Also print the old value of each key.")
@json_option
@client_options("Time to wait for a node to respond. Does not limit the wait for changes.")
def watch(
    prefix: str,
    key: str | None,
    start: str,
    end: str,
    since: int | None,
    limit: int | None,
    previous: bool,
    as_json: bool,
    endpoint: str,
    timeout: float,
) -> None:
    """Watch keys for changes, optionally by PREFIX or range.

    Prints one tab-separated line per change until interrupted: the revision, `put` or `delete`, the
    key, and the value of a put. With --previous, the old value comes before the new one, and a
    missing value is empty. Unprintable data is escaped as in `dengine list`.

    Exits with status 3 if no node responds, and with status 1 if the requested history is no longer
    available. In both cases stderr shows the revision to resume from.
    """
    if key and (prefix or start or end):
        raise click.UsageError("--key cannot be combined with PREFIX, --start or --end.")
    if key == "" and not (prefix or start or end):
        raise click.UsageError("--key must not be empty. Omit it to watch all keys.")
    if bounds(bytes_of(prefix), bytes_of(start), bytes_of(end), None, False, None).is_empty:
        raise click.UsageError(
            "The range is empty: --start is the lower bound and --end the upper "
            "bound, and both are combined with PREFIX."
        )
    with Client(endpoint, timeout) as client:
        if key:
            found = client.watch(key=bytes_of(key), since=since, previous=previous)
        else:
            found = client.watch(
                prefix=bytes_of(prefix),
                start=bytes_of(start),
                end=bytes_of(end),
                since=since,
                previous=previous,
            )
        with found:
            follow(found, limit, partial(json_line if as_json else line, previous))


def follow(found: Watch, limit: int | None, line_of: Callable[[Change], bytes]) -> None:
    output = standard_output()
    try:
        for event in islice(found, limit):
            for each in event.changes:
                output.write(line_of(each))
            output.flush()
    except errors.UnavailableError as error:
        raise errors.UnavailableError(f"{error}; resume with --since {found.revision}") from None


def line(previous: bool, change: Change) -> bytes:
    values = [change.previous or b"", change.value or b""] if previous else [change.value]
    fields = [escape(each) for each in (change.key, *values) if each is not None]
    what = b"delete" if change.value is None else b"put"
    return b"%d\t%b\t%b\n" % (change.revision, what, b"\t".join(fields))


def json_line(previous: bool, change: Change) -> bytes:
    fields = json_field("key", change.key) | json_field("value", change.value)
    fields |= json_field("previous", change.previous) if previous else {}
    return f"{json.dumps(fields | {'revision': change.revision})}\n".encode()
