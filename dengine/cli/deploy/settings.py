"""Generates a node's TOML configuration file, which all deployment targets use."""

from __future__ import annotations

import json
from collections.abc import Sequence

from dengine.cli.deploy.plan import Node, Plan

WORDS = {1: "one", 3: "three", 5: "five"}
STRATEGY_COMMENTS = {
    "DiskFirst": "# A write is acknowledged when a majority has it on disk.",
    "MemFirst": "# A write is acknowledged when a majority has it in the page cache. It survives "
    "kill -9\n# of all nodes, and power loss on a minority of them.",
}
TRUSTED = (
    "# Anyone who reaches the ports can read and change all data, so keep their network private.\n"
    "[access]\ntrusted_network = true\n"
)
FLUSH = "flush_policy = { Batch = { threshold = 100, interval_ms = 20 } }\n"


def settings(
    plan: Plan,
    nodes: Sequence[Node],
    data: str,
    me: Node | None = None,
    *,
    external: bool = True,
    certs: str = "",
) -> str:
    """Return the configuration of node `me`, or a shared one for use with --node-id if it is None.

    `external` binds all interfaces instead of loopback. `certs` is the certificate directory of a
    secure plan.
    """
    own = f"n{me.id}" if me else "node"
    return "\n".join(
        [
            title(nodes, me),
            cluster(plan, nodes, data, me, external=external),
            http(plan, me or nodes[0], external=external),
            persistence(plan),
            *([etcd(nodes, me or nodes[0])] if nodes[0].etcd_port else []),
            *([security(f"{certs}/{own}", certs)] if plan.secure else []),
            *([TRUSTED] if external and not plan.secure else []),
        ]
    )


def title(nodes: Sequence[Node], me: Node | None) -> str:
    which = f"Node {me.id} of {WORDS[len(nodes)]}" if me else "Shared by all nodes; use --node-id"
    if len(nodes) == 1 and me:
        which = "A single-node cluster"
    return f"# {which}. Run `dengine config keys` for all settings.\n"


def cluster(
    plan: Plan, nodes: Sequence[Node], data: str, me: Node | None, *, external: bool
) -> str:
    lines = ["[cluster]", f"name = {quoted(plan.name)}"]
    if me:
        lines.append(f"node_id = {me.id}")
    if external and len(nodes) > 1:
        lines.append(f'listen_address = "[::]:{(me or nodes[0]).raft_port}"')
    if len(nodes) > 1:
        lines += [
            "# Must be the same on all nodes. The cluster forms once all of them are up;",
            "# after that, a majority is enough.",
        ]
    lines += [
        "initial_cluster = [",
        *(f"  {{ id = {n.id}, address = {quoted(n.address)} }}," for n in nodes),
        "]",
        f"db_root_dir = {quoted(data)}",
        "",
    ]
    return "\n".join(lines)


def http(plan: Plan, me: Node, *, external: bool) -> str:
    host = quoted("127.0.0.1" if me.host == "localhost" else me.host.strip("[]"))
    if external:
        host = '"::"  # all IPv4 and IPv6 addresses'
    names = f"names = [{', '.join(map(quoted, plan.names))}]\n" if plan.names else ""
    return f"[http]\nhost = {host}\nport = {me.http_port}\nhealth_port = {me.health_port}\n{names}"


def etcd(nodes: Sequence[Node], me: Node) -> str:
    text = f"# The etcd v3 API, over gRPC and JSON.\n[etcd]\nport = {me.etcd_port}\n"
    if any(node.etcd_port != me.etcd_port for node in nodes):  # otherwise the default is correct
        text += f"client_urls = [{', '.join(quoted(n.url_of(n.etcd_port)) for n in nodes)}]\n"
    return text


def persistence(plan: Plan) -> str:
    flush = FLUSH if plan.strategy == "MemFirst" else ""
    return (
        f"[raft.persistence]\n{STRATEGY_COMMENTS[plan.strategy]}\n"
        f"strategy = {quoted(plan.strategy)}\n{flush}"
    )


def security(own: str, certs: str) -> str:
    return (
        "# TLS on all ports. The files are reloaded when they change.\n[tls]\n"
        f"certificate = {quoted(f'{own}.crt')}\nkey = {quoted(f'{own}.key')}\n"
        f"authority = {quoted(f'{certs}/ca.crt')}\n\n"
        "# Create tokens with `dengine token`, using admin.token from the data directory.\n"
        "[access]\nrequired = true\n"
    )


def quoted(text: str) -> str:
    """Quote a string as JSON, which is also valid in TOML and YAML."""
    return json.dumps(text, ensure_ascii=False)
