"""Tells which nodes of a list belong together, since one address may lead to another cluster."""

from __future__ import annotations

import json
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine import errors
from dengine.cli.admin import open_response, urls_of
from dengine.cli.endpoints import IDENTIFY_S, Identity, group, refuse_several

if TYPE_CHECKING:
    from dengine.cli.responses import Status


def in_one_cluster(health: str, timeout: float) -> list[str]:
    """Return the URLs of a list. Raise ConfigError if its nodes belong to different clusters."""
    urls = urls_of(health)
    if len(urls) < 2:
        return urls
    with ThreadPoolExecutor(len(urls)) as pool:
        nodes = dict(pool.map(lambda url: (url, status_at(url, min(timeout, IDENTIFY_S))), urls))
    refuse_several(by_cluster({url: node for url, node in nodes.items() if node.get("formed")}))
    return urls


def by_cluster(nodes: Mapping[str, Status]) -> list[list[str]]:
    """Group the URLs of the nodes that tell their cluster."""
    return group({url: identity_of(node) for url, node in nodes.items() if "cluster_id" in node})


def identity_of(node: Status) -> Identity:
    incarnations = node.get("incarnations", {})
    is_member = node.get("formed") and str(node.get("node_id")) in incarnations
    return Identity(
        frozenset(incarnations.values() if is_member else ()), node.get("cluster_id", "")
    )


def status_at(url: str, timeout: float) -> Status:
    """Return a node's status if it names the cluster. With access control, /health does not."""
    with suppress(errors.Error):
        for path in ("/health", "/admin/status"):
            with open_response(url + path, timeout) as response:
                node: Status = json.load(response)
            if isinstance(node, dict) and "cluster_id" in node:
                return node
    return {}
