"""Refuses an --endpoint that lists nodes of two clusters. clusters.py does that for --health."""

from __future__ import annotations

from dengine import errors
from dengine.client._auth import load_credentials
from dengine.client._connection import Connection, Response
from dengine.client._endpoint import Address, Endpoint
from dengine.client._network import Network
from dengine.client._retry import Search
from dengine.client._retry_state import Reason
from dengine.client._urls import split_endpoints

IDENTIFY_S = 1.0  # a healthy node responds at once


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
    clusters: dict[frozenset[str], list[str]] = {}  # by the members that the first of them lists
    for endpoint in endpoints:
        if members := endpoint.cluster.members:
            known = next((each for each in clusters if each & members), members)
            clusters.setdefault(known, []).append(endpoint.url)
    refuse_several([*clusters.values()])


def refuse_several(clusters: list[list[str]]) -> None:
    """Raise ConfigError if there are URLs of more than one cluster."""
    if len(clusters) > 1:
        groups = " and ".join(",".join(cluster) for cluster in clusters)
        raise errors.ConfigError(
            f"{groups} belong to different clusters: nothing was changed; list the addresses of "
            "only one of them"
        )
