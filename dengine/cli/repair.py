"""`dengine repair`: a node alone goes on with what is left of a damaged directory.

What is left, recovery decides, as in a cluster: what comes before the damage. Nobody else has the
rest, so here it says what that costs, and asks.
"""
import dataclasses
import itertools
import os
import shutil
import tempfile
from typing import Any

import click

from dengine import config as configuration
from dengine import errors
from dengine._core.node import control, restore
from dengine._fsck.findings import END, Severity
from dengine._fsck.scan import bytes_in, examine, holder
from dengine._fsck.verify import Examination
from dengine._node.datadir import Setup, setup_of
from dengine._system.paths import user_path
from dengine.cli.backup import synced
from dengine.cli.check import line
from dengine.cli.directory import writable
from dengine.cli.progress import Bar


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path())
@click.option("--yes", is_flag=True, help="Do not ask.")
def repair(directory: str, yes: bool) -> None:
    """Let a node alone go on with what is left of its damaged data directory DIR.

    It says first what would be lost, and asks. What does not count any more is kept beside, its
    name ends in .corrupt. A lost `meta` is made again from log and snapshots. The revision jumps by
    1,000,000,000 at the next start. A node of a cluster needs no repair: the others have what it
    lost.
    """
    directory = user_path(directory, "data directory")
    if running := holder(directory):
        raise errors.LockedError(f"{directory} is open in process {running}: nothing was changed; "
                                 "stop it first")
    with Bar("check", bytes_in(directory)) as bar:
        found = examine(directory, bar)
    for finding in found.ordered():
        if finding.severity:
            click.echo(line(finding))
    if found.verdict == Severity.UNREADABLE:
        raise errors.StorageError(f"{directory} cannot be read: nothing was changed; see above")
    if found.verdict < Severity.CORRUPT:
        click.echo(f"{directory} needs no repair: a start opens it")
        return
    with writable(directory) as opened:
        setup = setup_of(configuration.single(directory), from_directory=True)
        setup.repair = True
        left = opened.last_intact_index(setup) if found.meta else identify(directory, found, setup)
        click.echo(cost(found, left))
        if not yes:
            click.confirm("Go on without them?" if found.meta else "Make it?", abort=True)
        keep_beside(found, left)
        if found.meta is None:
            restore.rejoin(os.fsencode(opened.path), setup, newest_term(found), 0)
        control.close(opened.open_driver(setup))
    click.echo(f"{directory} is repaired: open it as ever; `dengine check {directory}` says what "
               "is there")


def newest_term(found: Examination) -> int:
    return max(found.term, found.base[1])


def identify(directory: str, found: Examination, setup: Setup) -> int:
    """Without a `meta` that can be read: a node alone asks nobody for votes, so log and snapshots
    say all that it needs. The last entry; the setup takes over the ids. Nothing is changed."""
    setup.incarnation, setup.cluster = found.incarnation, found.cluster
    said = read_without_meta(directory, found, setup) if found.incarnation else {"voters": []}
    if found.mark.get("shared") or len(said["voters"]) > 1:
        raise errors.CorruptionError(
            f"{directory} holds no `meta` that can be read, and is of a node of a cluster: nothing "
            "was changed; let `dengine rejoin` ask the other nodes")
    if not said["voters"]:
        raise errors.CorruptionError(
            f"{directory} holds no `meta` that can be read, and nothing else says whose it is: "
            "nothing was changed; restore a backup into a new directory")
    setup.node, = said["voters"]
    return int(said["last"])


def read_without_meta(directory: str, found: Examination, setup: Setup) -> dict[str, Any]:
    """What log and snapshots hold, read beside a `meta` that is made for that."""
    with tempfile.TemporaryDirectory() as scratch:
        for name in ("log", "snapshot"):
            os.symlink(os.path.join(os.path.abspath(directory), name), os.path.join(scratch, name))
        restore.rejoin(os.fsencode(scratch), setup, newest_term(found), 0)
        names, snapshots = (sorted(os.listdir(os.path.join(scratch, name)))
                            for name in ("log", "snapshot"))
        return restore.describe(os.fsencode(scratch), names, snapshots,
                             dataclasses.replace(setup, from_directory=False))


def keep_beside(found: Examination, left: int) -> None:
    """Copies of the segments that hold more than entry `left`: a start removes or ends them."""
    copies: list[str] = []
    try:
        for s in found.segments:
            if s.state not in ("prepared", "blank") and (
                    s.fault or s.why != END or max(s.first, s.last) > left):
                file = os.path.join(os.fsdecode(found.path), s.name)
                make_way(file + ".corrupt")
                copies.append(file + ".corrupt")
                synced(shutil.copy(file, copies[-1]))
    except OSError as error:
        for copy in copies:
            os.unlink(copy)
        raise errors.StorageError(f"a copy of {s.name} could not be written: {error.strerror}; "
                                  "nothing was changed; make room for what is kept beside"
                                  ) from None


def make_way(copy: str) -> None:
    """What an earlier repair kept there stays, as NAME.1.corrupt or the next that is free."""
    names = (f"{copy.removesuffix('.corrupt')}.{n}.corrupt" for n in itertools.count(1))
    if os.path.lexists(copy):
        os.rename(copy, next(name for name in names if not os.path.lexists(name)))


def cost(found: Examination, left: int) -> str:
    """In plain words: how much was here once, and how much is left."""
    known = found.meta["known"] if found.meta else 0
    was = max(found.mark["index"], known, found.newest, left)
    if was == left and found.meta is None:
        return (f"All entries up to {left} are left; the file `meta` is not, and can be made again "
                "from them.")
    if was == left:
        return f"All entries up to {left} are left, the node's vote is not."
    return (f"Entries up to {left} are left. Entries {left + 1} to {was} were on this disk and are "
            "lost, whatever was acknowledged of them, and any after them.")
