"""Generates Nginx and HAProxy configurations for a plan.

The templates, nginx.conf and haproxy.cfg, are working configurations for three local nodes. Each
line that mentions node 1 is repeated for every node, and the lines of nodes 2 and 3 are dropped.
TLS and the etcd port are added on request. Host names are substituted last, so that no other
replacement can alter them.
"""

from __future__ import annotations

import re

from dengine.cli.deploy.plan import PROXY_PORTS, Node, Plan
from dengine.cli.deploy.templates import render

PROXY_FILES = {"nginx": "nginx.conf", "haproxy": "haproxy.cfg"}
NODE_1 = re.compile(r"127\.0\.0\.1:8081\b|\bn1\b|\bany1\b|port 10001|ETCD_NODE")
OTHER_NODES = re.compile(r"127\.0\.0\.1:808[23]\b|\bn[23]\b")
# For TLS: the suffix of each listener, and the lines to insert before a given template line.
LISTEN_TLS = {"nginx": " ssl", "haproxy": " ssl crt proxy.crt alpn http/1.1"}
TLS = {
    "nginx": {
        "    upstream nodes ": """\
    ssl_certificate     proxy.crt;      # next to this file; reload Nginx after renewing it
    ssl_certificate_key proxy.key;
    ssl_protocols TLSv1.2 TLSv1.3;
    proxy_ssl_protocols TLSv1.2 TLSv1.3;
    proxy_ssl_trusted_certificate ca.crt;
    proxy_ssl_verify on;
    proxy_ssl_verify_depth 4;           # public CAs use several intermediates
    proxy_ssl_name localhost;           # every node certificate includes this name

"""
    },
    "haproxy": {
        "    maxconn ": """\
    default-path config                 # certificates are next to this file; reload after renewal
    ssl-load-extra-del-ext              # the key of proxy.crt is proxy.key
    ssl-default-bind-options ssl-min-ver TLSv1.2
""",
        "    # One result of a check": """\
    # Every node certificate includes the name localhost. Without `sni`, HAProxy 3.3 and later
    # would check it against the request's Host header.
    default-server ssl check-ssl verify required ca-file ca.crt verifyhost localhost
    default-server sni str(localhost) check-sni localhost
""",
    },
}
# HAProxy's connect timeout includes the TLS handshake, and so does the interval of its checks. When
# hundreds of clients arrive at once, its own handshakes take over a second. If it then took nodes
# for dead, it would drop their connections and start again.
HANDSHAKE_TIMES = {
    "connect 1s ": "connect 2s ",
    "a request by one second": "a request by two seconds",
    "last within 13 s": "last within 15 s",
    "check 500ms": "check 1s   ",
    "One result of a check changes the state. A refused connection also marks a node down.": (
        "Four failed checks mark a node down. A dead node fails them at once."
    ),
    "inter 150ms fall 1 rise 1 observe layer4 error-limit 1 on-error mark-down": (
        "inter 1s fastinter 1ms downinter 500ms fall 4 rise 1"
    ),
    "downinter 150ms": "downinter 500ms",
}


def proxy(kind: str, plan: Plan) -> str:
    """Return the configuration file of the proxy `kind`."""
    port, etcd = plan.proxy_ports(kind)
    host = "127.0.0.1" if plan.is_local else "0.0.0.0"
    tls = LISTEN_TLS[kind] if plan.secure else ""
    text = (
        render(PROXY_FILES[kind])
        .replace("config/", "")
        .replace(f"127.0.0.1:{PROXY_PORTS[kind]}", "LISTEN")
    )
    if etcd:  # for Nginx, this goes inside the http block
        text = text.removesuffix("}\n") + render(f"etcd-{PROXY_FILES[kind]}")
    if plan.secure:
        text = text.replace("proxy_pass http:", "proxy_pass https:")
        for line, added in TLS[kind].items():
            text = text.replace(line, added + line, 1)
        for old, new in HANDSHAKE_TIMES.items():
            text = text.replace(old, new)
    lines: list[str] = []
    for line in text.splitlines():
        if NODE_1.search(line):
            lines += [line_for_node(line, node) for node in plan.nodes()]
        elif not OTHER_NODES.search(line):
            line = line.replace("LISTEN", f"{host}:{port}{tls}")
            lines.append(line.replace("ETCD_FRONT", f"{host}:{etcd}{tls}"))
    return "\n".join(lines) + "\n"


def line_for_node(line: str, node: Node) -> str:
    values = {
        "127.0.0.1:8081": f"{node.host}:{node.http_port}",
        "n1": f"n{node.id}",
        "any1": f"any{node.id}",
        "port 10001": f"port {node.health_port}",
        "ETCD_NODE": f"{node.host}:{node.etcd_port}",
    }
    return NODE_1.sub(lambda found: values[found[0]], line)
