"""`dengine rejoin`: a node of a cluster that lost its vote gets a hard state again.

Whoever it voted for had saved that term before it asked for votes. So in the highest term that any
other voter has saved, or a later one, this node may say nothing twice: it goes on in that term, as
if it had voted for itself, and in doubt about its log.
"""
import json
import os

import click

from dengine import config as configuration
from dengine import errors
from dengine._core.node.restore import rejoin as make_meta
from dengine._fsck.findings import Severity
from dengine._fsck.scan import total_bytes, scan_directory, lock_holder
from dengine._fsck.verify import Verification
from dengine._node.datadir import Setup, setup_of
from dengine.cli.admin import opened, url_of
from dengine.cli.directory import writable
from dengine.cli.folder import mistaken
from dengine.cli.progress import Bar

HEALTH_S = 5.0


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(exists=True, file_okay=False))
@click.option("--config-path", required=True, metavar="FILE", help="Of this node.")
@click.option("--health", required=True, metavar="URL,URL",
              help="The health ports of all other nodes; each must answer.")
def rejoin(directory: str, config_path: str, health: str) -> None:
    """Give the node in DIR its hard state again, where `meta` is lost, damaged or too old.

    The node must be stopped, all others must run: they say which terms there were. Log and
    snapshots stay. It starts recovering: its vote helps nobody until it has caught up.
    """
    if why := mistaken(directory):
        raise errors.StorageError(f"{directory} {why}; nothing was changed")
    if running := lock_holder(directory):
        raise errors.LockedError(f"{directory} is open in process {running}: nothing was changed; "
                                 "stop it first")
    setup = setup_of(configuration.load(config_path, {"cluster.db_root_dir": directory}))
    with Bar("check", total_bytes(directory)) as bar:
        found = scan_directory(directory, bar)
    if found.meta is not None and found.term <= found.meta["term"]:
        click.echo(f"{directory} has its hard state: a start needs nothing else")
        return
    if any(f.file == "meta" and f.severity == Severity.UNREADABLE for f in found.findings):
        raise errors.FormatError(f"{directory}/meta cannot be read, or is of a newer format: "
                                 "nothing was changed; `dengine check` says which")
    identify(directory, found, setup)
    said = [heard(url, setup) for url in health.split(",") if url.strip()]
    terms = {node: term for node, term, *_ in said}
    voters = set.union(*(voters for *_, voters in said)) - {setup.node}
    if not voters <= set(terms):
        raise errors.UnavailableError(
            f"nodes {sorted(terms)} answered, the other voters of this cluster are "
            f"{sorted(voters)}: nothing was changed; name the health ports of all of them")
    term = max([found.term, *terms.values()])
    with writable(directory) as lock:
        make_meta(os.fsencode(lock.path), setup, term, max(start for _, _, start, _ in said))
    click.echo(f"node {setup.node} is in term {term} again; start it: it recovers what it may have "
               "forgotten from the leader")


def identify(directory: str, found: Verification, setup: Setup) -> None:
    """The log says whose it is; the setup takes over the ids of the directory."""
    if not found.incarnation:
        raise errors.CorruptionError(
            f"{directory} holds no log that says whose it is: nothing was changed; the cluster has "
            "to go on without this node")
    setup.incarnation = found.incarnation
    setup.cluster = found.cluster


def heard(url: str, setup: Setup) -> tuple[int, int, int, set[int]]:
    """A node, the newest term that it has saved, the newest start of this one it knows of, and who
    votes."""
    with opened(f"{url_of(url)}/admin/status", HEALTH_S) as answer:
        said = json.load(answer)
    if said.get("cluster_id") != f"{setup.cluster:016x}":
        raise errors.FormatError(f"{url} is of cluster {said.get('cluster_id')}, not of "
                                 f"{setup.cluster:016x}: nothing was changed; name the nodes of "
                                 "this cluster")
    if not said["formed"]:                      # with an empty directory: it forgot its terms
        raise errors.UnavailableError(
            f"node {said['node_id']} at {url} has no log, so it cannot say which terms there were: "
            "nothing was changed; put its directory back first")
    start = said["starts"].get(str(setup.node), 0)
    voters = {row["id"] for row in said["members"] if row["role"] != "learner"}
    return int(said["node_id"]), int(said["term"]), int(start), voters
