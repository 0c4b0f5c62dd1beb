"""`dengine put`, `get` and `delete`, and the options shared by all commands that use a Client."""

from __future__ import annotations

import json
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, NoReturn, TypeVar

import click
from click.core import ParameterSource

import dengine
from dengine import errors
from dengine._model.arguments import CONSISTENCIES
from dengine._model.json_fields import json_field
from dengine._model.names import masked
from dengine._system import stdio
from dengine._system.threads import start_thread
from dengine.cli.arguments import SECONDS, TextCommand, bytes_of, seconds_option
from dengine.cli.attach import Access, with_directory
from dengine.cli.output import print_error, standard_output

if TYPE_CHECKING:
    from dengine._model.types import Consistency
    from dengine.client import Client
    from dengine.store._shared import SharedStore
    from dengine.store._unshared import Store

Command = Callable[..., None]
S = TypeVar("S", bound="Store | SharedStore")
SLOW_S = 1.0
INTERRUPTED = "interrupted: the write may or may not be applied, now or later"
ENDPOINTS = "127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083"


endpoint_option = click.option(
    "--endpoint",
    envvar="DENGINE_ENDPOINT",
    default=ENDPOINTS,
    show_envvar=True,
    show_default="ports 8081, 8082, 8083 of 127.0.0.1",
    metavar="URL[,URL...]",
    help="HTTP endpoints of the nodes. If one fails, the next is tried.",
)


def client_options(waits: str, access: Access = Access.SOCKET_ONLY) -> Callable[[Command], Command]:
    """Return a decorator that adds --endpoint, --dir and --timeout, whose help is `waits`."""
    timeout = seconds_option("--timeout", 6.0, waits)
    return lambda command: endpoint_option(with_directory(timeout(command), access))


TOTAL_TIMEOUT = (
    "Total timeout, including retries. Keep it above the nodes' request timeout (5 s by default)."
)
connection = client_options(TOTAL_TIMEOUT)
consistency_option = click.option(
    "--consistency",
    type=click.Choice(CONSISTENCIES),
    help="Read consistency.  [default: the node's default policy]",
)
json_option = click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object per line, with the revision."
)
if_match = click.option(
    "--if-match",
    type=int,
    metavar="REVISION",
    help="Proceed only if the key was last modified at this revision.",
)


@click.command(cls=TextCommand)
@click.argument("key")
@click.argument("value")
@if_match
@click.option("--if-none-match", is_flag=True, help="Proceed only if the key does not exist.")
@click.option("--ttl", type=SECONDS, metavar="SECONDS", help="Expire the key after this time.")
@click.option("--lease", type=int, metavar="ID", help="Attach the key to this lease.")
@click.option(
    "--fence",
    type=(str, click.IntRange(1)),
    metavar="LOCK TOKEN",
    help="Proceed only while this lock is held with this fencing token.",
)
@client_options(TOTAL_TIMEOUT, Access.PUT)
def put(
    key: str,
    value: str,
    if_match: int | None,
    if_none_match: bool,
    ttl: float | None,
    lease: int | None,
    fence: tuple[str, int] | None,
    endpoint: str | SharedStore,
    timeout: float,
) -> None:
    """Set KEY to VALUE and print the new revision.

    If VALUE is -, it is read from standard input. With --dir, a new store is created if need be.
    """
    if if_match and if_none_match:
        raise click.UsageError("--if-match and --if-none-match are mutually exclusive.")
    data = standard_input() if value == "-" else bytes_of(value)
    if_revision = 0 if if_none_match else if_match
    with open_database(endpoint, timeout) as db, writing():
        revision = db.put(
            bytes_of(key),
            data,
            if_revision=if_revision,
            ttl=ttl,
            lease=lease,
            fence=fence and (bytes_of(fence[0]), fence[1]),
            timeout=timeout,
        )
    click.echo(revision)


@click.command(cls=TextCommand)
@click.argument("key")
@consistency_option
@json_option
@client_options(TOTAL_TIMEOUT, Access.GET)
def get(
    key: str, as_json: bool, consistency: Consistency | None, endpoint: str | Store, timeout: float
) -> None:
    """Print the value of KEY.

    The value is written as raw bytes. On a terminal, control characters and invalid UTF-8 are
    escaped, and a newline follows. Exits with status 1 if the key does not exist.
    """
    with open_database(endpoint, timeout) as client:
        entry = client.entry(bytes_of(key), consistency=consistency)
        if entry is None:
            _missing(client, key)
    value = entry.value
    if as_json:
        value = json_line(bytes_of(key), value, entry.mod_revision)
    elif sys.stdout.isatty():
        lines = value.decode(errors="backslashreplace").split("\n")
        value = "".join(f"{dengine._system.logs.escaped(line)}\n" for line in lines).encode()
    click.echo(value, standard_output(), nl=False)


@click.command(cls=TextCommand)
@click.argument("key")
@if_match
@click.option(
    "--prefix",
    is_flag=True,
    help="Delete all keys that start with KEY, and print how many were deleted.",
)
@connection
def delete(key: str, if_match: int | None, prefix: bool, endpoint: str, timeout: float) -> None:
    """Delete KEY, or all keys with a prefix.

    With --prefix, keys are deleted in groups of 10,000. Each gets the default timeout, unless you
    give a --timeout for all of them.
    """
    if prefix:
        if not key or if_match is not None:  # an unset shell variable must not delete every key
            raise click.UsageError(
                "--prefix needs a non-empty KEY and cannot be combined with --if-match."
            )
        source = click.get_current_context().get_parameter_source("timeout")
        total = None if source is ParameterSource.DEFAULT else timeout
        slow = f"still deleting, or waiting for {endpoint}"
        with open_client(endpoint, timeout, slow=slow) as client, writing():
            deleted = client.delete_range(bytes_of(key), timeout=total)
        click.echo(deleted)
        return
    with open_client(endpoint, timeout) as client, writing():
        if not client.delete(bytes_of(key), if_revision=if_match):
            _missing(client, key)


def json_line(key: bytes, value: bytes | None, revision: int) -> bytes:
    """Return a line of --json. A deleted key has the value null."""
    fields = json_field("key", key) | json_field("value", value) | {"revision": revision}
    return f"{json.dumps(fields)}\n".encode()


def open_database(endpoint: str | S, timeout: float) -> AbstractContextManager[Client | S]:
    """Open a Client, unless --dir has replaced the endpoint with a store."""
    if isinstance(endpoint, str):
        return open_client(endpoint, timeout)
    return nullcontext(endpoint)


@contextmanager
def writing() -> Iterator[None]:
    """Report Ctrl-C as an unknown outcome, since it does not cancel a write that was sent."""
    try:
        yield
    except KeyboardInterrupt:
        raise errors.OutcomeUnknownError(INTERRUPTED) from None


@contextmanager
def open_client(endpoint: str, timeout: float, *, slow: str = "") -> Iterator[Client]:
    """Yield a Client. Report a slow request on a terminal."""
    slow = slow or f"no response yet from {endpoint}; retrying for up to {timeout:g} s"
    waiting = threading.Timer(SLOW_S, print_error, [slow])
    waiting.daemon = True
    with dengine.client.Client(endpoint, timeout) as client:
        if sys.stderr is not None and sys.stderr.isatty():
            start_thread(waiting)
        try:
            yield client
        finally:
            waiting.cancel()


def standard_input() -> bytes:
    """Read all of standard input, for a VALUE of -."""
    if "stdin" in stdio.closed:
        raise click.UsageError(
            "-: standard input is closed; pass the value as an argument, or "
            "redirect a file with < FILE"
        )
    try:
        return stdio.blocking_input().read()
    except OSError as error:  # e.g. it is a directory
        raise click.UsageError(f"-: cannot read standard input: {error.strerror}") from None


def _missing(client: Client | Store, key: str) -> NoReturn:
    """Exit with status 1, suggesting a key that differs only in case or surrounding spaces."""
    hint = ""
    with suppress(errors.Error):
        for other in dict.fromkeys((key.strip(), key.lower(), key.strip().lower())):
            if other in ("", key):
                continue
            if client.get(bytes_of(other), consistency="eventual") is not None:
                difference = "whitespace" if other == key.strip() else "case"
                hint = f"; another key differs from it in {difference}"
                break
    print_error(f"no such key: {masked(key)!r}{hint}" if "/" in key else f"no such key{hint}")
    click.get_current_context().exit(1)
