"""The ways in which nodes are run: which files each needs, and which commands start them.

Decides names of files and what comes next. What a node is told stands in `settings`.
"""
from __future__ import annotations

import os
import re
import shlex
from typing import TYPE_CHECKING, NamedTuple

from dengine._deploy import program
from dengine._deploy.plan import COMPOSE, COUNTS, KUBERNETES, LOCAL, SYSTEMD, Node, Plan
from dengine._deploy.proxies import NAMES, proxy
from dengine._deploy.settings import settings
from dengine._deploy.templates import filled

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

STATE = "/var/lib/dengine"  # of services, and in containers
UNIT = "dengine@.service"
TLS = "/etc/dengine-tls"  # in containers
SHARED = "node.toml"  # of the containers of one machine


class Way(NamedTuple):
    """What to write, by name; then what to do in that folder: a sentence, and its commands.
    For --secure: the hosts of each certificate of a node, by its name."""

    files: dict[str, str]
    steps: dict[str, list[str]]
    hosts: dict[str, tuple[str, ...]]


def ways(plan: Plan) -> list[Way]:
    """Those of the plan, and its proxies."""
    return [*(MADE[way](plan) for way in plan.ways), *(before(plan, kind) for kind in plan.proxies)]


def local(plan: Plan) -> Way:
    if plan.here:  # an absolute path: a node that is started in another folder has the same data
        texts = own_files(plan, os.path.abspath(plan.data or os.path.join(plan.folder, "db")),
                          os.path.abspath(plan.folder))
        command = "serve --config-path" if len(texts) == 1 else "cluster"
        return Way(texts, {"Start, until Ctrl-C": [
            f"{program.typed()} {command} {' '.join(texts)}"]}, own_hosts(plan.nodes()))
    texts = own_files(plan, plan.data or "./db", ".")
    return Way(texts, copied(plan, texts) | {
        "Start on each machine, where dengine is installed, until Ctrl-C": [
            "dengine serve --config-path n[1-5].toml"]}, own_hosts(plan.nodes()))


def systemd(plan: Plan) -> Way:
    place = os.path.normpath(plan.data or STATE)
    real = os.path.realpath(place)
    if plan.data and plan.here and program.is_hidden(real) and program.PLAIN.fullmatch(real):
        place = real  # the service could not follow the link
    texts = own_files(plan, place, "/etc/dengine")
    binary = plan.program or (program.for_service() if plan.here else program.INSTALLED)
    folder: list[str] = []
    data = "StateDirectory=dengine/%i\nStateDirectoryMode=0700"
    if plan.data:
        data = f"ReadWritePaths={place}" + f"\nBindPaths={place}" * program.is_hidden(place)
        folder = [f"sudo install -d -m 700 -o dengine -g dengine {place}"]
    package = program.to_install(binary, here=plan.here)
    commands = [
        *program.installing(package, here=plan.here),
        "echo 'u dengine -' | sudo systemd-sysusers -",
        *folder,
        "sudo install -D -m 644 -t /etc/dengine n[1-5].toml",
        *(["sudo install -m 640 -g dengine -t /etc/dengine n[1-5].key n[1-5].crt ca.crt"]
          if plan.secure else []),
        "sudo install -m 644 dengine@.service /etc/systemd/system",
        "sudo systemctl daemon-reload",
        'for file in n[1-5].toml; do sudo systemctl enable --now "dengine@${file%.toml}"; done',
    ]
    written = {**texts, UNIT: filled(
        UNIT, program=binary, data=data, mounted=place,
        home="tmpfs" if program.is_hidden(place, program.HOMES) else "yes",
        capabilities="CAP_NET_BIND_SERVICE" * plan.privileged)}
    if plan.here:
        return Way(written, {"Install and start": commands}, own_hosts(plan.nodes()))
    return Way(written, copied(plan, texts, UNIT, *program.carried(package)) | {
        "Install and start on each machine, in the folder with these files": commands},
        own_hosts(plan.nodes()))


def copied(plan: Plan, texts: Iterable[str], *more: str) -> dict[str, list[str]]:
    """To each machine its own file."""
    return {"Copy to the machines": [
        shlex.join(["scp", name, *more, *certificates(plan, node), f"{node.host}:"])
        for name, node in zip(texts, plan.nodes(), strict=True)]}


def certificates(plan: Plan, node: Node) -> list[str]:
    """The files that a node needs to speak TLS."""
    return [f"n{node.id}.crt", f"n{node.id}.key", "ca.crt"] if plan.secure else []


def own_hosts(nodes: Iterable[Node]) -> dict[str, tuple[str, ...]]:
    return {f"n{node.id}": (node.host.strip("[]"),) for node in nodes}


def own_files(plan: Plan, data: str, certs: str) -> dict[str, str]:
    """A configuration for each node. `certs`: where it has its certificates."""
    nodes = plan.nodes()
    return {f"n{node.id}.toml": settings(plan, nodes, f"{data}/n{node.id}", node,
                                         outside=not plan.here, certs=certs) for node in nodes}


def compose(plan: Plan) -> Way:
    outside = plan.nodes()
    inside = [Node(node.id, f"n{node.id}", plan.raft, secure=plan.secure) for node in outside]
    services, volumes = [copier(plan)] * plan.secure, []
    for n, own in zip(outside, inside, strict=True):
        named = {f"n{n.id}": STATE} | ({f"n{n.id}-tls": f"{TLS}:ro"} if plan.secure else {})
        mounts = ", ".join(f'"{source}:{target}"' for source, target in (
            {f"./{SHARED}": f"/etc/dengine/{SHARED}:ro"} | named).items())
        services.append(
            f"  n{n.id}:\n    <<: *node\n    hostname: n{n.id}\n"
            f'    ports: ["127.0.0.1:{n.http}:{own.http}", "127.0.0.1:{n.health}:{own.health}"]\n'
            f"    volumes: [{mounts}]")
        volumes += [f"  {name}:" for name in named]
    text = filled("compose.yaml", **alike(plan), services="\n".join(services),
                  volumes="\n".join(volumes), urls=", ".join(n.url for n in outside),
                  inner=", ".join(n.url for n in inside))
    return Way({"compose.yaml": text, SHARED: settings(plan, inside, STATE, certs=TLS)}, {
        f"Start, with the image {plan.image} on this machine": ["docker compose up --wait"]},
        own_hosts(inside))


def copier(plan: Plan) -> str:
    """The service that gives each container its certificate."""
    copies, mounts = [], []
    for n in (f"n{node.id}" for node in plan.nodes()):
        copies += [f"        install -o 10001 -g 10001 -m 400 /from/{source} /to/{n}/{target}"
                   for source, target in ((f"{n}.key", "node.key"), (f"{n}.crt", "node.crt"),
                                          ("ca.crt", "ca.crt"))]
        mounts += [f"      - ./{n}.{kind}:/from/{n}.{kind}:ro" for kind in ("crt", "key")]
        mounts.append(f"      - {n}-tls:/to/{n}")
    return filled("compose-certificates.yaml", image=plan.image, copies="\n".join(copies),
                  mounts="\n".join(mounts)).rstrip()


def kubernetes(plan: Plan) -> Way:
    """All pods mount one Secret, so they share a certificate. It covers the largest cluster."""
    pods = [f"{plan.name}-{i}.{plan.name}-nodes" for i in range(1, max(COUNTS) + 1)]
    nodes = [Node(i, pod, plan.raft, plan.http, plan.health)
             for i, pod in enumerate(pods[:plan.count], 1)]
    told = re.sub("^(?=.)", "    ", settings(plan, nodes, STATE, certs=TLS), flags=re.MULTILINE)
    secret = (f"kubectl create secret generic {plan.name}-tls --from-file=ca.crt "
              "--from-file=node.crt --from-file=node.key --dry-run=client -o yaml "
              "| kubectl apply --server-side -f -")
    text = filled("kubernetes.yaml", **alike(plan), count=plan.count, settings=told.rstrip(),
                  http=plan.http, health=plan.health, raft=plan.raft, secret=secret,
                  privileged=plan.privileged, SCHEME="HTTPS" if plan.secure else "HTTP")
    return Way({"kubernetes.yaml": text}, {
        f"Start, with the image {plan.image} in a registry of the cluster": [
            *[secret] * plan.secure, "kubectl apply -f kubernetes.yaml",
            f"kubectl rollout status statefulset/{plan.name}"]}, {"node": (plan.name, *pods)})


def alike(plan: Plan) -> dict[str, object]:
    """What the templates of all containers are filled with."""
    return {"name": plan.name, "image": plan.image, "secure": plan.secure, "open": not plan.secure,
            "scheme": "https" if plan.secure else "http"}


def before(plan: Plan, kind: str) -> Way:
    command = {"nginx": "mkdir -p logs && nginx -p . -c nginx.conf -e stderr",
               "haproxy": "haproxy -f haproxy.cfg"}[kind]
    port, etcd = plan.fronts(kind)
    also = f" (for clients of etcd: {etcd})" if etcd else ""
    return Way({NAMES[kind]: proxy(kind, plan)},
               {f"Start {kind} on port {port}{also}, until Ctrl-C": [command]}, {})


MADE: dict[str, Callable[[Plan], Way]] = {
    LOCAL: local, SYSTEMD: systemd, COMPOSE: compose, KUBERNETES: kubernetes}
