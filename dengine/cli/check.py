"""`dengine check`: verifies a data directory with `dengine.cli.fsck` and prints the findings."""

import json
import os
from dataclasses import asdict

import click

import dengine
from dengine.cli.directory import require_node, verify
from dengine.cli.fsck.findings import Finding, Severity
from dengine.cli.fsck.scan import lock_holder
from dengine.cli.fsck.verify import Verification
from dengine.errors import CorruptionError, Error

COLORS = {
    Severity.FINE: "green",
    Severity.REPAIRABLE: "yellow",
    Severity.CORRUPT: "red",
    Severity.UNREADABLE: "red",
}


@click.command()
@click.argument("directory", metavar="DIR|FILE", type=click.Path())
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def check(directory: str, as_json: bool) -> None:
    """Verify the integrity of a data directory or a backup.

    Reads every byte of it and modifies nothing.

    \b
    Exit status:
      0  it is intact
      1  the node will truncate, repair or fetch the reported items at startup
      2  corrupt: the node will not start, or FILE cannot be restored
         (or invalid usage, with empty stdout)
      3  it is unreadable or has a newer format
    """
    if os.path.isfile(directory):
        click.get_current_context().exit(check_backup(directory, as_json))
    if not as_json:
        require_node(directory)
    running = lock_holder(directory)
    found = verify(directory)
    if as_json:
        for finding in found.ordered():
            row = {"type": "finding", **asdict(finding), "severity": severity_name(finding)}
            click.echo(json.dumps(row))
        summary = {"type": "summary", "directory": directory, "running_pid": running}
        click.echo(json.dumps(summary | found.summary()))
    else:
        click.echo(heading(directory, running))
        for finding in found.ordered():
            click.echo(line(finding))
        click.echo(last_line(found))
    click.get_current_context().exit(int(found.verdict))


def check_backup(file: str, as_json: bool) -> int:
    """Print one line about a backup, and return the exit status."""
    try:
        verdict, means = Severity.FINE, f"{dengine.cli.backup.verified(file)}: intact"
    except CorruptionError as error:
        verdict, means = Severity.CORRUPT, f"damaged, or not a backup: {error}"
    except (Error, OSError) as error:
        verdict, means = Severity.UNREADABLE, str(error)
    summary = {"type": "summary", "file": file, "verdict": verdict.name.lower(), "means": means}
    click.echo(json.dumps(summary) if as_json else f"{file}: {means}")
    return int(verdict)


def heading(directory: str, running: int) -> str:
    """Return the first line of a report: the directory, and the process that has it open."""
    in_use = f"in use by a node (pid {running}); writes in progress may appear incomplete"
    return f"{os.path.abspath(directory)}: {in_use if running else 'not in use'}"


def severity_name(finding: Finding) -> str:
    return finding.severity.name.lower()


def line(f: Finding) -> str:
    """Format a finding: severity, file, location, description and remedy."""
    offset = f" offset {f.offset}" if f.offset is not None else ""
    entry = f" entry {f.index}" if f.index is not None else ""
    todo = f" -> {f.do}" if f.do else ""
    file = f.file if f.file.isprintable() else ascii(f.file)
    severity = click.style(f"{severity_name(f):10}", COLORS[f.severity])
    return f"{severity} {file}{offset}{entry}: {f.means}{todo}"


def last_line(found: Verification) -> str:
    s = found.summary()
    mark = found.mark
    watermark = (
        f"sync watermark {mark['sequence']} covers entries up to {mark['index']}"
        if mark["epoch"]
        else "no sync watermark"
    )
    entries = f"entries {s['first']} to {s['last']}" if s["first"] else "no entries"
    if s["snapshot"]:
        entries = f"a snapshot of entry {s['snapshot']}, {entries}"
    return (
        f"{s['segments']} segments, {entries}, term {s['term']}, {watermark}: "
        f"{click.style(str(s['means']), COLORS[found.verdict])}"
    )
