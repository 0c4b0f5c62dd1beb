"""`dengine repair`: makes the damaged directory of a single-node cluster usable again.

As in a multi-node cluster, recovery keeps the entries before the damage. No peer has the rest, so
the command reports what will be lost and asks for confirmation.
"""

import itertools
import os
import shutil
import tempfile

import click

from dengine import config as configuration
from dengine import errors
from dengine._core.node import control, readonly, restore
from dengine._node.datadir import Setup, read_meta, setup_of
from dengine._system.backend import fsync
from dengine._system.files import Files
from dengine._system.paths import user_path
from dengine.cli.backup import audit, open_store
from dengine.cli.check import line
from dengine.cli.directory import require_stopped, verify, writable
from dengine.cli.fsck.findings import END, Severity
from dengine.cli.fsck.verify import Verification


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path())
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
def repair(directory: str, yes: bool) -> None:
    """Repair the data directory of a single-node cluster.

    Reports which entries in DIR would be lost, and asks for confirmation. Discarded files are kept
    with the suffix .corrupt. A lost `meta` file is rebuilt from the log and snapshots. The revision
    jumps ahead of all that were used.

    Nodes of a multi-node cluster do not need this, because they recover lost entries from their
    peers.
    """
    directory = user_path(directory, "data directory")
    require_stopped(directory)
    found = verify(directory)
    for finding in found.ordered():
        if finding.severity:
            click.echo(line(finding))
    if found.verdict == Severity.UNREADABLE:
        raise errors.StorageError(f"{directory} cannot be read; see the findings above")
    if found.verdict < Severity.CORRUPT:
        click.echo(f"{directory} needs no repair; the node can start")
        return
    if found.meta and found.meta["witness"]:
        raise errors.CorruptionError(f"{directory} is an outdated copy; see the findings above")
    with writable(directory) as opened:
        setup = setup_of(configuration.single(directory), from_directory=True)
        setup.repair = True
        left = opened.last_intact_index(setup) if found.meta else identify(directory, found, setup)
        click.echo(describe_loss(found, left))
        if not yes:
            click.confirm("Continue without them?" if found.meta else "Rebuild it?", abort=True)
        back_up_segments(opened.files, found, left)
        if found.meta is None:
            restore.rejoin(opened.files, setup, newest_term(found), 0)
        control.close(opened.open_driver(setup))
        audit(opened.files, read_meta(opened.files)["node"], "repair", opened.path)
        jump = restore.jump_from(last_revision(opened.files, setup))
    # The constant jump of a recovering node is not enough, because the lost entries may include
    # other jumps of the revision.
    with open_store(directory, jump):
        pass
    click.echo(
        f"{directory} is repaired and can be opened; run `dengine check {directory}` to see "
        "its contents"
    )


def last_revision(files: Files, setup: Setup) -> int:
    """Return the revision that the remaining entries lead to."""
    return readonly.load(files, files.names("log"), files.names("snapshot"), setup).core.kv.revision


def newest_term(found: Verification) -> int:
    return max(found.term, found.base.term)


def identify(directory: str, found: Verification, setup: Setup) -> int:
    """Fill in the IDs of `setup` without `meta`, and return the last index. Modifies no file.

    A single-node cluster exchanges no votes, so the log and snapshots contain all it needs.
    """
    setup.incarnation = found.incarnation
    setup.cluster = found.cluster
    voters, last = read_without_meta(directory, found, setup) if found.incarnation else ([], 0)
    if found.mark.get("shared") or len(voters) > 1:
        raise errors.CorruptionError(
            f"{directory} has no readable `meta` file and belongs to a multi-node cluster; use "
            "`dengine rejoin`"
        )
    if not voters:
        raise errors.CorruptionError(
            f"{directory} has no readable `meta` file, and no other file identifies its node; "
            "restore a backup into a new directory"
        )
    (setup.node,) = voters
    return last


def read_without_meta(directory: str, found: Verification, setup: Setup) -> tuple[list[int], int]:
    """Return the voters and the last index, using a temporary `meta` in a scratch directory."""
    with tempfile.TemporaryDirectory() as scratch, Files(scratch) as files:
        for name in ("log", "snapshot"):
            os.symlink(os.path.join(os.path.abspath(directory), name), os.path.join(scratch, name))
        restore.rejoin(files, setup, newest_term(found), 0)
        own = Setup(**vars(setup))
        own.from_directory = False
        info = restore.describe(files, own)
    return info["voters"], info["last"]


def back_up_segments(files: Files, found: Verification, left: int) -> None:
    """Back up the segments that extend past entry `left`, before startup truncates them."""
    copies: list[str] = []
    try:
        for s in found.segments:
            if s.state not in ("prepared", "blank") and (
                s.fault or s.why != END or max(s.first, s.last) > left
            ):
                rotate_copy(files, s.name + ".corrupt")
                copies.append(s.name + ".corrupt")
                with (
                    open(s.name, "rb", opener=files.open) as source,
                    open(copies[-1], "xb", opener=files.open) as target,
                ):
                    shutil.copyfileobj(source, target)
                    target.flush()
                    fsync(target.fileno())
    except OSError as error:
        for copy in copies:
            files.remove(copy)
        raise errors.StorageError(
            f"cannot write a copy of {s.name}: {error.strerror}; nothing was "
            "changed; free some space for the .corrupt files"
        ) from None


def rotate_copy(files: Files, copy: str) -> None:
    """Rename a copy left by an earlier repair to the first unused NAME.N.corrupt."""
    names = (f"{copy.removesuffix('.corrupt')}.{n}.corrupt" for n in itertools.count(1))
    if files.stat(copy):
        files.rename(copy, next(name for name in names if not files.stat(name)))


def describe_loss(found: Verification, left: int) -> str:
    """Describe which entries remain and which are lost."""
    known = found.meta["known"] if found.meta else 0
    previous = max(found.mark["index"], known, found.newest, left)
    if previous == left and found.meta is None:
        return (
            f"All entries up to {left} are intact. The `meta` file is lost, but can be rebuilt "
            "from them."
        )
    if previous == left:
        return f"All entries up to {left} are intact, but the node's vote is lost."
    return (
        f"Entries up to {left} are intact. Entries {left + 1} to {previous}, and any later "
        "ones, are lost, even if they were acknowledged."
    )
