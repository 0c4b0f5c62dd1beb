"""`dengine watch`: streams the changes to a key or range, one per line."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

import click

from dengine import errors
from dengine._api.interfaces import Watch
from dengine.cli.arguments import TextCommand, bytes_of, ignored_prefix_option
from dengine.cli.kv import client_options, json_line, json_option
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
@json_option
@client_options("Time to wait for a node to respond. Does not limit the wait for changes.")
def watch(
    prefix: str,
    key: str | None,
    start: str,
    end: str,
    since: int | None,
    limit: int | None,
    as_json: bool,
    endpoint: str,
    timeout: float,
) -> None:
    """Watch keys for changes, optionally by PREFIX or range.

    Prints one tab-separated line per change until interrupted: the revision, `put` or `delete`, the
    key, and the value of a put. Unprintable data is escaped as in `dengine list`.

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
            found = client.watch(key=bytes_of(key), since=since)
        else:
            found = client.watch(
                prefix=bytes_of(prefix), start=bytes_of(start), end=bytes_of(end), since=since
            )
        with found:
            follow(found, limit, json_line if as_json else line)


def follow(
    found: Watch, limit: int | None, line_of: Callable[[bytes, bytes | None, int], bytes]
) -> None:
    output = standard_output()
    try:
        for event in islice(found, limit):
            for each in event.changes:
                output.write(line_of(each.key, each.value, event.revision))
            output.flush()
    except errors.UnavailableError as error:
        raise errors.UnavailableError(f"{error}; resume with --since {found.revision}") from None


def line(key: bytes, value: bytes | None, revision: int) -> bytes:
    if value is None:
        return b"%d\tdelete\t%b\n" % (revision, escape(key))
    return b"%d\tput\t%b\t%b\n" % (revision, escape(key), escape(value))
