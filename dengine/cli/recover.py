"""`dengine recover`: rebuilds a cluster from one node after the quorum is permanently lost.

That node may lack acknowledged writes and may hold unacknowledged ones. The command therefore
reports what it found first, and writes to a new directory, leaving the old one unchanged.
"""

import os

import click

from dengine import config as configuration
from dengine import errors
from dengine._node.datadir import Setup, setup_of
from dengine._system.paths import user_path
from dengine.cli.arguments import ExistingPath
from dengine.cli.backup import audit, election_timeout_option, require_empty
from dengine.cli.directory import require_stopped, verify, writable
from dengine.cli.paths import diagnose_path
from dengine.cli.progress import Bar


@click.command()
@click.argument("directory", metavar="DIR", type=ExistingPath(file_okay=False))
@click.argument("new", metavar="[NEW]", type=click.Path(), required=False)
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@election_timeout_option
def recover(directory: str, new: str | None, yes: bool, min_timeout_ms: int | None) -> None:
    """Rebuild a cluster from one node after losing quorum.

    Creates a single-node cluster in NEW from all data in DIR. Use this only if a majority of the
    voters is permanently lost. Choose the surviving node with the highest term, and among those the
    one with the highest last index. DIR is never modified. Without NEW, the command only reports
    what DIR contains and what would be lost.

    The new cluster gets a new ID, and its revision jumps ahead of all that were used. Serve NEW
    with `join = true` in [cluster]. Other nodes join it with empty data directories.
    """
    require_stopped(directory)
    if new is not None:
        new = user_path(new, "new data directory")
        require_empty(new)
    setup = setup_to_read(directory)
    with writable(directory) as old:  # only to hold the lock
        info = old.describe(setup)
        for warning in info["warnings"]:
            click.echo(warning)
        click.echo(describe(info))
        if new is None:
            click.echo("Nothing was changed; specify a new directory to proceed.")
            return
        if not yes:
            click.confirm("Are the other nodes permanently lost?", abort=True)
        fresh = setup_of(configuration.single(new), from_directory=True)
        fresh.node = setup.node
        fresh.min_timeout_ms = min_timeout_ms or fresh.min_timeout_ms
        with writable(new, like=directory) as to:
            require_empty(new)  # check again while holding the lock
            with Bar("recover", info["last"]) as bar:
                created = old.recover(setup, to, fresh, bar)
            what = os.path.abspath(directory)
            audit(to.files, setup.node, "recover", what, revision=created["revision"])
    click.echo(
        f"{new}: {created['keys']} keys, revision {created['revision']}, node {setup.node} "
        f"of cluster {created['cluster']:016x}"
    )


def setup_to_read(directory: str) -> Setup:
    """Return a Setup that reads any node's directory up to the first damaged record."""
    if why := diagnose_path(directory):
        raise errors.StorageError(f"{directory} {why}")
    found = verify(directory)
    if found.meta is None:
        raise errors.CorruptionError(
            f"{directory} has no readable `meta` file, so its node cannot be identified; use "
            "another node or a backup"
        )
    setup = setup_of(configuration.single(directory))
    setup.node = found.meta["node"]
    setup.cluster = found.cluster
    setup.cluster_named = False
    setup.repair = True
    return setup


def describe(info: dict[str, object]) -> str:
    """Describe what the node holds, what is lost, and which uncommitted entries are kept."""
    voters = ", ".join(map(str, info["voters"])) or "none"  # type: ignore[call-overload]
    last, commit = info["last"], info["commit"]
    lines = [
        f"Node {info['node']} of cluster {info['cluster']:016x}, whose voters are {voters}.",
        f"Its log ends at entry {last} (term {info['term']}) and is known to be committed up to "
        f"entry {commit}.",
        f"Anything that the other nodes acknowledged after entry {last} is lost.",
    ]
    if last != commit:
        lines.append(
            f"Entries after {commit} are kept, although they may never have been acknowledged."
        )
    return "\n".join(lines)
