"""`dengine put|get|delete`: one request each, over HTTP. All decisions are the Client's."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

import click

from dengine import errors
from dengine._system import stdio
from dengine.cli.arguments import SECONDS, TextCommand, bytes_of
from dengine.cli.output import complain, standard_output
from dengine.client import Client, Consistency

F = TypeVar("F", bound=Callable[..., Any])
TELL_S = 1.0
ENDPOINTS = "http://127.0.0.1:8081,http://127.0.0.1:8082,http://127.0.0.1:8083"


def connecting(waits: str) -> Callable[[F], F]:
    """The options that say whom to ask; `waits`: what the time-out is for."""
    endpoint = click.option(
        "--endpoint", envvar="DENGINE_ENDPOINT", default=ENDPOINTS, show_envvar=True,
        show_default="ports 8081, 8082, 8083 of 127.0.0.1", metavar="URL[,URL...]",
        help="The nodes' HTTP ports; the next is asked if one fails.")
    timeout = click.option("--timeout", default=6.0, show_default=True, metavar="SECONDS",
                           type=SECONDS, help=waits)
    return lambda command: endpoint(timeout(command))


connection = connecting("In all; above the nodes' own deadline of 5 s.")
consistency_option = click.option(
    "--consistency", type=click.Choice(["linearizable", "lease", "eventual"]),
    help="Default: that of the node.")
if_match = click.option("--if-match", type=int, metavar="REVISION",
                        help="Only if the key was last changed at this revision.")


@click.command(cls=TextCommand)
@click.argument("key")
@click.argument("value")
@if_match
@click.option("--if-none-match", is_flag=True, help="Only if there is no such key.")
@click.option("--ttl", type=SECONDS, metavar="SECONDS", help="The key ends after this time.")
@click.option("--lease", type=int, metavar="ID", help="The key ends with this lease.")
@connection
def put(key: str, value: str, if_match: int | None, if_none_match: bool, endpoint: str,
        timeout: float, **ends: float | int | None) -> None:
    """Set KEY to VALUE (-: standard input) and print the revision."""
    data = standard_input() if value == "-" else bytes_of(value)
    more: dict[str, Any] = {name: said for name, said in ends.items() if said is not None}
    with asking(endpoint, timeout, write=True) as client:
        revision = client.put(bytes_of(key), data, if_match=if_match, if_none_match=if_none_match,
                              **more)
    click.echo(revision)


@click.command(cls=TextCommand)
@click.argument("key")
@consistency_option
@connection
def get(key: str, consistency: Consistency | None, endpoint: str, timeout: float) -> None:
    """Print the value of KEY: its bytes, and a line end on a terminal only."""
    with asking(endpoint, timeout, write=False) as client:
        value = client.get(bytes_of(key), consistency=consistency)
        if value is None:
            _missing(client, key)
    click.echo(value, standard_output(), nl=sys.stdout.isatty())


@click.command(cls=TextCommand)
@click.argument("key")
@if_match
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY; prints how many.")
@connection
def delete(key: str, if_match: int | None, prefix: bool, endpoint: str, timeout: float) -> None:
    """Remove KEY."""
    if prefix:
        if not key or if_match is not None:  # empty: a variable that is not set would delete all
            raise click.UsageError("--prefix needs a KEY that is not empty, and no --if-match.")
        with asking(endpoint, timeout, write=True) as client:
            deleted = client.delete_range(bytes_of(key))
        click.echo(deleted)
        return
    with asking(endpoint, timeout, write=True) as client:
        if not client.delete(bytes_of(key), if_match=if_match):
            _missing(client, key)


@contextmanager
def asking(endpoint: str, timeout: float, *, write: bool) -> Iterator[Client]:
    """A client that may be interrupted. Who waits at a terminal is told for what."""
    waiting = threading.Timer(TELL_S, complain, [
        f"no answer yet from {endpoint}; asking again until {timeout:g} s are over"])
    waiting.daemon = True
    with Client(endpoint, timeout) as client:
        if sys.stderr is not None and sys.stderr.isatty():
            waiting.start()
        try:
            yield client
        except KeyboardInterrupt:
            if not write:
                raise
            raise errors.OutcomeUnknownError("interrupted: it may or may not be applied; read the "
                                             "key before you repeat it") from None
        finally:
            waiting.cancel()


def standard_input() -> bytes:
    """All of it, for a value of -."""
    if "stdin" in stdio.closed:
        raise click.UsageError("-: standard input is closed; give the value itself, or a file with "
                               "< FILE")
    try:
        return sys.stdin.buffer.read()
    except OSError as error:  # a folder, say
        raise click.UsageError(f"-: standard input cannot be read: {error.strerror}; nothing was "
                               "changed") from None


def _missing(client: Client, key: str) -> None:
    """Ends with status 1. Names the key that was probably meant, if there is one."""
    meant = ""
    with suppress(errors.Error):
        found = (other for other in dict.fromkeys((key.strip(), key.lower(), key.strip().lower()))
                 if other != key and other and client.get(
                     bytes_of(other), consistency="eventual") is not None)
        if other := next(found, ""):
            meant = f"; there is {other!r}: capital letters and spaces count"
    complain(f"no such key: {key}{meant}")
    click.get_current_context().exit(1)
