"""Tests for the secure files of `dengine init`, which run nodes and proxies from them.

Containers are simulated: each is a process with a directory as its file system. The proxies are
real.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

import dengine
from dengine._node import ports as node_ports
from dengine._security import ca
from dengine._security.ca import CertSpec, is_usable, write_certificates
from dengine.cli.deploy import plan
from dengine.cli.deploy.proxies import PROXY_FILES
from dengine.config import load
from tests.support.certificates import new_ca, pem
from tests.support.cluster import CONTEXTS, ROOT, eventually, free_ports, request
from tests.support.deployments import (
    WAIT_S,
    loopback_overrides,
    printed_commands,
    run_init,
    running_node,
)
from tests.support.proxies import proxies
from tests.support.requirements import program

MIB = 1 << 20


@contextmanager
def process(command: list[str], folder: Path, environment: dict[str, str]) -> Iterator[None]:
    with (folder / "log").open("ab") as log:
        started = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
    try:
        yield
    finally:
        started.terminate()
        started.wait(WAIT_S)
        print((folder / "log").read_text()[-3000:])


@contextmanager
def trusting(folder: Path, *ports: int) -> Iterator[None]:
    CONTEXTS.update(dict.fromkeys(ports, ssl.create_default_context(cafile=folder / "ca.crt")))
    try:
        yield
    finally:
        for port in ports:
            del CONTEXTS[port]


# ------------------------------------------------------------------------------ defaults
@pytest.mark.parametrize(
    ("flags", "file", "is_exposed"),
    [
        ("--hosts a,b,c", "n1.toml", True),
        ("--hosts a --for local", "n1.toml", True),
        ("--for compose", "node.toml", True),
        ("--for kubernetes", "node.toml", True),
        ("--for local", "n1.toml", False),
        ("--for systemd --hosts 127.0.0.11", "n1.toml", False),
    ],
)
@pytest.mark.parametrize("choice", [[], ["--insecure"]], ids=["default", "insecure"])
def test_only_loopback_is_open_by_default(
    tmp_path: Path, flags: str, file: str, is_exposed: bool, choice: list[str]
) -> None:
    run_init(tmp_path, *flags.split(), *choice, "--force")
    if "kubernetes" in flags:
        settings, *_ = yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
        (tmp_path / file).write_text(settings["data"][file])
    node = load(tmp_path / file, {"cluster.node_id": 1})
    assert node.access.required == bool(node.tls.certificate) == (is_exposed and not choice)
    assert node.access.trusted_network == (is_exposed and bool(choice))
    node_ports.check_protection(node)


@pytest.mark.parametrize("kept", ["n2.toml", "nginx.conf", "haproxy.cfg"])
def test_force_opens_secure_files_only_on_request(tmp_path: Path, kept: str) -> None:
    flags = ["--force", "--proxy", "nginx", "--proxy", "haproxy"]
    run_init(tmp_path, "--secure", *flags)
    for path in [*tmp_path.iterdir()]:
        if path.name not in (kept, "db"):
            path.unlink()
    for choice, is_secure in (([], True), (["--insecure"], False), ([], False)):
        run_init(tmp_path, *choice, *flags)
        assert load(tmp_path / "n1.toml").access.required == is_secure


@pytest.mark.parametrize(
    ("flags", "endpoint"),
    [
        ("--hosts a,b,c,d,e --proxy nginx", "https://127.0.0.1:8080"),
        ("--for systemd --secure --proxy haproxy", "https://127.0.0.1:8090"),
        ("--for compose --proxy nginx", "https://127.0.0.1:8080"),
        ("--for kubernetes", "https://dengine:8081"),
    ],
)
def test_five_commands_lead_to_a_write_through_the_proxy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: str, endpoint: str
) -> None:
    monkeypatch.chdir(tmp_path)
    commands = printed_commands(run_init(Path("."), *flags.split(), "--force"))
    assert any(f"put greeting hello --endpoint {endpoint}" in each for each in commands[:5])


def shell(command: str, folder: Path, programs: dict[str, str], environment: dict[str, str]) -> str:
    """Run a printed command, with shell scripts in place of some programs."""
    (folder / "bin").mkdir(exist_ok=True)
    for name, text in programs.items():
        (folder / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / "bin" / name).chmod(0o755)
    done = subprocess.run(
        command,
        shell=True,
        cwd=folder,
        env={**environment, "PATH": f"{folder}/bin:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=2 * WAIT_S,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_script_gives_each_machine_its_own_files_and_starts_its_nodes(tmp_path: Path) -> None:
    """Each machine is a directory, and its sudo only records the commands."""
    output = run_init(tmp_path, "--hosts", "a:7001,a:7002,b", "--program", "/usr/bin/dengine")
    machines = {
        "scp": "for to; do :; done; d=${to%:}; mkdir -p $d; while [ $2 ]; do cp $1 $d; shift; done",
        "ssh": '[ $1 != -t ] || shift; cd $1; shift; exec sh -c "$*"',
        "sudo": 'echo "$*" >> commands',
    }
    for command in printed_commands(output)[1:3]:
        shell(command, tmp_path, machines, {})
    for host, nodes in (("a", ["n1", "n2"]), ("b", ["n3"])):
        assert sorted(path.stem for path in (tmp_path / host).glob("*.key")) == nodes
        commands = (tmp_path / host / "commands").read_text()
        assert re.findall(r"enable --now dengine@(\w+)", commands) == nodes
        assert ("token new ops --admin --health https://a:10001 " in commands) == (host == "a")
    assert (tmp_path / "ops.token").stat().st_mode & 0o777 == 0o600


# ------------------------------------------------------------------------------ containers
class Container:
    """A simulated container, with its paths under `root` and its ports on loopback."""

    def __init__(self, root: Path, number: int, ports: list[list[int]], settings: str) -> None:
        self.root = root
        self.http, self.health, self.raft = ports[number - 1]
        for folder in ("etc/dengine", "etc/dengine-tls", "var/lib/dengine"):
            (root / folder).mkdir(parents=True)
        self.environment = (
            os.environ
            | {"PYTHONPATH": str(ROOT)}
            | loopback_overrides(self.relocate(settings), root / "etc/dengine", ports)[number - 1]
        )
        del self.environment["DENGINE__CLUSTER__DB_ROOT_DIR"]

    def relocate(self, text: str) -> str:
        return re.sub(r"/(etc|var/lib)/dengine", lambda path: f"{self.root}{path[0]}", text)

    def set(self, **environment: str) -> None:
        self.environment |= {
            name: self.relocate(value)
            .replace(":8081", f":{self.http}")
            .replace(":10001", f":{self.health}")
            for name, value in environment.items()
        }

    def command(self, words: list[str]) -> list[str]:
        return [sys.executable, "-m", "dengine", *map(self.relocate, words)]

    def run(self, words: list[str], stdin: bytes = b"") -> bytes:
        done = subprocess.run(
            self.command(words),
            input=stdin,
            env=self.environment,
            capture_output=True,
            timeout=2 * WAIT_S,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


def services(folder: Path, _: str, ports: list[list[int]]) -> tuple[list[Container], list[str]]:
    project = yaml.safe_load((folder / "compose.yaml").read_text())
    copier = project["services"].pop("certificates")
    script, containers = copier["command"][0], []
    mounts = dict(mount.split(":")[:2] for mount in copier["volumes"])
    for number, (name, service) in enumerate(project["services"].items(), 1):
        assert is_usable(folder, CertSpec(name, (service["hostname"],)))
        assert "certificates" in service["depends_on"]
        assert f"{name}-tls:/etc/dengine-tls:ro" in service["volumes"]
        assert f"{name}-tls" in project["volumes"]
        node = Container(folder / name, number, ports, (folder / "node.toml").read_text())
        node.set(HOSTNAME=service["hostname"], **service["environment"])
        script = script.replace(mounts.pop(f"{name}-tls"), node.relocate("/etc/dengine-tls"))
        containers.append(node)
    assert "./ca.key" not in mounts
    for source, target in mounts.items():
        script = script.replace(target, source)
    subprocess.run(
        [*copier["entrypoint"], script.replace("-o 10001 -g 10001", "")], cwd=folder, check=True
    )
    return containers, service["command"]


def pods(folder: Path, output: str, ports: list[list[int]]) -> tuple[list[Container], list[str]]:
    text = (folder / "kubernetes.yaml").read_text()
    assert "PRIVATE" not in text
    settings, *_, stateful = yaml.safe_load_all(text)
    pod, containers = stateful["spec"]["template"]["spec"], []
    (container,) = pod["containers"]
    assert {
        container[f"{kind}Probe"]["httpGet"]["scheme"]
        for kind in ("startup", "liveness", "readiness")
    } == {"HTTPS"}
    (secret,) = (volume for volume in pod["volumes"] if "secret" in volume)
    (mount,) = (m["mountPath"] for m in container["volumeMounts"] if m["name"] == secret["name"])
    (create,) = (
        c for c in printed_commands(output) if f"generic {secret['secret']['secretName']} " in c
    )
    hosts = re.findall(r'address = "([\w.-]+):', settings["data"]["node.toml"])
    assert is_usable(folder, CertSpec("node", ("dengine", *hosts)))
    for number, host in enumerate(hosts, 1):
        containers.append(Container(folder / host, number, ports, settings["data"]["node.toml"]))
        containers[-1].set(
            HOSTNAME=host, **{each["name"]: each["value"] for each in container["env"]}
        )
        for file in re.findall(r"--from-file=(\S+)", create):
            shutil.copy(folder / file, containers[-1].relocate(mount))
    return containers, container["args"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("platform", "create_containers", "tool"),
    [("compose", services, "docker compose"), ("kubernetes", pods, "kubectl")],
)
def test_documented_restore_procedure(
    platform: str, create_containers: Any, tool: str, tmp_path: Path
) -> None:
    with dengine.open(tmp_path / "old") as store:
        store.put("greeting", "hello")
        backup = Path(store.snapshot()).read_bytes()
    output = run_init(tmp_path, "--for", platform, "--force")
    nodes, serve = create_containers(tmp_path, output, [free_ports(3) for _ in range(3)])
    manual = (ROOT / "docs" / "backup.md").read_text()
    steps = re.findall(rf"(?m)^{tool} exec .*? dengine (.+?)( < \S+)?$", manual)
    assert len(steps) == 3
    with ExitStack() as stack:
        stack.enter_context(trusting(tmp_path, *(p for n in nodes for p in (n.http, n.health))))
        for node in nodes:
            node.set(DENGINE__CLUSTER__JOIN="true")
            stack.enter_context(process(node.command(serve), node.root, node.environment))
        eventually(
            "node 1 is waiting",
            lambda: "waits to join" in (nodes[0].root / "log").read_text(),
            WAIT_S,
        )
        for step, piped in steps:
            local = re.sub(
                r"\S*?(\d)\S*:9081", lambda n: f"127.0.0.1:{nodes[int(n[1]) - 1].raft}", step
            )
            nodes[0].run(shlex.split(local), backup if piped else b"")
        assert nodes[2].run(["get", "greeting"]) == b"hello"
        assert request(nodes[2].http, "GET", "/kv/greeting").status == 401
        eventually(
            "node 3 is ready",
            lambda: request(nodes[2].health, "GET", "/ready").status == 200,
            WAIT_S,
        )


@pytest.mark.long
@pytest.mark.parametrize(("platform", "create"), [("compose", services), ("kubernetes", pods)])
def test_printed_commands_write_to_containers(platform: str, create: Any, tmp_path: Path) -> None:
    """The commands run in the first container, and the second stands for the Service."""
    output = run_init(tmp_path, "--for", platform, "--force")
    nodes, serve = create(tmp_path, output, [free_ports(3) for _ in range(3)])
    programs = {
        "docker": 'shift 4; exec "$@"',
        "kubectl": 'until [ $1 = -- ]; do shift; done; shift; exec "$@"',
        "dengine": f'exec {shlex.quote(sys.executable)} -m dengine "$@"',
    }
    with ExitStack() as stack:
        stack.enter_context(trusting(tmp_path, *(node.health for node in nodes)))
        for node in nodes:
            stack.enter_context(process(node.command(serve), node.root, node.environment))
        for port in (node.health for node in nodes):
            eventually("ready", lambda p=port: request(p, "GET", "/ready").status == 200, WAIT_S)
        for command in printed_commands(output)[-3:]:
            local = re.sub(r"https://[^ ']+", f"https://127.0.0.1:{nodes[1].http}", command)
            printed = shell(local, tmp_path, programs, nodes[0].environment)
    assert printed == "hello"


# ------------------------------------------------------------------------------ proxies
@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, dict[str, Any]]]:
    """Run a node that accepts 8 MiB values; yield its directory and the ports of both proxies."""
    folder = tmp_path_factory.mktemp("secured")
    http, health, raft, etcd, *fronts = free_ports(8)
    ports = {"nginx": fronts[:2], "haproxy": fronts[2:]}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plan.Plan, "proxy_ports", lambda _, kind: ports[kind])
        run_init(
            folder,
            "--secure",
            "--nodes",
            1,
            "--proxy",
            "nginx",
            "--proxy",
            "haproxy",
            "--port",
            http,
            "--health-port",
            health,
            "--raft-port",
            raft,
            "--etcd-port",
            etcd,
        )
    (folder / "logs").mkdir()
    with (
        trusting(folder, health, *fronts),
        running_node(
            [sys.executable, "-m", "dengine", "serve", "n1.toml"],
            folder,
            health,
            {"DENGINE__LIMITS__VALUE_BYTES": str(8 * MIB)},
        ),
    ):
        yield folder, ports


@contextmanager
def proxy(kind: str, folder: Path, port: int) -> Iterator[None]:
    binary = program(kind)
    words = {"nginx": "-p . -c nginx.conf -e stderr", "haproxy": "-f haproxy.cfg"}[kind]
    with process([binary, *words.split()], folder, {}):
        eventually("the proxy is up", lambda: request(port, "GET", "/openapi.json").status, WAIT_S)
        yield


@proxies
def test_proxy_in_front_of_a_secured_node(name: str, secured: tuple[Path, dict[str, Any]]) -> None:
    folder, (port, etcd) = secured[0], secured[1][name]
    token = (folder / "db/n1/admin.token").read_text().strip()
    login, large = {"Authorization": f"Bearer {token}"}, bytes(8 * MIB)
    with (
        proxy(name, folder, port),
        dengine.Client(f"https://localhost:{port}", ca=folder / "ca.crt", token=token) as client,
    ):
        assert request(port, "GET", "/kv/k").status == 401
        with client.watch("k") as watch:
            client.put("k", name)
            assert next(watch).changes[0].value == name.encode()
        client.put("large", large)
        assert client.get("large") == large
        for _ in range(3):
            assert request(port, "PUT", "/kv/large", bytes(20 * MIB), login).status == 413
        assert (
            request(
                port, "PUT", "/kv/page", b"x", {**login, "Origin": f"https://127.0.0.1:{port}"}
            ).status
            == 200
        )
        body = json.dumps({"key": "ZQ==", "value": base64.b64encode(large).decode()}).encode()
        assert request(etcd, "POST", "/v3/kv/put", body, login).status == 200
        assert client.get("e") == large


@proxies
def test_printed_commands_write_through_the_proxy(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    http, health, raft, front = free_ports(4)
    monkeypatch.setattr(plan.Plan, "proxy_ports", lambda *_: (front, 0))
    flags = ["--port", http, "--health-port", health, "--raft-port", raft, "--proxy", name]
    output = run_init(tmp_path, "--secure", "--nodes", 1, *flags)
    _, start, token, _, put, get = printed_commands(output)
    (tmp_path / "logs").mkdir()
    with (
        trusting(tmp_path, health, front),
        running_node(f"exec {start}", tmp_path, health),
        proxy(name, tmp_path, front),
    ):
        printed = [
            shell(each, tmp_path, {}, {"PYTHONPATH": str(ROOT)}) for each in (token, put, get)
        ]
    assert f":{front} " in put
    assert printed[-1] == "hello"


@proxies
def test_proxy_verifies_node_certificates(
    name: str, secured: tuple[Path, dict[str, Any]], tmp_path: Path
) -> None:
    folder, (port, etcd) = secured[0], secured[1][name]
    write_certificates(tmp_path, [], 1)  # a different CA
    for file in ("nginx.conf", "haproxy.cfg", "proxy.crt", "proxy.key"):
        shutil.copy(folder / file, tmp_path)
    (tmp_path / "logs").mkdir()
    with proxy(name, tmp_path, port):
        assert request(port, "GET", "/openapi.json").status in (502, 503)
        assert request(etcd, "GET", "/version").status in (502, 503)


def write_public_certificate(folder: Path, host: str) -> bytes:
    """Write public.crt, with two intermediates as public CAs have, and return the root."""
    top = new_ca("root", 90)
    upper = new_ca("upper", 90, top)
    lower = new_ca("lower", 90, upper)
    key = ec.generate_private_key(ec.SECP256R1())
    builder = ca.new_builder(ca.common_name(host), lower.certificate.subject, key.public_key(), 90)
    own = builder.add_extension(x509.SubjectAlternativeName([ca.host(host)]), False).sign(
        lower.key, hashes.SHA256()
    )
    for name, text in ca.encoded("public", own, key).items():
        (folder / name).write_text(text + pem(lower, upper).decode() * name.endswith(".crt"))
    return pem(top)


@proxies
def test_documented_move_to_a_public_certificate(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The proxy presents it, and reaches the node both before and after that does too."""
    http, health, raft, front = free_ports(4)
    monkeypatch.setattr(plan.Plan, "proxy_ports", lambda *_: (front, 0))
    run_init(
        tmp_path,
        "--secure",
        "--nodes",
        1,
        "--proxy",
        name,
        "--names",
        "kv.test",
        "--port",
        http,
        "--health-port",
        health,
        "--raft-port",
        raft,
    )
    (tmp_path / "logs").mkdir()
    top = write_public_certificate(tmp_path, "kv.test")
    for suffix in ("crt", "key"):
        shutil.copy(tmp_path / f"public.{suffix}", tmp_path / f"proxy.{suffix}")
    (tmp_path / "both.crt").write_bytes((tmp_path / "ca.crt").read_bytes() + top)
    file = tmp_path / PROXY_FILES[name]
    file.write_text(file.read_text().replace("ca.crt", "both.crt").replace("localhost", "kv.test"))
    for port, trusted in ((front, top), (health, (tmp_path / "both.crt").read_bytes())):
        monkeypatch.setitem(CONTEXTS, port, ssl.create_default_context(cadata=trusted.decode()))
        CONTEXTS[port].check_hostname = False  # the test connects to 127.0.0.1
    public = {
        f"DENGINE__TLS__{name}": value
        for name, value in {
            "CERTIFICATE": "public.crt",
            "KEY": "public.key",
            "PEER_CERTIFICATE": "n1.crt",
            "PEER_KEY": "n1.key",
        }.items()
    }
    with proxy(name, tmp_path, front):
        for settings in ({}, public):
            with running_node(
                [sys.executable, "-m", "dengine", "serve", "n1.toml"], tmp_path, health, settings
            ):
                eventually(
                    "the proxy reaches the node",
                    lambda: request(front, "GET", "/openapi.json").status == 200,
                    WAIT_S,
                )
