"""The configuration file of a node, as `dengine init` writes it.

Decides which keys stand there, and what a person has to know of them. A key that is missing has its
default. All ways to run a node take this file, so what is new for all of them belongs here.
"""
from __future__ import annotations

import json
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dengine._deploy.plan import Node, Plan

WORDS = {1: "one", 3: "three", 5: "five"}
MEANING = {
    "DiskFirst": "# A write is acknowledged when a majority has it on disk.",
    "MemFirst": "# A write is acknowledged when a majority has it in the page cache: that survives "
                "kill -9\n# of all nodes, and the loss of power on fewer than a majority.",
}
FLUSH = "flush_policy = { Batch = { threshold = 100, interval_ms = 20 } }\n"


def settings(plan: Plan, nodes: Sequence[Node], data: str, me: Node | None = None, *,
             outside: bool = True, certs: str = "") -> str:
    """The text. Without `me` it is for all nodes alike, and each is told its id at its start.
    `outside`: others than this machine are to reach it. `certs`: the folder of the certificates, if
    the doors are to be closed."""
    own = f"n{me.id}" if me else "node"
    return "\n".join([title(nodes, me), cluster(plan, nodes, data, me, outside=outside),
                      http(plan, me or nodes[0], outside=outside), persistence(plan),
                      *([etcd(nodes, me)] if me and me.etcd else []),
                      *([closed(f"{certs}/{own}", certs)] if plan.secure else [])])


def title(nodes: Sequence[Node], me: Node | None) -> str:
    which = f"Node {me.id} of {WORDS[len(nodes)]}" if me else "For each node: --node-id says which"
    if len(nodes) == 1 and me:
        which = "A node alone"
    return f"# {which}. `dengine config keys` explains each key.\n"


def cluster(plan: Plan, nodes: Sequence[Node], data: str, me: Node | None, *,
            outside: bool) -> str:
    lines = ["[cluster]", f"name = {quoted(plan.name)}"]
    if me:
        lines.append(f"node_id = {me.id}")
    if outside and len(nodes) > 1:
        lines.append(f'listen_address = "[::]:{(me or nodes[0]).raft}"')
    if len(nodes) > 1:
        lines += ["# Alike on all nodes. The cluster begins when all of them are up; then a",
                  "# majority is enough."]
    lines += ["initial_cluster = [",
              *(f"  {{ id = {n.id}, address = {quoted(n.address)} }}," for n in nodes), "]",
              f"db_root_dir = {quoted(data)}", ""]
    return "\n".join(lines)


def http(plan: Plan, me: Node, *, outside: bool) -> str:
    host = quoted("127.0.0.1" if me.host == "localhost" else me.host.strip("[]"))
    if outside:
        private = "" if plan.secure else ": keep the ports on a private network"
        host = f'"::"  # all addresses, IPv4 too{private}'
    names = f"names = [{', '.join(map(quoted, plan.names))}]\n" if plan.names else ""
    return f"[http]\nhost = {host}\nport = {me.http}\nhealth_port = {me.health}\n{names}"


def etcd(nodes: Sequence[Node], me: Node) -> str:
    text = f"# The JSON gateway of etcd v3, without gRPC.\n[etcd]\nport = {me.etcd}\n"
    if any(node.etcd != me.etcd for node in nodes):  # else the list follows the members
        text += f"client_urls = [{', '.join(quoted(n.url_of(n.etcd)) for n in nodes)}]\n"
    return text


def persistence(plan: Plan) -> str:
    flush = FLUSH if plan.strategy == "MemFirst" else ""
    return (f"[raft.persistence]\n{MEANING[plan.strategy]}\n"
            f"strategy = {quoted(plan.strategy)}\n{flush}")


def closed(own: str, certs: str) -> str:
    return ("# TLS on all ports. The files are read again when they change.\n[tls]\n"
            f"certificate = {quoted(f'{own}.crt')}\nkey = {quoted(f'{own}.key')}\n"
            f"authority = {quoted(f'{certs}/ca.crt')}\n\n"
            "# `dengine token` makes tokens; the first with admin.token in the folder of data.\n"
            "[access]\nrequired = true\n")


def quoted(text: str) -> str:
    """What JSON escapes, TOML and YAML read."""
    return json.dumps(text, ensure_ascii=False)
