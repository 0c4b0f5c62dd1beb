"""`dengine recover`: a cluster whose majority is lost for good goes on from what one node holds.

That may be less than was acknowledged, and more. So it says what there is first, it makes a new
cluster in a new directory, and the old directory stays as it is.
"""
import click

from dengine import config as configuration
from dengine import errors
from dengine._fsck.scan import bytes_in, examine, holder
from dengine._node.datadir import Setup, setup_of
from dengine._system.paths import user_path
from dengine.cli.backup import promise, require_empty
from dengine.cli.directory import writable
from dengine.cli.folder import mistaken
from dengine.cli.progress import Bar


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
@click.argument("new", metavar="[NEW]", type=click.Path(), required=False)
@click.option("--yes", is_flag=True, help="Do not ask.")
@promise
def recover(directory: str, new: str | None, yes: bool, min_timeout_ms: int | None) -> None:
    """Make a new cluster, of one node, in NEW from all that the node in DIR holds.

    Only where a majority of the voters is lost for good; of the nodes that are left take the one
    with the highest term and, of those, the last entry. Without NEW it says what DIR holds and what
    that would mean, and changes nothing. DIR is never changed. The new cluster has another id; its
    revision goes on 1,000,000,000 further; other nodes join it with empty directories.
    """
    if running := holder(directory):
        raise errors.LockedError(f"{directory} is open in process {running}: nothing was changed; "
                                 "stop it first")
    if new is not None:
        new = user_path(new, "new data directory")
        require_empty(new)
    setup = setup_to_read(directory)
    with writable(directory) as old:  # for its lock
        holds = old.describe(setup)
        for note in holds["notes"]:
            click.echo(note)
        click.echo(meaning(holds))
        if new is None:
            click.echo("Nothing was changed; name a new directory to go on.")
            return
        if not yes:
            click.confirm("Are the other nodes lost for good?", abort=True)
        fresh = setup_of(configuration.single(new), from_directory=True)
        fresh.node = setup.node
        fresh.min_timeout_ms = min_timeout_ms or fresh.min_timeout_ms
        with writable(new, like=directory) as to:
            require_empty(new)  # still, now that nobody else can open it
            with Bar("recover", holds["last"]) as bar:
                said = old.recover(setup, to, fresh, bar)
    click.echo(f"{new}: {said['keys']} keys, revision {said['revision']}, node {setup.node} of "
               f"cluster {said['cluster']:016x}")


def setup_to_read(directory: str) -> Setup:
    """Whoever's the directory is: it is read as far as it is good."""
    if why := mistaken(directory):
        raise errors.StorageError(f"{directory} {why}; nothing was changed")
    with Bar("check", bytes_in(directory)) as bar:
        found = examine(directory, bar)
    if found.meta is None:
        raise errors.CorruptionError(
            f"{directory} holds no `meta` that can be read, so it cannot be said whose it is: "
            "nothing was changed; take another node, or a backup")
    setup = setup_of(configuration.single(directory))
    setup.node, setup.cluster, setup.cluster_named = found.meta["node"], found.cluster, False
    setup.repair = True
    return setup


def meaning(holds: dict[str, object]) -> str:
    """In plain words: what there is, what may be lost, what may come back."""
    voters = ", ".join(map(str, holds["voters"])) or "none"         # type: ignore[call-overload]
    last, commit = holds["last"], holds["commit"]
    lines = [
        f"Node {holds['node']} of cluster {holds['cluster']:016x}, whose voters are {voters}.",
        f"It holds entries up to {last}, of term {holds['term']}; up to {commit} it knows them to "
        "be committed.",
        f"What the others acknowledged after entry {last} is lost."]
    if last != commit:
        lines.append(f"What stands behind entry {commit} may never have been acknowledged: it is "
                     "kept.")
    return "\n".join(lines)
