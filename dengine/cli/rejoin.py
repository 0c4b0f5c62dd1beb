"""`dengine rejoin`: rebuilds the Raft hard state (term and vote) of a node that lost it.

Any candidate that the node voted for saved its term before requesting votes. The node therefore
cannot have voted in a term above the highest one saved by another voter. It resumes in that term
as if it had voted for itself, so it cannot vote twice, and starts in the recovering state.
"""

import json
from typing import TYPE_CHECKING, NamedTuple

import click

from dengine import config as configuration
from dengine import errors
from dengine._core.node.restore import rejoin as write_meta
from dengine._node.datadir import Setup, setup_of
from dengine.cli.admin import open_response, urls_of
from dengine.cli.arguments import ExistingPath
from dengine.cli.clusters import identity_of
from dengine.cli.directory import require_stopped, verify, writable
from dengine.cli.fsck.findings import REPLACE, Severity
from dengine.cli.fsck.verify import Verification
from dengine.cli.paths import diagnose_path

if TYPE_CHECKING:
    from dengine.cli.responses import Status

HEALTH_S = 5.0


class Peer(NamedTuple):
    """What another node reports."""

    id: int
    term: int
    our_start: int  # the latest start of the stopped node that it knows of
    voters: set[int]
    status: "Status"


@click.command()
@click.argument("directory", metavar="DIR", type=ExistingPath(file_okay=False))
@click.option(
    "--config-path", required=True, metavar="FILE", help="Configuration file of this node."
)
@click.option(
    "--health",
    required=True,
    metavar="URL,URL",
    help="Health endpoints of all other nodes. Every one must respond.",
)
def rejoin(directory: str, config_path: str, health: str) -> None:
    """Rebuild a node's lost term and vote from its peers.

    Use this if the `meta` file in DIR is missing or damaged, or if DIR is an old copy. The node
    must be stopped and all other nodes must be running. The log and snapshots are kept. The node
    restarts as recovering: its vote does not count toward a quorum until it has caught up.
    """
    if why := diagnose_path(directory):
        raise errors.StorageError(f"{directory} {why}")
    require_stopped(directory)
    setup = setup_of(configuration.load(config_path, {"cluster.db_root_dir": directory}))
    found = verify(directory)
    meta = found.meta or {"node": setup.node, "term": 0, "sequence": 0}
    if meta["node"] != setup.node:
        raise errors.ConfigError(
            f"{directory} belongs to node {meta['node']}, but --config-path is for node "
            f"{setup.node}; specify the configuration of the stopped node"
        )
    if any(f.file == "meta" and f.severity == Severity.UNREADABLE for f in found.findings):
        raise errors.FormatError(
            f"{directory}/meta is unreadable or has a newer format; run `dengine check` for details"
        )
    identify(directory, found, setup)
    try:
        peers = [query_peer(url, setup) for url in urls_of(health)]
    except errors.UnavailableError as error:
        raise errors.UnavailableError(f"{error}; --health must list only the other nodes") from None
    if not peers:
        raise click.UsageError("--health must list the health endpoints of all other nodes.")
    require_own_cluster(peers, setup)
    require_disconnected(peers, setup)
    terms = {peer.id: peer.term for peer in peers}
    voters = {voter for peer in peers for voter in peer.voters} - {setup.node}
    if not voters <= set(terms):
        raise errors.UnavailableError(
            f"only nodes {sorted(terms)} responded, but the other voters are {sorted(voters)}; "
            "pass the health ports of all of them"
        )
    if (voters or meta.get("witness")) and found.is_sole_voter:
        raise errors.CorruptionError(
            f"{directory} is from a time when node {setup.node} was the only voter, so it would "
            f"lead a second cluster; {REPLACE}; without a leader, see `dengine recover`"
        )
    term = max(found.term, meta["term"], *terms.values())
    start = max(meta["sequence"], *(peer.our_start for peer in peers))
    with writable(directory) as lock:
        write_meta(lock.files, setup, term, start)
    click.echo(
        f"node {setup.node} is restored to term {term}; start it, and it recovers any "
        "missing entries from the leader"
    )


def identify(directory: str, found: Verification, setup: Setup) -> None:
    """Copy the cluster ID and incarnation from the log into `setup`."""
    if not found.incarnation:
        raise errors.CorruptionError(
            f"{directory} has no log that identifies its node, so it cannot rejoin; remove or "
            "replace it with `dengine member`"
        )
    setup.incarnation = found.incarnation
    setup.cluster = found.cluster


def require_own_cluster(peers: list[Peer], setup: Setup) -> None:
    """The terms of another cluster with the same ID say nothing about this node's votes."""
    own = str(setup.node), f"{setup.incarnation:016x}"
    informed = [peer.status for peer in peers if identity_of(peer.status).directories]
    knowing = [status for status in informed if own in status["incarnations"].items()]
    for status in informed:
        if not any(identity_of(status).may_be_peer_of(identity_of(other)) for other in knowing):
            raise errors.FormatError(
                f"node {status['node_id']} does not know this directory as node {setup.node}; "
                "check that --health and --config-path belong to its cluster, and that it has not "
                "been replaced"
            )


def require_disconnected(peers: list[Peer], setup: Setup) -> None:
    """A rejoined copy would make the directory of the running member look outdated."""
    for peer in peers:
        if any(row["id"] == setup.node and row["connected"] for row in peer.status["members"]):
            raise errors.UnavailableError(
                f"node {peer.id} is connected to node {setup.node}, which therefore runs on "
                "another directory; leave it running, or retry if it has only just stopped"
            )


def query_peer(url: str, setup: Setup) -> Peer:
    """Return a peer's state. Raise an error unless it is a formed member of the same cluster."""
    with open_response(f"{url}/admin/status", HEALTH_S) as response:
        info = json.load(response)
    if info.get("cluster_id") != f"{setup.cluster:016x}":
        raise errors.FormatError(
            f"{url} belongs to cluster {info.get('cluster_id')}, not "
            f"{setup.cluster:016x}; specify the nodes of this cluster"
        )
    if info["node_id"] == setup.node:
        raise errors.ConfigError(
            f"--config-path is for node {setup.node}, which is running at {url}; specify the "
            "configuration of the stopped node"
        )
    if not info["formed"]:  # its directory is empty, so it has lost its term too
        raise errors.UnavailableError(
            f"node {info['node_id']} at {url} has no log, so its term is unknown; mount its volume "
            "if that still exists, and otherwise see `dengine recover`"
        )
    start = info["starts"].get(str(setup.node), 0)
    voters = {row["id"] for row in info["members"] if row["role"] != "learner"}
    return Peer(int(info["node_id"]), int(info["term"]), int(start), voters, info)
