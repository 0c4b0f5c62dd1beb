"""`dengine export`: writes the keys of one revision as JSON lines. The node encodes them."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Generator, Iterable
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING

import click

import dengine
from dengine import errors
from dengine.cli.arguments import TextCommand, bytes_of, ignored_prefix_option
from dengine.cli.attach import Access
from dengine.cli.kv import client_options, open_database
from dengine.cli.output import (
    discard_output,
    make_private_if_file,
    print_error,
    standard_output,
)
from dengine.cli.progress import Bar
from dengine.client import Client
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import Rows, bounds

if TYPE_CHECKING:
    from dengine._api.interfaces import RangeIterator
    from dengine.store._unshared import Store

CHUNK_BYTES = 64 << 10
LINE_END = b"}\n"
HAS_MACHINES = Request(
    "GET", "/machines", "", b"", lambda response: bool(json.loads(response.body))
)


@click.command(cls=TextCommand)
@click.argument("prefix", default="")
@ignored_prefix_option
@click.option(
    "--keys-only",
    is_flag=True,
    help="Leave out the store's state machines. Unlike with etcdctl's --keys-only, the values "
    "are exported too.",
)
@client_options(
    "Time to wait for the first key, and for each further part of the response.", Access.SCAN
)
def export(prefix: str, endpoint: str | Store, timeout: float, *, keys_only: bool) -> None:
    """Write all keys, or those with PREFIX, as JSON lines.

    The keys come from a single revision. A key with a lease gets its remaining ttl, and the keys of
    locks are left out. `dengine import` reads the output.

    State machines cannot be exported, so a store that has any needs PREFIX or --keys-only.

    An export has no time limit, but a node ends it if the output is not read for 15 s. The output
    is complete only if the exit status is 0.
    """
    selected = bytes_of(prefix)
    with open_database(endpoint, timeout) as db:
        if not (selected or keys_only) and has_machines(db):
            raise errors.ConfigError(
                "an export would leave out this store's state machines; use `dengine backup`, "
                "which includes them, or pass --keys-only or a prefix"
            )
        chunks = from_node(db, selected) if isinstance(db, Client) else from_store(db, selected)
    try:
        with closing(chunks):
            has_keys = write(chunks)
    except errors.UnavailableError as error:
        why = f"{errors.without_advice(error)}; export again, to a file or one prefix at a time"
        status = 3
    except OSError as error:
        why = f"cannot write the output: {error.strerror}"
        status = 1
    except KeyboardInterrupt:
        why = "interrupted"
        status = 128 + signal.SIGINT
    else:
        if not has_keys and os.path.exists(prefix):
            print_error(
                f"warning: no key starts with {prefix!r}; the argument is a prefix, so use "
                "--dir DIR to read a data directory, and > FILE to write a file"
            )
        return
    discard_output(sys.stdout)
    print_error(f"the export is incomplete: {why}")
    click.get_current_context().exit(status)


def from_node(client: Client, prefix: bytes) -> RangeIterator[bytes]:
    """Return an iterator over chunks of whole lines. It stays readable after the client closes."""
    path = bounds(prefix, b"", b"", None, False, "linearizable").path("&export=1")
    accept = "Accept: application/x-ndjson\r\n"
    request: Request[Rows[bytes]] = Request(
        "GET", path, accept, b"", partial(Chunks, lambda _: []), streamed=True
    )
    return client._stream(request, None)


def from_store(store: Store, prefix: bytes) -> Generator[bytes, None, None]:
    """The same for a store that was loaded into this process."""
    scan = store._pin().scan(prefix)
    leases = dengine._core.http.listing.Export(store._driver)
    while not scan.ended:
        yield dengine._core.http.listing.lines(scan, CHUNK_BYTES, CHUNK_BYTES, leases)


def has_machines(db: Client | Store) -> bool:
    """Return whether the node runs state machines, or the closed store has their data."""
    if isinstance(db, Client):
        try:
            return db._request(HAS_MACHINES, None)
        except errors.AccessError:
            raise
        except errors.RequestError:  # a node without any responds with 404
            return False
    return dengine._core.calls.machines.get_machine_log(db._driver).count > 0


class Chunks(Rows[bytes]):
    """A streamed range of which only the last line, the node's summary, is decoded."""

    def _parse(self, part: bytes) -> None:
        lines, newline, rest = part.rpartition(b"\n")
        if newline:
            chunk = b"".join([*self._partial, lines, newline])
            self._partial.clear()
            last = chunk.rfind(b"\n", 0, -1) + 1
            if not chunk.startswith(b'{"key', last):
                super()._parse(chunk[last:])
                chunk = chunk[:last]
            self._items.append(chunk)
        self._partial.append(rest)


def write(chunks: Iterable[bytes]) -> bool:
    """Write the lines, and return whether there were any.

    The latest one stays unfinished until the next, or the end, has arrived. So even the output of a
    killed export is invalid JSON, which `dengine import` reports.
    """
    output = standard_output()
    make_private_if_file()
    held = b""
    with Bar("export", None, hidden=output.isatty()) as bar:
        for chunk in filter(None, chunks):
            text = chunk if chunk.isascii() else to_ascii(chunk)
            output.write(held + text[: -len(LINE_END)])
            output.flush()
            held = LINE_END
            bar(len(text))
        output.write(held)
        output.flush()
    return bool(held)


def to_ascii(lines: bytes) -> bytes:
    """Escape all other characters, as PowerShell's `>` would decode them with its code page."""
    text = json.dumps(lines.decode())[1:-1]
    # Undo the escaping of the JSON's own syntax. NUL serves as a placeholder, because a raw NUL
    # cannot occur in JSON.
    for escaped, plain in ("\\\\", "\0"), ('\\"', '"'), ("\\n", "\n"), ("\0", "\\"):
        text = text.replace(escaped, plain)
    return text.encode()
