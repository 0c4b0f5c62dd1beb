"""Nginx and HAProxy before any nodes, made of the files that stand before three on one machine.

Those two, nginx.conf and haproxy.cfg, decide what a proxy does. Here addresses are changed, and TLS
and the etcd port are added. A line that names node 1 is written once for each node, and those of
nodes 2 and 3 are left out. Host names are put in last, so that nothing rewrites them.
"""
from __future__ import annotations

import re
from typing import TYPE_CHECKING

from dengine._deploy.plan import FRONT
from dengine._deploy.templates import filled

if TYPE_CHECKING:
    from dengine._deploy.plan import Node, Plan

NAMES = {"nginx": "nginx.conf", "haproxy": "haproxy.cfg"}
FIRST = re.compile(r"127\.0\.0\.1:8081\b|\bn1\b|\bany1\b|port 10001|ETCD_NODE")
OTHERS = re.compile(r"127\.0\.0\.1:808[23]\b|\bn[23]\b")
# For TLS: what is added to a listener, and which lines come before which others.
LISTEN_TLS = {"nginx": " ssl", "haproxy": " ssl crt proxy.crt alpn http/1.1"}
TLS = {"nginx": {"    upstream nodes ": """\
    ssl_certificate     proxy.crt;      # beside this file; reload Nginx after a renewal
    ssl_certificate_key proxy.key;
    ssl_protocols TLSv1.2 TLSv1.3;
    proxy_ssl_protocols TLSv1.2 TLSv1.3;
    proxy_ssl_trusted_certificate ca.crt;
    proxy_ssl_verify on;
    proxy_ssl_name localhost;           # one name for all nodes: each certificate has this one

"""}, "haproxy": {"    maxconn ": """\
    default-path config                 # certificates are beside this file; reload after a renewal
    ssl-load-extra-del-ext              # the key of proxy.crt is proxy.key
    ssl-default-bind-options ssl-min-ver TLSv1.2
""", "    # 150 ms between": """\
    # Each certificate of a node has the name localhost.
    default-server ssl check-ssl verify required ca-file ca.crt verifyhost localhost
"""}}


def proxy(kind: str, plan: Plan) -> str:
    """The text of its configuration."""
    port, etcd = plan.fronts(kind)
    listen = f"{'127.0.0.1' if plan.here else '0.0.0.0'}:{{}}{LISTEN_TLS[kind] * plan.secure}"
    text = filled(NAMES[kind]).replace("config/", "").replace(
        f"127.0.0.1:{FRONT[kind]}", "LISTEN")
    if etcd:
        text = text.removesuffix("}\n") + filled(f"etcd-{NAMES[kind]}")  # inside of Nginx's http
    if plan.secure:
        text = text.replace("proxy_pass http:", "proxy_pass https:")
        for line, added in TLS[kind].items():
            text = text.replace(line, added + line, 1)
    lines: list[str] = []
    for line in text.splitlines():
        if FIRST.search(line):
            lines += [of_node(line, node) for node in plan.nodes()]
        elif not OTHERS.search(line):
            lines.append(line.replace("LISTEN", listen.format(port)).replace(
                "ETCD_FRONT", listen.format(etcd)))
    return "\n".join(lines) + "\n"


def of_node(line: str, node: Node) -> str:
    values = {"127.0.0.1:8081": f"{node.host}:{node.http}", "n1": f"n{node.id}",
              "any1": f"any{node.id}", "port 10001": f"port {node.health}",
              "ETCD_NODE": f"{node.host}:{node.etcd}"}
    return FIRST.sub(lambda found: values[found[0]], line)
