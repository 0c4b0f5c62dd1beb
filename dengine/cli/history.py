"""`dengine history`, which lists past changes, and `dengine compact`, which deletes them."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import lru_cache
from typing import Any

import click
import msgspec

import dengine
from dengine import errors
from dengine._model.json_fields import json_field
from dengine._node.past.reading import END, Past
from dengine._system.points import Point, shown
from dengine.cli import past as sources
from dengine.cli.admin import health_options, open_response
from dengine.cli.arguments import TextCommand, bytes_of, confirm, ignored_prefix_option, yes_option
from dengine.cli.attach import attached, directory_option
from dengine.cli.clusters import in_one_cluster
from dengine.cli.kv import json_option
from dengine.cli.listing import escape
from dengine.cli.output import make_private_if_file, print_error, standard_output

Line = Callable[[int, bytes, bytes, bytes | None, bytes | None], bytes]


@click.command(cls=TextCommand)
@click.argument("prefix", default="")
@ignored_prefix_option
@click.option("--key", metavar="KEY", help="List the changes of a single key instead.")
@sources.interval_options
@json_option
@directory_option
@sources.node_options
def history(
    prefix: str,
    key: str | None,
    since: Point,
    until: Point | None,
    as_json: bool,
    directory: str | None,
    health: str,
    timeout: float,
) -> None:
    """List past changes, optionally by PREFIX.

    Prints one tab-separated line per change: the revision, the time, `create`, `update` or
    `delete`, the key, the old value and the new one. The time is right to about a second, or `-` if
    no node has recorded it. Unprintable data is escaped as in `dengine list`.

    A POINT is a revision, or a time such as 13:59, 2027-01-09T13:59+01:00 or '10m ago'. A time
    without an offset is local. With access control, this needs the backup permission.
    """
    if key is not None and (prefix or not key):
        raise click.UsageError("--key must not be empty, and cannot be combined with PREFIX.")
    output = standard_output()
    make_private_if_file()
    with sources.opened(directory, health, timeout) as past:
        first = past.resolve(since)
        last = None if until is None else past.resolve(until)
        if last is not None and last.revision < first.revision:
            raise click.UsageError(f"--until, {last}, is before --since, {first}.")
        print_error(f"changes after {first}, up to {last or 'now'}")
        end = END if last is None else last.revision
        lines = Lines(past, json_line if as_json else line, end, key and bytes_of(key))
        with sources.showing_progress(past, hidden=output.isatty()):
            cursor = past.changes_after(
                first.revision, [bytes_of(key or prefix)], lambda each: output.write(lines.of(each))
            )
            cursor.advance(end)
    output.flush()
    if not cursor.archive.contents["is_current"] and cursor.replay.revision < end:
        print_error(
            f"warning: {cursor.archive.source.name} has no leader or cannot catch up with it, so "
            f"changes after revision {cursor.replay.revision} may be missing"
        )
    elif last is not None:
        cursor.require(end)


class Lines:
    """Formats the changes that a replay passes on."""

    def __init__(self, past: Past, line_of: Line, until: int, key: bytes | str | None) -> None:
        self.past = past
        self.line_of = line_of
        self.until = until
        self.key = key
        self.time = b""
        self.time_until = 0  # the last revision with that time

    def of(self, changes: list[Any]) -> bytes:
        lines = []
        for revision, key, old, new, _, _, _ in changes:
            if key is None or revision > self.until or (self.key and key != self.key):
                continue
            if revision > self.time_until:
                time_ms, self.time_until = self.past.time_of(revision)
                self.time = b"" if time_ms is None else formatted(time_ms // 1000)
            lines.append(self.line_of(revision, self.time, key, old, new))
        return b"".join(lines)


@lru_cache(1)
def formatted(seconds: int) -> bytes:
    return shown(seconds * 1000).encode()


def line(revision: int, time: bytes, key: bytes, old: bytes | None, new: bytes | None) -> bytes:
    what = b"create" if old is None else b"delete" if new is None else b"update"
    values = escape(old) if old else b"", escape(new) if new else b""
    return b"%d\t%b\t%b\t%b\t%b\t%b\n" % (revision, time or b"-", what, escape(key), *values)


def json_line(
    revision: int, time: bytes, key: bytes, old: bytes | None, new: bytes | None
) -> bytes:
    """The fields are those of `dengine watch --previous`, and the time."""
    fields = json_field("key", key) | json_field("value", new) | json_field("previous", old)
    fields["revision"], fields["time"] = revision, time.decode() or None
    return msgspec.json.encode(fields) + b"\n"


@click.command()
@yes_option
@directory_option
@health_options(300.0, "Time to wait for each node.")
def compact(yes: bool, directory: str | None, health: str, timeout: float) -> None:
    """Delete the past, to free disk space or to remove deleted data.

    Each listed node, one after the other, writes a snapshot and deletes its older snapshots and
    log. `history`, `undo` and --at then reach back only to now. No key is changed.
    """
    urls = [] if directory else in_one_cluster(health, timeout)
    confirm(
        f"Delete the past of {directory or ', '.join(urls)}? Nothing before now can be undone.", yes
    )
    if directory is not None:
        with attached(directory, "health") as store:
            dengine.store._past.require_release(store)
            store._call("compact", timeout=timeout, retry="never")
        click.echo(f"{directory} has dropped its past")
    failures = []
    for url in urls:
        try:
            with (
                sources.requiring_release(url),
                open_response(f"{url}/admin/compact", timeout, "POST") as response,
            ):
                click.echo(f"node {json.load(response)['node_id']} has dropped its past")
        except errors.UnavailableError as error:
            failures.append(errors.without_advice(error))
    if failures:
        raise errors.UnavailableError(
            f"{len(failures)} of {len(urls)} nodes may still have their past: "
            f"{'; '.join(failures)}; run the command again, with a longer --timeout if it was slow"
        )
