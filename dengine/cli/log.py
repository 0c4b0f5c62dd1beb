"""`dengine log dump`: prints the raw contents of a data directory's log."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import click

from dengine import errors
from dengine._model.json_fields import json_field
from dengine.cli.check import heading
from dengine.cli.directory import require_node
from dengine.cli.fsck.findings import DAMAGED, Severity
from dengine.cli.fsck.scan import lock_holder, scan_directory, total_bytes
from dengine.cli.fsck.verify import MAX_INDEX, Verification
from dengine.cli.progress import Bar

if TYPE_CHECKING:
    from dengine._model.log_records import Payload, RecordedChange
    from dengine.cli.fsck.verify import EndOfRecords, StoredRecord

Row = Mapping[str, Any]  # a line of --json, whose `type` determines the other fields

HEADERS = ("ok", "blank", "damaged", "of a newer format")
SLOTS = ("ok", "damaged", "of a newer format")
FLAGS = ((1, "voter"), (2, "outgoing voter"), (4, "learner"))
HEADER_FIELDS = ("cluster", "incarnation", "anchor_index", "anchor_term", "anchor_crc")
RANDOM_IDS = ("cluster", "incarnation", "nonce")


@click.group()
def log() -> None:
    """Inspect the Raft log in a data directory."""


@log.command()
@click.argument("directory", metavar="DIR", type=click.Path())
@click.option(
    "--from",
    "first",
    type=click.IntRange(1),
    default=1,
    metavar="N",
    help="Index of the first entry to print.",
)
@click.option(
    "--to",
    "last",
    type=click.IntRange(1),
    default=MAX_INDEX,
    metavar="N",
    help="Index of the last entry to print.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def dump(directory: str, first: int, last: int, as_json: bool) -> None:
    """Print the Raft log as it is stored on disk.

    Shows the slots of `meta`, and the segments, sync watermarks and records in DIR, including dead
    records. Modifies nothing and is safe while the node is running. Exits with status 3 if a file
    is unreadable or has a newer format.
    """
    if first > last:
        raise click.UsageError(f"--from {first} is greater than --to {last}.")
    if not as_json:
        require_node(directory)
    running = lock_holder(directory)
    terminal = sys.stdout is not None and sys.stdout.isatty()
    with Bar("read", 2 * total_bytes(directory), hidden=terminal) as bar:
        found = scan_directory(directory, bar)
        click.echo(
            json.dumps({"type": "directory", "path": directory, "running_pid": running})
            if as_json
            else heading(directory, running)
        )
        try:
            for row in rows(found, first, last, bar):
                click.echo(json.dumps(to_json(row)) if as_json else TEXTS[row["type"]](row))
        except FileNotFoundError as error:
            raise errors.StorageError(
                f"{os.fsdecode(error.filename)} was removed while the running"
                " node compacted its log; retry the command"
            ) from None
    for finding in found.ordered():
        if finding.severity == Severity.UNREADABLE:
            click.echo(f"dengine: {finding.file}: {finding.means}; {finding.do}", err=True)
    click.get_current_context().exit(3 if found.verdict == Severity.UNREADABLE else 0)


def rows(
    found: Verification, first: int, last: int, progress: Callable[[int], None]
) -> Iterator[Row]:
    """Yield the output in on-disk order. `progress` is called with the size of each record."""
    for number, (fault, fields) in enumerate(found.slots):
        yield {"type": "slot", "slot": number, "state": SLOTS[fault], **({} if fault else fields)}
    for s in found.segments:
        if (s.fault == 0 and s.first > last) or (s.state == "live" and s.last < first):
            continue
        valid = {} if s.fault else {name: s.header[name] for name in HEADER_FIELDS}
        yield {
            "type": "segment",
            "file": s.name,
            "epoch": s.epoch,
            "bytes": s.size,
            "header": HEADERS[DAMAGED if s.headless else s.fault],
            "state": s.state,
            **valid,
        }
        for number, mark in enumerate(s.marks, 1):
            if mark is not None:
                yield {"type": "mark", "mark": number, **mark, "newest": mark == found.mark}
        if s.fault:
            continue
        for row in found.records(s, first, last):
            yield row
            if row["type"] == "record":
                progress(row["length"])


def slot_text(row: Row) -> str:
    if row["state"] != "ok":
        return f"meta slot {row['slot']}: {row['state']}"
    dirty = ", the last run acknowledged from the page cache" if row["dirty"] else ""
    recovering = ", recovering" if row["doubt"] else ""
    return (
        f"meta slot {row['slot']}: save {row['sequence']}, node {row['node']} of cluster "
        f"{row['cluster']:016x}, incarnation {row['incarnation']:016x}, "
        f"term {row['term']}, vote for {row['vote']}{dirty}{recovering}"
    )


def segment_text(row: Row) -> str:
    if row["header"] != "ok":
        what = f"header {row['header']}"
    else:
        index, term, crc = row["anchor_index"], row["anchor_term"], row["anchor_crc"]
        what = f"anchored at entry {index} of term {term}, crc {crc:08x}"
    return f"\n{row['file']}: epoch {row['epoch']}, {row['bytes']} bytes, {what}: {row['state']}"


def mark_text(row: Row) -> str:
    newest = " (newest: all entries up to here are durable)" if row["newest"] else ""
    return (
        f"  watermark {row['mark']}: sync {row['sequence']} covered entry {row['index']} of "
        f"term {row['term']}, epoch {row['epoch']} up to offset {row['offset']}, "
        f"commit {row['commit']}{newest}"
    )


def record_text(row: StoredRecord) -> str:
    return (
        f"  {row['index']:>8} term {row['term']} {row['kind']:<7} flags {row['flags']} "
        f"{row['length']:>5} bytes at {row['offset']:<8} {payload(row)}"
        f"{' (dead)' if row['dead'] else ''}"
    ).rstrip()


def end_text(row: EndOfRecords) -> str:
    trailing = row["bytes_behind"]
    what = "zeros to the end of the file" if trailing is None else f"data at offset {trailing}"
    why = f": entry {row['after'] + 1} {row['why']}" if row["why"] else ""
    return f"  end at {row['offset']}, after entry {row['after']}{why}; followed by {what}"


TEXTS: dict[str, Callable[[Any], str]] = {
    "slot": slot_text,
    "segment": segment_text,
    "mark": mark_text,
    "record": record_text,
    "end": end_text,
}


def payload(row: Payload) -> str:
    if "payload" in row:
        return row["payload"]
    if "members" in row:
        members = ", ".join(
            f"{m['id']} {quote(m['address'])} incarnation {m['incarnation']:016x} "
            f"({' and '.join(name for bit, name in FLAGS if m['flags'] & bit)})"
            for m in row["members"]
        )
        return f"minimum election timeout {row['promise_ms']} ms, members {members}"
    if "jump" in row:
        return f"the revision jumps by {row['jump']}"
    if "level" in row:
        return f"the cluster version rises to {row['level']}"
    if "op" not in row:
        return ""
    prefix = f"{row['op']} session {row['session']} sequence {row['sequence']} floor {row['floor']}"
    if row["op"] == "register":
        return (
            f"{prefix} node {row['node']} incarnation {row['incarnation']:016x} "
            f"nonce {row['nonce']:016x}"
        )
    if "changes" in row:
        return f"{prefix}: " + ", ".join(f"{c['op']} {change(c)}" for c in row["changes"])
    return f"{prefix} {change(row)}" if "key" in row else prefix


def change(row: Payload | RecordedChange) -> str:
    value = f" value {row['value_size']} bytes" if "value_size" in row else ""
    return f"key {quote(row['key'])}{value}"


def quote(data: bytes) -> str:
    """Return printable text in quotes, and anything else as an escaped bytes literal."""
    try:
        word = data.decode()
    except UnicodeDecodeError:
        return repr(data)
    return f'"{word}"' if word.isprintable() else repr(data)


def to_json(row: Mapping[str, object]) -> dict[str, object]:
    """Convert for JSON: bytes become text or a `NAME_base64` field, and random IDs become hex."""
    out: dict[str, object] = {}
    for name, value in row.items():
        if isinstance(value, bytes):
            out |= json_field(name, value)
        elif name in RANDOM_IDS:
            out[name] = f"{value:016x}"
        else:
            out[name] = [to_json(v) for v in value] if isinstance(value, list) else value
    return out
