"""Deployment targets: the files that each one needs and the commands that start it."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import NamedTuple

from dengine._model.names import ADMIN_TOKEN_FILE, TOKEN
from dengine.cli.deploy import program
from dengine.cli.deploy.plan import (
    COMPOSE,
    CONTAINERS,
    KUBERNETES,
    LOCAL,
    NODE_COUNTS,
    SYSTEMD,
    Node,
    Plan,
)
from dengine.cli.deploy.proxies import PROXY_FILES, proxy
from dengine.cli.deploy.settings import settings
from dengine.cli.deploy.templates import render

DATA_DIR = "/var/lib/dengine"  # data directory of services and containers
UNIT = "dengine@.service"
INSTALL, DEPLOY = "install-dengine.sh", "deploy-dengine.sh"
FOREGROUND = "Ctrl-C to stop; continue in another terminal, in this directory"
TLS = "/etc/dengine-tls"  # certificate directory in containers
OPS_TOKEN = "ops.token"  # for the first token
SHARED = "node.toml"  # the configuration shared by all Compose containers


class Target(NamedTuple):
    """The generated output for one deployment target or proxy."""

    files: dict[str, str]  # file name -> contents
    steps: dict[str, list[str]]  # instruction -> commands to run in the output directory
    hosts: dict[str, tuple[str, ...]]  # certificate name -> its hosts, for a secure plan


def targets(plan: Plan) -> list[Target]:
    """Generate the output for the plan's targets and proxies, with the steps to a first write."""
    return [
        *(GENERATORS[target](plan) for target in plan.targets),
        *([first_token(plan)] if plan.secure else []),
        *(proxy_target(plan, kind) for kind in plan.proxies),
        first_write(plan),
    ]


def local(plan: Plan) -> Target:
    if plan.is_local:  # use absolute paths, so that the working directory does not matter
        texts = node_configs(plan, plan.local_data, os.path.abspath(plan.directory))
        command = "serve --config-path" if len(texts) == 1 else "cluster"
        start = f"{program.shell_command()} {command} {' '.join(texts)}"
        steps = {f"Start in the foreground ({FOREGROUND})": [start]}
    else:
        texts = node_configs(plan, plan.data or "./db", ".")
        steps = {
            "Copy to the machines": copy_commands(plan, texts),
            "Install dengine on each machine and start it there (Ctrl-C to stop)": [
                "dengine serve --config-path n[1-5].toml"
            ],
        }
    return Target(texts, steps, certificate_hosts(plan.nodes()))


def systemd(plan: Plan) -> Target:
    data_dir = os.path.normpath(plan.data or DATA_DIR)
    real = os.path.realpath(data_dir)
    if (
        plan.data
        and plan.is_local
        and program.is_hidden(real)
        and program.PLAIN_PATH.fullmatch(real)
    ):
        data_dir = real  # the sandboxed service could not follow the symlink
    texts = node_configs(plan, data_dir, "/etc/dengine")
    binary = plan.service_program
    directory: list[str] = []
    data = "StateDirectory=dengine/%i\nStateDirectoryMode=0700"
    if plan.data:
        data = f"ReadWritePaths={data_dir}"
        if program.is_hidden(data_dir):
            data += f"\nBindPaths={data_dir}"
        directory = [f"sudo install -d -m 700 -o dengine -g dengine {data_dir}"]
    install = program.installation(binary, is_local=plan.is_local)
    commands = [
        *install.commands,
        "echo 'u dengine -' | sudo systemd-sysusers -",
        *directory,
        "sudo install -D -m 644 -t /etc/dengine n[1-5].toml",
        *(
            ["sudo install -m 640 -g dengine -t /etc/dengine n[1-5].key n[1-5].crt ca.crt"]
            if plan.secure
            else []
        ),
        "sudo install -m 644 dengine@.service /etc/systemd/system",
        "sudo systemctl daemon-reload",
        'for file in n[1-5].toml; do sudo systemctl enable --now "dengine@${file%.toml}"; done',
    ]
    written = {
        **texts,
        INSTALL: script(
            "Installs and starts the nodes whose files are in this directory.", commands
        ),
        UNIT: render(
            UNIT,
            program=binary,
            data=data,
            mounted=data_dir,
            home="tmpfs" if program.is_hidden(data_dir, program.HOMES) else "yes",
            capabilities="CAP_NET_BIND_SERVICE" if plan.privileged else "",
        ),
    }
    step = {"Install and start the services": [f"sh {INSTALL}"]}
    if not plan.is_local:
        hosts = dict.fromkeys(map(ssh_host, plan.nodes()))
        written[DEPLOY] = script(
            f"Copies each machine's files to your home directory there, and runs {INSTALL}.",
            [
                *copy_commands(plan, texts, UNIT, INSTALL, *install.files),
                *(f"ssh -t {host} sh {INSTALL}" for host in hosts),
            ],
        )
        step = {"Install and start the services, with ssh and sudo": [f"sh {DEPLOY}"]}
    return Target(written, install.before | step, certificate_hosts(plan.nodes()))


def script(purpose: str, commands: list[str]) -> str:
    """Return a shell script that shows its commands, and stops at the first failure."""
    return "\n".join([f"# {purpose}", 'cd "$(dirname "$0")" || exit', "set -ex", *commands, ""])


def copy_commands(plan: Plan, texts: Iterable[str], *more: str) -> list[str]:
    """Return the commands that copy each node's files to its machine. `more` is quoted."""
    return [
        " ".join(["scp", name, *more, *certificates(plan, node), shlex.quote(f"{node.host}:")])
        for name, node in zip(texts, plan.nodes(), strict=True)
    ]


def ssh_host(node: Node) -> str:
    return node.host.strip("[]")


def certificates(plan: Plan, node: Node) -> list[str]:
    """Return the names of the node's TLS files."""
    return [f"n{node.id}.crt", f"n{node.id}.key", "ca.crt"] if plan.secure else []


def certificate_hosts(nodes: Iterable[Node]) -> dict[str, tuple[str, ...]]:
    return {f"n{node.id}": (node.host.strip("[]"),) for node in nodes}


def node_configs(plan: Plan, data: str, certs: str) -> dict[str, str]:
    """Return each node's configuration by file name. `certs` is the certificate directory."""
    nodes = plan.nodes()
    return {
        f"n{node.id}.toml": settings(
            plan, nodes, f"{data}/n{node.id}", node, external=not plan.is_local, certs=certs
        )
        for node in nodes
    }


def compose(plan: Plan) -> Target:
    external = plan.nodes()
    inside = [
        Node(node.id, f"n{node.id}", plan.raft_port, etcd_port=plan.etcd_port, secure=plan.secure)
        for node in external
    ]
    services = [certificate_service(plan)] if plan.secure else []
    volumes = []
    for n, own in zip(external, inside, strict=True):
        named = {f"n{n.id}": DATA_DIR} | ({f"n{n.id}-tls": f"{TLS}:ro"} if plan.secure else {})
        mounts = ", ".join(
            f'"{source}:{target}"'
            for source, target in ({f"./{SHARED}": f"/etc/dengine/{SHARED}:ro"} | named).items()
        )
        etcd = f', "127.0.0.1:{n.etcd_port}:{own.etcd_port}"' if plan.etcd_port else ""
        services.append(
            f"  n{n.id}:\n    <<: *node\n    hostname: n{n.id}\n"
            f'    ports: ["127.0.0.1:{n.http_port}:{own.http_port}", '
            f'"127.0.0.1:{n.health_port}:{own.health_port}"{etcd}]\n'
            f"    volumes: [{mounts}]"
        )
        volumes += [f"  {name}:" for name in named]
    text = render(
        "compose.yaml",
        **container_values(plan),
        services="\n".join(services),
        volumes="\n".join(volumes),
        urls=", ".join(n.url for n in external),
        inner=", ".join(n.url for n in inside),
        etcd=", ".join(n.url_of(n.etcd_port) for n in external if n.etcd_port),
    )
    return Target(
        {"compose.yaml": text, SHARED: settings(plan, inside, DATA_DIR, certs=TLS)},
        {f"Start (the image {plan.image} must be available locally)": ["docker compose up --wait"]},
        certificate_hosts(inside),
    )


def certificate_service(plan: Plan) -> str:
    """Return the Compose service that copies the certificates into each node's volume."""
    copies = []
    mounts = []
    for n in (f"n{node.id}" for node in plan.nodes()):
        copies += [
            f"        install -o 10001 -g 10001 -m 400 /from/{source} /to/{n}/{target}"
            for source, target in (
                (f"{n}.key", "node.key"),
                (f"{n}.crt", "node.crt"),
                ("ca.crt", "ca.crt"),
            )
        ]
        mounts += [f"      - ./{n}.{kind}:/from/{n}.{kind}:ro" for kind in ("crt", "key")]
        mounts.append(f"      - {n}-tls:/to/{n}")
    return render(
        "compose-certificates.yaml",
        image=plan.image,
        copies="\n".join(copies),
        mounts="\n".join(mounts),
    ).rstrip()


def kubernetes(plan: Plan) -> Target:
    """Generate the manifest. All pods share one certificate, valid for the largest cluster size."""
    pods = [f"{plan.name}-{i}.{plan.name}-nodes" for i in range(1, max(NODE_COUNTS) + 1)]
    nodes = [
        Node(i, pod, plan.raft_port, plan.http_port, plan.health_port, etcd_port=plan.etcd_port)
        for i, pod in enumerate(pods[: plan.count], 1)
    ]
    indented = re.sub("(?m)^(?=.)", "    ", settings(plan, nodes, DATA_DIR, certs=TLS))
    secret = (
        f"kubectl create secret generic {plan.name}-tls --from-file=ca.crt "
        "--from-file=node.crt --from-file=node.key --dry-run=client -o yaml "
        "| kubectl apply --server-side -f -"
    )
    text = render(
        "kubernetes.yaml",
        **container_values(plan),
        count=plan.count,
        settings=indented.rstrip(),
        secret=secret,
        http=plan.http_port,
        health=plan.health_port,
        raft=plan.raft_port,
        etcd=plan.etcd_port,
        privileged=plan.privileged,
        SCHEME="HTTPS" if plan.secure else "HTTP",
    )
    return Target(
        {"kubernetes.yaml": text},
        {
            f"Start (the cluster must be able to pull the image {plan.image})": [
                *([secret] if plan.secure else []),
                "kubectl apply -f kubernetes.yaml",
                f"kubectl rollout status statefulset/{plan.name}",
            ]
        },
        {"node": (plan.name, *pods)},
    )


def container_values(plan: Plan) -> dict[str, object]:
    """Return the template values common to Compose and Kubernetes."""
    return {
        "name": plan.name,
        "image": plan.image,
        "secure": plan.secure,
        "open": not plan.secure,
        "scheme": "https" if plan.secure else "http",
    }


def proxy_target(plan: Plan, kind: str) -> Target:
    command = {
        "nginx": "mkdir -p logs && nginx -p . -c nginx.conf -e stderr",
        "haproxy": "haproxy -f haproxy.cfg -W",
    }[kind]
    port, etcd = plan.proxy_ports(kind)
    also = f" and etcd port {etcd}" if etcd else ""
    return Target(
        {PROXY_FILES[kind]: proxy(kind, plan)},
        {f"Start {kind} on port {port}{also} ({FOREGROUND})": [command]},
        {},
    )


def first_token(plan: Plan) -> Target:
    """Return the step that uses the admin.token of node 1 to create a token for all nodes."""
    new = "token new ops --admin"
    first = plan.nodes()[0]
    if {*plan.targets} <= {*CONTAINERS}:
        # The containers have the connection options in their environment.
        inside = (
            "docker compose exec -T n1"
            if COMPOSE in plan.targets
            else f"kubectl exec {plan.name}-1 --"
        )
        command = f"{inside} dengine {new}"
    else:
        if SYSTEMD in plan.targets:
            # The private data directory needs sudo, whose own PATH needs the program's full path.
            binary, data = f"sudo {plan.service_program}", plan.data or DATA_DIR
        elif plan.is_local:
            binary, data = (
                program.shell_command(),
                os.path.abspath(plan.data) if plan.data else "db",
            )
        else:
            binary, data = "dengine", plan.data or "db"
        health = first.url_of(first.health_port)
        token = f"{data}/n1/{ADMIN_TOKEN_FILE}"
        options = shlex.join(["--health", health, "--ca", "ca.crt", "--token-file", token])
        command = f"{binary} {new} {options}"
        if not plan.is_local:
            command = shlex.join(["ssh", ssh_host(first), command])
    return Target({}, {"Create an admin token": [f"(umask 077; {command} > {OPS_TOKEN})"]}, {})


def first_write(plan: Plan) -> Target:
    """Return the step that writes and reads a key, through the proxy or Service if there is one."""
    nodes = plan.nodes()
    urls = ",".join(node.url for node in nodes)
    if plan.proxies:
        urls = replace(nodes[0], host="127.0.0.1").url_of(plan.proxy_ports(plan.proxies[0])[0])
    if plan.targets == (KUBERNETES,):
        before = f"kubectl exec {plan.name}-1 -- dengine"
        after = f" --endpoint {replace(nodes[0], host=plan.name).url}"
        if plan.secure:  # the token is piped in, since the arguments of `exec` are logged
            before = f"kubectl exec -i {plan.name}-1 -- sh -c '{TOKEN}=$(cat) dengine"
            after += f"' < {OPS_TOKEN}"
    else:
        before = program.shell_command()
        is_default = not plan.proxies and nodes[0].url == Plan().nodes()[0].url
        after = "" if is_default else f" --endpoint {shlex.quote(urls)}"
        if plan.secure:
            after += f" --ca ca.crt --token-file {OPS_TOKEN}"
    commands = [f"{before} put greeting hello{after}", f"{before} get greeting{after}"]
    return Target({}, {"Try it": commands}, {})


GENERATORS: dict[str, Callable[[Plan], Target]] = {
    LOCAL: local,
    SYSTEMD: systemd,
    COMPOSE: compose,
    KUBERNETES: kubernetes,
}
