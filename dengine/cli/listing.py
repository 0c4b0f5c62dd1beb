"""`dengine list`: the keys and values of a range, a line for each, as they come.

Decides how bytes look in a line. What a range is, and whether all of it came, the Client knows.
"""
from __future__ import annotations

from contextlib import closing
from typing import Any

import click

from dengine import errors
from dengine.cli.arguments import TextCommand, bytes_of, needless_prefix
from dengine.cli.kv import asking, connecting, consistency_option
from dengine.cli.output import standard_output
from dengine.client import Consistency, Items
from dengine.client._commands.ranges import bounds

MOST = 10**18  # the highest limit that a node takes
LITERALS = ("b'", 'b"')  # how bytes begin that are written as Python has them


@click.command(cls=TextCommand)
@click.argument("prefix", default="")
@needless_prefix
@click.option("--start", default="", metavar="KEY", help="Only keys that are not below it.")
@click.option("--end", default="", metavar="KEY", help="Only keys that are below it.")
@click.option("--limit", type=click.IntRange(0, MOST), metavar="N", help="At most so many keys.")
@click.option("--reverse", is_flag=True, help="The last key first; --start stays the lower bound.")
@click.option("--keys", is_flag=True, help="Without their values.")
@click.option("--count", is_flag=True, help="Only how many keys there are.")
@consistency_option
@connecting("For the first key, and for each silence after it.")
def list(prefix: str, start: str, end: str, limit: int | None, reverse: bool, keys: bool,
         count: bool, consistency: Consistency | None, endpoint: str, timeout: float) -> None:
    """Print the keys that begin with PREFIX, or all: a line each, with a tab and the value.

    They come in the order of their bytes, all of one state of the store. A key or value that is no
    printable text is shown as Python writes bytes, as b'\\xff\\n'. So is a text that itself begins
    with b' or b". `dengine get` prints a value as it is.

    Exit status 3: no node answered, or the rest did not come; stderr names the last key that did.
    """
    if keys and count:
        raise click.UsageError("--keys and --count are two questions: ask one of them.")
    asked: dict[str, Any] = {
        "prefix": bytes_of(prefix), "start": bytes_of(start), "end": bytes_of(end), "limit": limit,
        "reverse": reverse, "consistency": consistency}
    if bounds(**asked).is_empty:
        raise click.UsageError("No key can lie between these bounds: --start is the lower one and "
                               "--end the upper one, also with --reverse, and PREFIX counts too.")
    with asking(endpoint, timeout, write=False) as client:
        if count:
            number = client.count(**asked)
        else:  # what has begun to come goes on without the client
            found: Items[Any] = client.keys(**asked) if keys else client.items(**asked)
    if count:
        click.echo(b"%d" % number, standard_output())
    else:
        write(found, reverse)


def write(found: Items[Any], reverse: bool) -> None:
    """A line for each; never more than a piece of them is in memory."""
    last: bytes | None = None
    with closing(found):
        output = standard_output()
        try:
            for item in found:
                fields = item if isinstance(item, tuple) else (item,)
                output.write(b"\t".join(map(shown, fields)) + b"\n")
                last = fields[0]
        except errors.UnavailableError as error:
            raise cut_off(error, last, reverse) from None
        finally:
            output.flush()  # before stderr says why there is no more


def shown(data: bytes) -> bytes:
    """Text as it is, unless it could be taken for a literal, end a line or steer a terminal."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return repr(data).encode()
    plain = text.isprintable() and not text.startswith(LITERALS)
    return data if plain else repr(data).encode()


def cut_off(error: errors.UnavailableError, last: bytes | None,
            reverse: bool) -> errors.UnavailableError:
    """The advice of the Client is for programs; here it says how the command goes on."""
    what = str(error).rpartition("; ")[0]
    if last is None:
        return errors.UnavailableError(f"{what}; nothing was printed: ask again")
    advice = "--end with this key goes on below it" if reverse else (
        "--start with this key goes on, and begins with it")
    return errors.UnavailableError(f"{what}; the last key that came is {shown(last).decode()}: "
                                   f"{advice}")
