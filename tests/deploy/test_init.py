"""`dengine init`: what it writes is run as the files say, by the commands that they have.

There is no container engine and no systemd here. Their commands are run in a folder: with the
environment that the files name, and with other ports and folders, which the environment overrides.
Each file is read by its own tool where that is installed.
"""
from __future__ import annotations

import json
import os
import pty
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner, Result

from dengine._deploy import program, templates
from dengine.cli import root
from dengine.config import load, loads
from dengine.errors import ConfigError
from tests.support.cluster import ROOT, eventually, free_ports, request
from tests.support.fake_systemd import Manager

WAIT_S = 20.0
SBIN = "/usr/sbin:/usr/bin:/usr/local/sbin"
HERE = f"{shlex.quote(sys.executable)} -m dengine"


def init(*arguments: object) -> Result:
    result = CliRunner().invoke(root, ["init", *map(str, arguments)])
    assert not result.exception or isinstance(result.exception, SystemExit), result.exception
    return result


def written(folder: Path, *arguments: object) -> str:
    """What it says."""
    result = init(folder, *arguments)
    assert result.exit_code == 0, result.output
    return result.stdout


def commands(said: str) -> list[str]:
    return [line.strip() for line in said.splitlines() if line.startswith("    ")]


def three_ports() -> list[object]:
    """Flags for ports that have two more free ones behind each: then only the folder is refused."""
    while True:
        http, health, raft = free_ports(3)
        flags = ["--port", http, "--health-port", health, "--raft-port", raft]
        if "/dev/null" in init("/dev/null/x", *flags).stderr:
            return flags


@contextmanager
def running(command: str | list[str], folder: Path, health: int,
            environment: Mapping[str, str] = {}) -> Iterator[subprocess.Popen[bytes]]:
    """Until its health port answers; it is ended as a service manager does."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith("DENGINE")}
    with (folder / "log").open("ab") as log:
        process = subprocess.Popen(
            command, shell=isinstance(command, str), cwd=folder, stdin=subprocess.DEVNULL,
            stdout=log, stderr=log, start_new_session=True,
            env={**kept, "PYTHONPATH": str(ROOT), **environment})
    try:
        eventually("it answers", lambda: process.poll() is not None or request(
            health, "GET", "/health").status, WAIT_S)
        assert process.poll() is None, (folder / "log").read_text()
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
        try:
            process.wait(WAIT_S)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


# ------------------------------------------------------------------------------ on this machine
@pytest.mark.parametrize("more", [[], ["--secure"]], ids=["open", "secure"])
def test_what_it_says_leads_to_three_nodes(tmp_path: Path, more: list[object]) -> None:
    """Each command as it stands there, in an order that a person would take."""
    flags = [*three_ports(), *more]
    go, start, *tries = commands(written(tmp_path / "my nodes", *flags))
    health = int(str(flags[3])) + 2
    with running(f"{go} && exec {start}", tmp_path, health):
        said = [subprocess.run(each, shell=True, cwd=tmp_path, text=True, capture_output=True,
                               env={**os.environ, "PYTHONPATH": str(ROOT)}, timeout=WAIT_S)
                for each in tries]
    assert [done.stdout for done in said] == ["1\n", "hello"], said
    assert sorted(path.name for path in (tmp_path / "my nodes" / "db").iterdir()) == [
        "n1", "n2", "n3"]


def test_it_asks_in_a_terminal(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    process = subprocess.Popen([sys.executable, "-m", "dengine", "init"], cwd=tmp_path,
                               stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True,
                               env={**os.environ, "PYTHONPATH": str(ROOT)})
    os.close(theirs)
    os.write(ours, b"kubernetes\n4\n5\nmemfirst\n")
    said = b""

    def read() -> None:
        nonlocal said
        try:
            while more := os.read(ours, 4096):
                said += more
        except OSError:                         # the terminal is closed
            pass

    reader = threading.Thread(target=read)
    reader.start()
    assert process.wait(WAIT_S) == 0, said
    reader.join()
    os.close(ours)
    assert b"'4' is not one of" in said
    text = (tmp_path / "kubernetes.yaml").read_text()
    assert "replicas: 5" in text
    assert 'strategy = "MemFirst"' in text


# ------------------------------------------------------------------------------ systemd
def test_the_service_speaks_with_systemd(tmp_path: Path) -> None:
    """ExecStart, as it stands in the unit, with the socket of a manager."""
    http, health = free_ports(2)
    written(tmp_path, "--for", "systemd", "--nodes", 1, "--port", http, "--health-port", health,
            "--data", tmp_path / "data", "--program", "/usr/bin/dengine")
    unit = (tmp_path / "dengine@.service").read_text()
    found = re.search("^ExecStart=(.+)$", unit, re.MULTILINE)
    assert found
    command = found[1].replace("%i", "n1").replace("/etc/dengine", str(tmp_path)).replace(
        "/usr/bin/dengine", HERE)
    assert f"ReadWritePaths={tmp_path}/data" in unit
    manager = Manager(str(tmp_path / "notify"))
    with running(f"exec {command}", tmp_path, health, {
            "NOTIFY_SOCKET": manager.name, "WATCHDOG_USEC": "100000"}) as process:
        for line in ("READY=1", "STATUS=leader", "WATCHDOG=1"):
            manager.wait(line)
        process.terminate()
        assert process.wait(WAIT_S) == 0
    assert "STOPPING=1" in manager.read()
    manager.socket.close()


def test_the_unit_is_good(tmp_path: Path) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd-analyze is not installed")
    written(tmp_path, "--hosts", "db1,db2,db3", "--program", "/bin/true")
    done = subprocess.run(["systemd-analyze", "verify", tmp_path / "dengine@n1.service"],
                          capture_output=True, text=True, timeout=WAIT_S)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_service_is_given_a_program_that_it_may_read(tmp_path: Path) -> None:
    assert program.is_world_accessible("/usr/bin/env")
    (tmp_path / "own").mkdir(mode=0o700)
    (tmp_path / "own" / "dengine").touch(0o755)
    assert not program.is_world_accessible(str(tmp_path / "own" / "dengine"))
    assert not program.is_world_accessible("/home/somebody/venv/bin/dengine")


# ------------------------------------------------------------------------------ containers
def elsewhere(settings: str, folder: Path, ports: list[list[int]]) -> list[dict[str, str]]:
    """For each container what makes its file fit to loopback and a folder of its own."""
    (folder / "node.toml").write_text(settings)
    members = [{"id": i, "address": f"127.0.0.1:{raft}"} for i, (_, _, raft) in enumerate(ports, 1)]
    return [{"DENGINE__HTTP__HOST": "127.0.0.1", "DENGINE__HTTP__PORT": str(http),
             "DENGINE__HTTP__HEALTH_PORT": str(health),
             "DENGINE__CLUSTER__LISTEN_ADDRESS": f"127.0.0.1:{raft}",
             "DENGINE__CLUSTER__INITIAL_CLUSTER": json.dumps(members),
             "DENGINE__CLUSTER__DB_ROOT_DIR": f"{folder}/{http}"} for http, health, raft in ports]


def arguments(said: list[str], folder: Path) -> list[str]:
    """Of the entry point, `dengine`."""
    return [sys.executable, "-m", "dengine",
            *(word.replace("/etc/dengine", str(folder)) for word in said)]


def test_the_pods_of_kubernetes(tmp_path: Path) -> None:
    written(tmp_path, "--for", "kubernetes", "--name", "shop")
    parts: dict[str, Any] = {f"{part['kind']} {part['metadata']['name']}": part for part in
                             yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())}
    pods = parts["StatefulSet shop"]["spec"]
    names = [f"shop-{pods['ordinals']['start'] + i}" for i in range(pods["replicas"])]
    settings = parts["ConfigMap shop"]["data"]["node.toml"]
    (container,) = pods["template"]["spec"]["containers"]
    assert all(f'"{name}.{pods["serviceName"]}:9081"' in settings for name in names)
    assert parts[f"Service {pods['serviceName']}"]["spec"]["clusterIP"] == "None"
    for part in parts.values():
        selector = part["spec"].get("selector", {}) if "spec" in part else {}
        assert selector.get("matchLabels", selector).items() <= (
            pods["template"]["metadata"]["labels"].items())
    ports = [free_ports(3) for _ in names]
    with ExitStack() as pod:
        for name, own, environment in zip(names, ports, elsewhere(settings, tmp_path, ports),
                                          strict=True):
            pod.enter_context(running(arguments(container["args"], tmp_path), tmp_path, own[1],
                                      {**environment, "HOSTNAME": name}))
        probe = container["readinessProbe"]["httpGet"]["path"]
        for i, own in enumerate(ports, 1):
            eventually("it is ready", lambda own=own: request(
                own[1], "GET", probe).status == 200, WAIT_S)
            assert request(own[1], "GET", container["livenessProbe"]["httpGet"]["path"]
                           ).json["node_id"] == i


def test_the_services_of_compose(tmp_path: Path) -> None:
    written(tmp_path, "--for", "compose", "--force")
    project = yaml.safe_load((tmp_path / "compose.yaml").read_text())
    assert {*project["services"]} == {*project["volumes"]} == {"n1", "n2", "n3"}
    service = project["services"]["n2"]
    assert "./node.toml:/etc/dengine/node.toml:ro" in service["volumes"]
    settings = (tmp_path / "node.toml").read_text()
    assert '"n2:9081"' in settings
    assert (tmp_path / "node.toml").stat().st_mode & 0o777 == 0o644, "the user 10001 reads it"
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    ports = [free_ports(3)]
    (environment,) = elsewhere(settings, tmp_path, ports)
    environment |= {"DENGINE__CLUSTER__DB_ROOT_DIR": str(tmp_path / "volume"),
                    "HOSTNAME": service["hostname"].replace("2", "1")}
    with running(arguments(service["command"], tmp_path), tmp_path, ports[0][1], environment):
        check = [word.replace("10001", str(ports[0][1])) for word in service["healthcheck"]["test"]]
        done = subprocess.run(arguments(check[2:], tmp_path), capture_output=True, text=True,
                              env={**os.environ, "PYTHONPATH": str(ROOT)}, timeout=WAIT_S)
        assert (done.returncode, check[:2]) == (0, ["CMD", "dengine"]), done


@pytest.mark.parametrize(("name", "why"), [("web-0", "ends in 0"), ("web", "not end in a number")])
def test_a_name_without_a_node(name: str, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOSTNAME", name)
    done = CliRunner().invoke(root, ["serve", "--config-path", str(ROOT / "config/n1.toml"),
                                     "--node-id", "hostname"])
    assert done.exit_code == 2
    assert name in done.stderr
    assert why in done.stderr


# ------------------------------------------------------------------------------ proxies
def test_proxies_are_the_shipped_ones(tmp_path: Path) -> None:
    """Those are tested in test_proxies.py."""
    written(tmp_path, "--proxy", "nginx", "--proxy", "haproxy", "--force")
    for name in ("nginx.conf", "haproxy.cfg"):
        shipped = (ROOT / "config" / name).read_text().replace("config/", "")
        assert (tmp_path / name).read_text() == shipped


@pytest.mark.parametrize(("name", "check"), [
    ("nginx", ["-t", "-e", "stderr", "-p", ".", "-c", "nginx.conf"]),
    ("haproxy", ["-c", "-f", "haproxy.cfg"])])
def test_proxies_before_other_machines(name: str, check: list[str], tmp_path: Path) -> None:
    binary = shutil.which(name, path=SBIN)
    if binary is None:
        missing = pytest.fail if os.environ.get("DENGINE_CI") == "1" else pytest.skip
        missing(f"{name} is not installed")
    hosts = ["10.0.0.1", "10.0.0.2", "[fd00::3]", "10.0.0.4", "10.0.0.5"]
    written(tmp_path, "--hosts", ",".join(hosts), "--proxy", name, "--port", 80)
    text = (tmp_path / check[-1]).read_text()
    assert all(f"server {'' if name == 'nginx' else f'n{i} '}{host}:80 " in text
               for i, host in enumerate(hosts, 1))
    assert "127.0.0.1" not in text
    (tmp_path / "logs").mkdir()
    done = subprocess.run([binary, *check], cwd=tmp_path, capture_output=True, text=True,
                          timeout=WAIT_S)
    assert done.returncode == 0, done.stderr


# ------------------------------------------------------------------------------ the page
def test_its_page_has_the_commands_that_it_prints(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """docs/install.md: what follows on `dengine init` in a block is what that says."""
    page = "".join((ROOT / "docs" / f"{name}.md").read_text()
                   for name in ("install", "deploy", "security"))
    blocks = re.findall(r"```sh\n(dengine init .+)\n((?:.+\n)*)```", page)
    assert len(blocks) == 6
    for i, (command, then) in enumerate(blocks):
        (tmp_path / str(i)).mkdir()
        monkeypatch.chdir(tmp_path / str(i))
        said = written(Path("."), *shlex.split(command)[2:], "--force").replace(HERE, "dengine")
        assert {*then.splitlines()} <= {*commands(said)}, said


# ------------------------------------------------------------------------------ what is refused
@pytest.mark.parametrize(("flags", "says"), [
    ("--nodes 4", "--nodes = 4: use 1, 3 or 5 (an even number"),
    ("--hosts a,b", "--nodes = 2"),
    ("--hosts a,b,a", "a:9081 is listed twice; list each host once"),
    ("--hosts a,b,'c d'", "--hosts = c d: must not contain a space"),
    ("--hosts a,b,c:x", "--hosts = c:x:"),
    ("--hosts a,b,127.0.0.1", "127.0.0.1 is a loopback address"),
    ("--hosts a,b,c --nodes 5", "omit --nodes"),
    ("--hosts a,b,c --for compose", "omit --hosts"),
    ("--name 'my shop'", "--name = my shop: must not contain a space"),
    ("--data 'a\nb'", "must not contain control characters"),
    ("--name Shop --for kubernetes", "--name = Shop: containers are named after it"),
    ("--image 'a b' --for compose", "--image = a b"),
    ("--port 65534", "--port = 65536: use a port"),
    ("--port 9000 --raft-port 9001", "it is also --raft-port of node 1"),
    ("--for local --for systemd", "choose one"),
    ("--for systemd --program 'my dengine'", "--program = my dengine: a service needs"),
    ("--for systemd --data db", "--data = db: a service needs an absolute path"),
    ("--for kubernetes --proxy nginx", "uses a Service instead"),
    ("--nodes 0", "--nodes = 0"),
    ("--hosts a,b,-oProxyCommand", "neither a host name nor an IP address"),
    ("--hosts a,b,10.0.0.256 --secure", "neither a host name nor an IP address"),
    ("--hosts a,b,unix --proxy nginx", "reads that as a socket"),
    ("--names shop:443 --secure", "without ports"),
    ("--for systemd --program /home/ann/bin/dengine", "install dengine elsewhere"),
    ("--strategy none", "is not one of 'diskfirst', 'memfirst'"),
])
def test_a_mistake_is_named_before_anything_is_written(
        flags: str, says: str, tmp_path: Path) -> None:
    result = init(tmp_path / "new", "--force", *shlex.split(flags))
    assert (result.exit_code, result.stdout) == (2, "")
    assert says in " ".join(result.stderr.split())
    assert not (tmp_path / "new").exists()


def test_a_port_in_use(tmp_path: Path) -> None:
    """The ports that it proposes are free."""
    http, health, raft = free_ports(3)
    flags = ["--port", http, "--health-port", health, "--raft-port", raft, "--nodes", 1]
    with socket.create_server(("127.0.0.1", health)):
        refused = init(tmp_path / "new", *flags)
        assert f"port {health} of this machine is in use" in refused.stderr
        assert not (tmp_path / "new").exists()
        proposed = re.search(r"--port \d+ --health-port \d+ --raft-port \d+", refused.stderr)
        assert proposed
        written(tmp_path / "new", "--nodes", 1, *proposed[0].split())
        written(tmp_path / "forced", "--force", *flags)


def test_files_that_are_there_stay(tmp_path: Path) -> None:
    (tmp_path / "n2.toml").write_text("mine")
    result = init(tmp_path, *three_ports())
    assert result.exit_code == 2
    assert f"n2.toml: already in {tmp_path}" in result.stderr
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]
    written(tmp_path, "--force")
    assert load(tmp_path / "n2.toml").cluster.node_id == 2


def test_all_files_or_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "old").write_text("old")
    replace = os.replace

    def full(source: str, target: str) -> None:
        if target.endswith("third"):
            raise OSError(28, "No space left on device")
        replace(source, target)

    monkeypatch.setattr(os, "replace", full)
    with pytest.raises(ConfigError, match="No space left on device; nothing was written"):
        templates.write(str(tmp_path), {"first": "1", "second": "2", "third": "3"}, force=False)
    assert [path.name for path in tmp_path.iterdir()] == ["old"]
    with pytest.raises(ConfigError, match="choose a writable directory"):
        templates.write(str(tmp_path / "old" / "new"), {"first": "1"}, force=False)


def test_nodes_on_loopback_addresses_listen_on_their_own(tmp_path: Path) -> None:
    hosts = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
    said = written(tmp_path, "--hosts", ",".join(hosts), "--for", "local", "--force")
    assert [load(tmp_path / f"n{i}.toml").http.host for i in (1, 2, 3)] == hosts
    assert "get greeting --endpoint http://127.0.0.11:8081," in said
    assert "export DENGINE_HEALTH=http://127.0.0.11:10001,http://127.0.0.12:10001," in said


def test_ports_for_clients_of_etcd(tmp_path: Path) -> None:
    written(tmp_path, "--etcd-port", 2371, "--force")
    etcd = load(tmp_path / "n2.toml").etcd
    assert (etcd.port, etcd.client_urls[2]) == (2372, "http://127.0.0.1:2373")
    written(tmp_path, "--etcd-port", 2379, "--hosts", "a,b,c", "--force")
    etcd = load(tmp_path / "n2.toml").etcd
    assert (etcd.port, etcd.client_urls) == (2379, ())
    assert "it is also" in init(tmp_path, "--etcd-port", 8082).stderr
    assert "containers" in init(tmp_path, "--etcd-port", 2379, "--for", "compose").stderr


@pytest.mark.parametrize("name", ["no", "null", "y"])
def test_names_stay_text_in_yaml(name: str, tmp_path: Path) -> None:
    written(tmp_path, "--for", "kubernetes", "--for", "compose", "--name", name, "--image", "1.10",
            "--secure", "--force")
    project = yaml.safe_load((tmp_path / "compose.yaml").read_text())
    assert project["name"] == name
    assert {service["image"] for service in project["services"].values()} == {"1.10"}
    parts = list(yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text()))
    assert {part["metadata"]["name"] for part in parts} == {name, f"{name}-nodes"}
    assert {part["metadata"]["labels"]["app.kubernetes.io/instance"] for part in parts} == {name}
    pod = parts[-1]["spec"]["template"]["spec"]
    assert (pod["containers"][0]["image"], pod["volumes"][0]["configMap"]) == (
        "1.10", {"name": name})


@pytest.mark.parametrize(("kind", "file"), [("nginx", "nginx.conf"), ("haproxy", "haproxy.cfg")])
def test_a_proxy_keeps_host_names_and_avoids_ports(kind: str, file: str, tmp_path: Path) -> None:
    hosts = ["n1.east", "any1.n2.west", "LISTEN"]
    written(tmp_path, "--hosts", ",".join(hosts), "--proxy", kind, "--port", 8080, "--health-port",
            8090, "--etcd-port", 2379)
    text = (tmp_path / file).read_text()
    for port in (8080, 2379):
        assert {*re.findall(rf"(\S+):{port} ", text)} == {*hosts}
    fronts = {*map(int, re.findall(r"0\.0\.0\.0:(\d+)", text))}
    assert len(fronts - {8080, 8090, 2379}) == 2


def test_containers_get_the_chosen_ports(tmp_path: Path) -> None:
    written(tmp_path, "--for", "kubernetes", "--port", 443, "--health-port", 444,
            "--raft-port", 445)
    settings, service, _, _, pods = yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
    node = loads(settings["data"]["node.toml"], "node.toml", {"cluster.node_id": 3})
    assert (node.http.port, node.http.health_port, node.cluster.listen_address) == (
        443, 444, "[::]:445")
    pod = pods["spec"]["template"]["spec"]
    assert [port["containerPort"] for port in pod["containers"][0]["ports"]] == [443, 445, 444]
    assert service["spec"]["ports"][0]["port"] == 443
    assert pod["securityContext"]["sysctls"]
    said = init(tmp_path, "--for", "compose", "--raft-port", 7000, "--program", "/x", "--force")
    assert '"n3:7000"' in (tmp_path / "node.toml").read_text()
    assert "--program has no effect" in said.stderr


@pytest.mark.parametrize(("flags", "lines"), [
    ("--data /home/ann/db", ["ProtectHome=tmpfs", "BindPaths=/home/ann/db"]),
    ("--data /srv/../root/db", ["ProtectHome=tmpfs", "BindPaths=/root/db"]),
    ("--data /var/tmp/db", ["ProtectHome=yes", "BindPaths=/var/tmp/db"]),
    ("--data /homes", ["ProtectHome=yes", "RequiresMountsFor=/homes", "CapabilityBoundingSet="]),
    ("--port 443", ["AmbientCapabilities=CAP_NET_BIND_SERVICE"]),
])
def test_the_unit_allows_what_was_chosen(flags: str, lines: list[str], tmp_path: Path) -> None:
    written(tmp_path, "--hosts", "a,b,c", *flags.split())
    assert {*lines} <= {*(tmp_path / "dengine@.service").read_text().splitlines()}


def test_only_certificates_that_do_not_fit_are_replaced(tmp_path: Path) -> None:
    def contents() -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in tmp_path.iterdir()}

    written(tmp_path, "--hosts", "a,typo,c")
    before = contents()
    assert init(tmp_path, "--hosts", "a,typo,c", "--secure").exit_code == 2
    assert contents() == before
    written(tmp_path, "--hosts", "a,typo,c", "--secure", "--force")
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("*.key")} == {0o600}
    (tmp_path / "n3.key").unlink()
    before = contents()
    written(tmp_path, "--hosts", "a,b,c", "--secure", "--force")
    assert {name for name, text in contents().items()
            if text != before.get(name) and not name.endswith(".toml")} == {
        "n2.crt", "n2.key", "n3.crt", "n3.key"}
