"""`dengine list`: streams a range of keys and values, one per line."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import closing
from typing import TYPE_CHECKING, Any

import click

import dengine
from dengine import errors
from dengine._model.types import Consistency
from dengine.cli.arguments import TextCommand, bytes_of, ignored_prefix_option
from dengine.cli.attach import Access
from dengine.cli.kv import client_options, consistency_option, json_line, json_option, open_database
from dengine.cli.output import standard_output
from dengine.client._commands.ranges import Bounds, bounds, entries

if TYPE_CHECKING:
    from dengine._api.interfaces import RangeIterator
    from dengine.client import Client
    from dengine.store._unshared import Store

    Rows = RangeIterator[Any] | Generator[Any, None, None]


MAX_LIMIT = 10**18  # the largest limit that a node accepts
LITERALS = ("b'", 'b"')  # prefixes of a Python bytes literal


@click.command(cls=TextCommand)
@click.argument("prefix", default="")
@ignored_prefix_option
@click.option("--start", default="", metavar="KEY", help="Lower bound of the range (inclusive).")
@click.option("--end", default="", metavar="KEY", help="Upper bound of the range (exclusive).")
@click.option(
    "--limit", type=click.IntRange(0, MAX_LIMIT), metavar="N", help="Maximum number of keys."
)
@click.option(
    "--reverse", is_flag=True, help="List in descending order. --start is still the lower bound."
)
@click.option("--keys", is_flag=True, help="Print only the keys.")
@click.option("--count", is_flag=True, help="Print only the number of keys.")
@consistency_option
@json_option
@client_options(
    "Time to wait for the first key, and for each further part of the response.", Access.SCAN
)
def list(
    prefix: str,
    start: str,
    end: str,
    limit: int | None,
    reverse: bool,
    keys: bool,
    count: bool,
    as_json: bool,
    consistency: Consistency | None,
    endpoint: str | Store,
    timeout: float,
) -> None:
    """List keys and values, optionally by PREFIX or range.

    Prints one line per key, with a tab before the value. Keys are sorted bytewise and come from a
    single revision. A key or value that is not printable text, or that starts with b' or b", is
    shown as a Python bytes literal such as b'\\xff\\n'. Use `dengine get` for the raw value.

    Exits with status 3 if no node responds or the response is cut off. In that case stderr shows
    the last key received.
    """
    if keys + count + as_json > 1:
        raise click.UsageError("--keys, --count and --json are mutually exclusive.")
    selected = bounds(bytes_of(prefix), bytes_of(start), bytes_of(end), limit, reverse, consistency)
    if selected.is_empty:
        raise click.UsageError(
            "The range is empty: --start is the lower bound and --end the upper "
            "bound, even with --reverse, and both are combined with PREFIX."
        )
    query = selected._asdict()
    with open_database(endpoint, timeout) as client:
        if count:
            number = client.count(**query)
        elif as_json:
            found: Rows = entries_of(client, selected)
        else:  # a response stream stays readable after the client is closed
            found = client.keys(**query) if keys else client.items(**query)
    if count:
        click.echo(b"%d" % number, standard_output())
    else:
        write(found, reverse, json_line if as_json else line)


def entries_of(db: Client | Store, selected: Bounds) -> Rows:
    """Return the key, value and revision of each item."""
    if isinstance(db, dengine.client.Client):
        return db._stream(entries(selected), None)
    prefix, start, end, limit, reverse, _, _ = selected
    part = dengine._core.store.scan.Part.ROWS
    rows = db._pin().scan(prefix, start, end or None, limit=limit, reverse=reverse, part=part)
    return (row[:3] for row in rows)


def line(*fields: bytes) -> bytes:
    return b"\t".join(map(escape, fields)) + b"\n"


def write(found: Rows, reverse: bool, line_of: Callable[..., bytes]) -> None:
    """Print one line per item, holding only one chunk of the response in memory."""
    last: bytes | None = None
    with closing(found):
        output = standard_output()
        try:
            for item in found:
                fields = item if isinstance(item, tuple) else (item,)
                output.write(line_of(*fields))
                last = fields[0]
        except errors.UnavailableError as error:
            raise truncated_error(error, last, reverse) from None
        finally:
            output.flush()  # before any error message appears on stderr


def escape(data: bytes) -> bytes:
    """Return text unchanged, or as a bytes literal if it is unprintable or looks like a literal."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return repr(data).encode()
    plain = text.isprintable() and not text.startswith(LITERALS)
    return data if plain else repr(data).encode()


def truncated_error(
    error: errors.UnavailableError, last: bytes | None, reverse: bool
) -> errors.UnavailableError:
    """Replace the Client's advice, which is meant for Python code, with how to resume the list."""
    what = errors.without_advice(error)
    if last is None:
        return errors.UnavailableError(f"{what}; nothing was printed, retry the command")
    advice = (
        "pass it as --end to resume below it"
        if reverse
        else "pass it as --start to resume (it will be printed again)"
    )
    return errors.UnavailableError(
        f"{what}; the last key received was {escape(last).decode()}: {advice}"
    )
