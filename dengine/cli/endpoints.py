"""The rule that tells clusters apart, and its use for --endpoint. See clusters.py for --health."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from dengine import errors
from dengine.client._auth import load_credentials
from dengine.client._connection import Connection, Response
from dengine.client._endpoint import Address, Endpoint
from dengine.client._network import Network
from dengine.client._retry import Search
from dengine.client._retry_state import Reason
from dengine.client._urls import split_endpoints

IDENTIFY_S = 1.0  # a healthy node responds at once


class Identity(NamedTuple):
    """What a node tells about its cluster."""

    directories: frozenset[str]  # of the members; a node that is still joining knows none
    cluster_id: str = ""  # only the health port tells it

    def may_be_peer_of(self, other: Identity) -> bool:
        """Clusters with the same name and node IDs have one ID, but no directory in common."""
        if self.cluster_id != other.cluster_id:
            return False
        ours, theirs = self.directories, other.directories
        return not (ours and theirs and ours.isdisjoint(theirs))


def group(nodes: Mapping[str, Identity]) -> list[list[str]]:
    """Return the URLs of each cluster."""
    groups: list[list[str]] = []
    for url, node in nodes.items():
        for urls in groups:
            if all(node.may_be_peer_of(nodes[other]) for other in urls):
                urls.append(url)
                break
        else:
            groups.append([url])
    return groups


class RollCall(Search):
    """Waits for every address. Each endpoint learns its cluster from the response."""

    def on_response(self, address: Address, response: Response, started: float, now: float) -> None:
        self.record_failure(address, Reason(""))


def require_one_cluster(urls: str, timeout: float) -> None:
    """Raise ConfigError if the nodes that respond belong to different clusters."""
    network, credentials = Network(), load_credentials()
    endpoints = [Endpoint(url, credentials, network) for url in split_endpoints(urls)]
    if len(endpoints) < 2:
        return
    try:
        roll_call = RollCall(network, endpoints, "/limits", min(timeout, IDENTIFY_S))
        for step in roll_call.is_successful():
            assert not isinstance(step, Connection)
            network.wait(*step)
    finally:
        for endpoint in endpoints:
            endpoint.close()
    known = {each.url: Identity(each.cluster.members) for each in endpoints if each.cluster.members}
    refuse_several(group(known))


def refuse_several(clusters: list[list[str]]) -> None:
    """Raise ConfigError if there are URLs of more than one cluster."""
    if len(clusters) > 1:
        groups = " and ".join(",".join(cluster) for cluster in clusters)
        raise errors.ConfigError(
            f"{groups} belong to different clusters: nothing was changed; list the addresses of "
            "only one of them"
        )
