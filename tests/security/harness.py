"""Runs a node with access control and creates a token for each permission."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.cluster import Answer, Cluster, free_ports, request

PERMISSIONS = ("read", "write", "watch", "admin", "backup")
KEY, PREFIX = "app/a", "app/"


class SecuredNode(NamedTuple):
    """A running node with its ports, its tokens by name, and its log file."""

    ports: dict[str, int]
    tokens: dict[str, str]
    log: Path


def run_node(root: Path, required: bool) -> Iterator[SecuredNode]:
    """Yield a node. Each permission P has three tokens.

    For permissions on keys, "P" is limited to PREFIX, "P-b" to "b", and "P-all" is unrestricted.
    """
    (etcd,) = free_ports(1)
    with Cluster(
        root,
        n=1,
        settings={
            "access": {"required": required},
            "etcd": {"port": etcd},
            "machines": {"n": "examples.ledger:Ledger"},
        },
    ) as one:
        node = one.nodes[1]
        ports = {"HTTP": node.http, "health": node.health, "etcd": etcd}
        operator = (node.data / "admin.token").read_text().strip() if required else ""
        tokens = {"local": operator}

        def create(name: str, rights: list[str], prefixes: list[str]) -> None:
            body = {"rights": rights, "prefixes": prefixes}
            tokens[name] = create_token(node.health, operator, name, body)

        for name in ("none", *PERMISSIONS):
            rights, has_prefix = [name] * (name != "none"), name in PERMISSIONS[:3]
            create(name, rights, [PREFIX] * has_prefix)
            create(f"{name}-all", rights, [])
            create(f"{name}-b", rights, ["b"] * has_prefix)
        for name, prefix in (("locks", PREFIX), ("locks-b", "b")):
            create(name, ["read", "write"], [prefix])
        yield SecuredNode(ports, tokens, node.log)


def create_token(port: int, admin_token: str, name: str, body: dict[str, Any]) -> str:
    response = token_request(port, admin_token, "PUT", name, body)
    assert response.status == 200, response.body
    return str(response.json["token"])


def token_request(port: int, admin_token: str, method: str, name: str, body: Any = None) -> Answer:
    return request(
        port,
        method,
        f"/admin/tokens/{name}".rstrip("/"),
        None if body is None else json.dumps(body).encode(),
        {"Authorization": f"Bearer {admin_token}"},
    )
