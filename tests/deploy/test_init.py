"""Tests for `dengine init`, which run the commands found in the generated files.

The tests need no container engine or systemd. They run each command in a temporary directory with
the environment that the file specifies, and override ports and paths through environment variables.
Each file is also validated by its own tool, if that is installed.
"""

from __future__ import annotations

import os
import pty
import re
import shlex
import socket
import subprocess
import sys
import tomllib
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import yaml

from dengine._system.readiness import is_readable
from dengine.cli.deploy import program, templates
from dengine.config import load, loads
from dengine.errors import ConfigError
from tests.cli.invoke import OLD_CLICK
from tests.cli.invoke import dengine as cli
from tests.support.cluster import ROOT, eventually, free_ports, request
from tests.support.deployments import (
    WAIT_S,
    init,
    loopback_overrides,
    printed_commands,
    run_init,
    running_node,
    three_ports,
)
from tests.support.fake_systemd import Manager
from tests.support.proxies import proxies
from tests.support.requirements import needs_program
from tests.support.requirements import program as installed

DENGINE = f"{shlex.quote(sys.executable)} -m dengine"
# The choices, as click spells them in a usage error.
STRATEGIES = "'DiskFirst', 'MemFirst'" if OLD_CLICK else "'diskfirst', 'memfirst'"


# ----------------------------------------------------------------------------------- local cluster
@pytest.mark.parametrize("more", [[], ["--secure"]], ids=["open", "secure"])
@pytest.mark.long
def test_printed_commands_start_three_nodes(tmp_path: Path, more: list[object]) -> None:
    """Run the printed commands verbatim and in order."""
    flags = [*three_ports(), *more]
    change_directory, start, *checks = printed_commands(run_init(tmp_path / "my nodes", *flags))
    health = int(str(flags[3])) + 2
    with running_node(f"{change_directory} && exec {start}", tmp_path, health):
        eventually(
            "it is ready", lambda: "[cluster] ready" in (tmp_path / "log").read_text(), WAIT_S
        )
        output = [
            subprocess.run(
                f"{change_directory} && {each}",
                shell=True,
                cwd=tmp_path,
                text=True,
                capture_output=True,
                env={**os.environ, "PYTHONPATH": str(ROOT)},
                timeout=WAIT_S,
            )
            for each in checks
        ]
    assert [done.returncode for done in output] == [0] * (3 if more else 2), output
    assert output[-1].stdout == "hello"
    assert sorted(path.name for path in (tmp_path / "my nodes" / "db").iterdir()) == [
        "n1",
        "n2",
        "n3",
    ]


def test_init_prompts_in_a_terminal(tmp_path: Path) -> None:
    controller, terminal = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "dengine", "init"],
        cwd=tmp_path,
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        start_new_session=True,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    os.close(terminal)
    os.write(controller, b"kubernetes\n4\n5\nmemfirst\n")
    output = b""
    with suppress(OSError):  # Linux reports that the terminal was closed, but gVisor does not
        while (is_running := process.poll() is None) or is_readable(controller):
            if is_readable(controller, 0.05 * is_running):
                output += os.read(controller, 4096)
    assert process.wait(WAIT_S) == 0, output
    os.close(controller)
    assert b"'4' is not one of" in output
    text = (tmp_path / "kubernetes.yaml").read_text()
    assert "replicas: 5" in text
    assert 'strategy = "MemFirst"' in text


# ------------------------------------------------------------------------------ systemd
@pytest.mark.long
def test_service_notifies_systemd(tmp_path: Path) -> None:
    """Run the unit's ExecStart command with a fake notification socket."""
    http, health = free_ports(2)
    run_init(
        tmp_path,
        "--for",
        "systemd",
        "--nodes",
        1,
        "--port",
        http,
        "--health-port",
        health,
        "--data",
        tmp_path / "data",
        "--program",
        "/usr/bin/dengine",
    )
    unit = (tmp_path / "dengine@.service").read_text()
    found = re.search("^ExecStart=(.+)$", unit, re.MULTILINE)
    assert found
    command = (
        found[1]
        .replace("%i", "n1")
        .replace("/etc/dengine", str(tmp_path))
        .replace("/usr/bin/dengine", DENGINE)
    )
    assert f"ReadWritePaths={tmp_path}/data" in unit
    manager = Manager(str(tmp_path / "notify"))
    with running_node(
        f"exec {command}",
        tmp_path,
        health,
        {"NOTIFY_SOCKET": manager.name, "WATCHDOG_USEC": "100000"},
    ) as process:
        for line in ("READY=1", "STATUS=leader", "WATCHDOG=1"):
            manager.wait(line)
        process.terminate()
        assert process.wait(WAIT_S) == 0
    assert "STOPPING=1" in manager.read()
    manager.socket.close()


@needs_program("systemd-analyze")
def test_unit_allows_the_system_calls_of_the_core(tmp_path: Path) -> None:
    def calls(*groups: str) -> set[str]:
        command = ["systemd-analyze", "syscall-filter", *groups]
        names = {*re.findall(r"^    ([@\w-]+)$", subprocess.check_output(command, text=True), re.M)}
        return names.union(*(calls(name) for name in names if name[0] == "@"))

    run_init(tmp_path, "--hosts", "db1,db2,db3")
    [line] = re.findall(r"SystemCallFilter=(@.*)", (tmp_path / "dengine@.service").read_text())
    group, *allowed = line.split()
    core = ROOT / "dengine/_core"
    source = "".join(each.read_text() for each in core.rglob("*.h"))
    used = {*re.findall(r"(?:\b(\w+)\(|SYS_(\w+))", source)}
    names = {a or b for a, b in used} - {"getpagesize", "syscall"}  # functions of libc
    assert names & calls("@known") - calls(group) == {*allowed}


@needs_program("systemd-analyze")
def test_systemd_analyze_accepts_the_unit(tmp_path: Path) -> None:
    run_init(tmp_path, "--hosts", "db1,db2,db3", "--program", "/bin/true")
    done = subprocess.run(
        ["systemd-analyze", "verify", tmp_path / "dengine@n1.service"],
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("flags", [[], ["--program", "/usr/bin/dengine"]])
def test_admin_token_of_a_service_is_read_with_sudo(tmp_path: Path, flags: list[str]) -> None:
    output = run_init(tmp_path, "--for", "systemd", "--secure", "--force", *flags)
    (binary,) = re.findall(r"ExecStart=(\S+)", (tmp_path / "dengine@.service").read_text())
    readers = [each.split()[2:5] for each in printed_commands(output) if "admin.token" in each]
    assert readers == [["sudo", binary, "token"]]


def test_service_program_must_be_world_accessible(tmp_path: Path) -> None:
    assert program.is_world_accessible("/usr/bin/env")
    (tmp_path / "own").mkdir(mode=0o700)
    (tmp_path / "own" / "dengine").touch(0o755)
    assert not program.is_world_accessible(str(tmp_path / "own" / "dengine"))
    assert not program.is_world_accessible("/home/somebody/venv/bin/dengine")


# ------------------------------------------------------------------------------ containers


def arguments(output: list[str], folder: Path) -> list[str]:
    """Return the command line for a container whose entry point is `dengine`."""
    return [
        sys.executable,
        "-m",
        "dengine",
        *(word.replace("/etc/dengine", str(folder)) for word in output),
    ]


@pytest.mark.long
def test_kubernetes_pods_form_a_cluster(tmp_path: Path) -> None:
    run_init(tmp_path, "--for", "kubernetes", "--name", "shop", "--insecure")
    parts: dict[str, Any] = {
        f"{part['kind']} {part['metadata']['name']}": part
        for part in yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
    }
    pods = parts["StatefulSet shop"]["spec"]
    names = [f"shop-{pods['ordinals']['start'] + i}" for i in range(pods["replicas"])]
    settings = parts["ConfigMap shop"]["data"]["node.toml"]
    (container,) = pods["template"]["spec"]["containers"]
    assert all(f'"{name}.{pods["serviceName"]}:9081"' in settings for name in names)
    assert parts[f"Service {pods['serviceName']}"]["spec"]["clusterIP"] == "None"
    for part in parts.values():
        selector = part["spec"].get("selector", {}) if "spec" in part else {}
        assert selector.get("matchLabels", selector).items() <= (
            pods["template"]["metadata"]["labels"].items()
        )
    ports = [free_ports(3) for _ in names]
    with ExitStack() as pod:
        overrides = loopback_overrides(settings, tmp_path, ports)
        for name, own, environment in zip(names, ports, overrides, strict=True):
            pod.enter_context(
                running_node(
                    arguments(container["args"], tmp_path),
                    tmp_path,
                    own[1],
                    {**environment, "HOSTNAME": name},
                )
            )
        probe = container["readinessProbe"]["httpGet"]["path"]
        for i, own in enumerate(ports, 1):
            eventually(
                "the pod is ready",
                lambda own=own: request(own[1], "GET", probe).status == 200,
                WAIT_S,
            )
            assert (
                request(own[1], "GET", container["livenessProbe"]["httpGet"]["path"]).json[
                    "node_id"
                ]
                == i
            )


def test_pods_start_together_and_are_updated_as_documented(tmp_path: Path) -> None:
    run_init(tmp_path, "--for", "kubernetes")
    *_, stateful = yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
    assert stateful["spec"]["podManagementPolicy"] == "Parallel", "it is immutable"
    assert "updateStrategy" not in stateful["spec"], "applying it would undo a patch to OnDelete"


def test_pod_serves_until_it_has_left_the_service(tmp_path: Path) -> None:
    run_init(tmp_path, "--for", "kubernetes")
    *_, stateful = yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
    pod = stateful["spec"]["template"]["spec"]
    command, seconds = pod["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
    assert command == "sleep"
    assert 0 < int(seconds) <= pod["terminationGracePeriodSeconds"] - 20, "a node needs 20 s"


@pytest.mark.long
def test_compose_service_passes_its_health_check(tmp_path: Path) -> None:
    run_init(tmp_path, "--for", "compose", "--force", "--insecure")
    project = yaml.safe_load((tmp_path / "compose.yaml").read_text())
    assert {*project["services"]} == {*project["volumes"]} == {"n1", "n2", "n3"}
    service = project["services"]["n2"]
    assert "./node.toml:/etc/dengine/node.toml:ro" in service["volumes"]
    settings = (tmp_path / "node.toml").read_text()
    assert '"n2:9081"' in settings
    assert (tmp_path / "node.toml").stat().st_mode & 0o777 == 0o644, "user 10001 must read it"
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    ports = [free_ports(3)]
    (environment,) = loopback_overrides(settings, tmp_path, ports)
    environment |= {
        "DENGINE__CLUSTER__DB_ROOT_DIR": str(tmp_path / "volume"),
        "HOSTNAME": service["hostname"].replace("2", "1"),
    }
    with running_node(arguments(service["command"], tmp_path), tmp_path, ports[0][1], environment):
        check = [word.replace("10001", str(ports[0][1])) for word in service["healthcheck"]["test"]]
        done = subprocess.run(
            arguments(check[2:], tmp_path),
            capture_output=True,
            text=True,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            timeout=WAIT_S,
        )
        assert (done.returncode, check[:2]) == (0, ["CMD", "dengine"]), done


@pytest.mark.parametrize(("name", "why"), [("web-0", "ends in 0"), ("web", "not end in a number")])
def test_hostname_without_a_node_id_is_rejected(
    name: str, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOSTNAME", name)
    done = cli("serve", "--config-path", ROOT / "config/n1.toml", "--node-id", "hostname")
    assert done.exit_code == 2
    assert name in done.stderr
    assert why in done.stderr


# ------------------------------------------------------------------------------ proxies
def test_generated_proxy_configs_match_the_shipped_ones(tmp_path: Path) -> None:
    """The shipped files are tested in test_proxies.py."""
    run_init(tmp_path, "--proxy", "nginx", "--proxy", "haproxy", "--force")
    for name in ("nginx.conf", "haproxy.cfg"):
        shipped = (ROOT / "config" / name).read_text().replace("config/", "")
        assert (tmp_path / name).read_text() == shipped


@proxies
def test_proxy_config_for_remote_hosts_is_valid(name: str, tmp_path: Path) -> None:
    check = {
        "nginx": ["-t", "-e", "stderr", "-p", ".", "-c", "nginx.conf"],
        "haproxy": ["-c", "-f", "haproxy.cfg"],
    }[name]
    binary = installed(name)
    hosts = ["10.0.0.1", "10.0.0.2", "[fd00::3]", "10.0.0.4", "10.0.0.5"]
    run_init(tmp_path, "--hosts", ",".join(hosts), "--proxy", name, "--port", 80)
    text = (tmp_path / check[-1]).read_text()
    assert all(
        f"server {'' if name == 'nginx' else f'n{i} '}{host}:80 " in text
        for i, host in enumerate(hosts, 1)
    )
    assert "127.0.0.1" not in text
    (tmp_path / "logs").mkdir()
    done = subprocess.run(
        [binary, *check], cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S
    )
    assert done.returncode == 0, done.stderr


@needs_program("haproxy")
def test_haproxy_starts_although_a_host_name_is_gone(tmp_path: Path) -> None:
    hosts = "10.0.0.1,10.0.0.2,10.0.0.3"
    run_init(tmp_path, "--hosts", hosts, "--proxy", "haproxy", "--etcd-port", 2379)
    config = tmp_path / "haproxy.cfg"
    config.write_text(config.read_text().replace("10.0.0.3", "x" * 64))  # too long for a query
    done = subprocess.run(
        [installed("haproxy"), "-c", "-f", config], capture_output=True, text=True, timeout=WAIT_S
    )
    assert done.returncode == 0, done.stderr
    assert "etcd/n3" in done.stderr, "it must warn"


# ----------------------------------------------------------------------------------- documentation
def test_documented_commands_match_the_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a code block, the lines after `dengine init` must be commands that it prints."""
    page = "".join(
        (ROOT / "docs" / f"{name}.md").read_text() for name in ("install", "deploy", "security")
    )
    blocks = re.findall(r"```sh\n(dengine init .+)\n((?:.+\n)*)```", page)
    assert len(blocks) == 6
    for i, (command, then) in enumerate(blocks):
        (tmp_path / str(i)).mkdir()
        monkeypatch.chdir(tmp_path / str(i))
        output = run_init(Path("."), *shlex.split(command)[2:], "--force")
        output = output.replace(DENGINE, "dengine")
        assert {*then.splitlines()} <= {*printed_commands(output)}, output


# ----------------------------------------------------------------------------------- invalid input
@pytest.mark.parametrize(
    ("flags", "expected"),
    [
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
        ("--strategy none", f"is not one of {STRATEGIES}"),
    ],
)
def test_invalid_flags_are_reported_before_anything_is_written(
    flags: str, expected: str, tmp_path: Path
) -> None:
    result = init(tmp_path / "new", "--force", *shlex.split(flags))
    assert (result.exit_code, result.stdout) == (2, "")
    assert expected in " ".join(result.stderr.split())
    assert not (tmp_path / "new").exists()


def test_port_conflict_suggests_free_ports(tmp_path: Path) -> None:
    http, health, raft = free_ports(3)
    flags = ["--port", http, "--health-port", health, "--raft-port", raft, "--nodes", 1]
    with socket.create_server(("127.0.0.1", health)):
        refused = init(tmp_path / "new", *flags)
        assert f"port {health} of this machine is in use" in refused.stderr
        assert not (tmp_path / "new").exists()
        proposed = re.search(r"--port \d+ --health-port \d+ --raft-port \d+", refused.stderr)
        assert proposed
        run_init(tmp_path / "new", "--nodes", 1, *proposed[0].split())
        run_init(tmp_path / "forced", "--force", *flags)


def test_existing_files_are_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "n2.toml").write_text("mine")
    result = init(tmp_path, *three_ports())
    assert result.exit_code == 2
    assert f"n2.toml: already in {tmp_path}" in result.stderr
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]
    run_init(tmp_path, "--force")
    assert load(tmp_path / "n2.toml").cluster.node_id == 2


def test_files_are_written_all_or_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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
    with pytest.raises(ConfigError, match=r"old/new: Not a directory.*choose a writable directory"):
        templates.write(str(tmp_path / "old" / "new"), {"first": "1"}, force=False)


def test_each_node_listens_on_its_own_loopback_address(tmp_path: Path) -> None:
    hosts = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
    output = run_init(tmp_path, "--hosts", ",".join(hosts), "--for", "local", "--force")
    assert [load(tmp_path / f"n{i}.toml").http.host for i in (1, 2, 3)] == hosts
    assert "get greeting --endpoint http://127.0.0.11:8081," in output
    assert "export DENGINE_HEALTH=http://127.0.0.11:10001,http://127.0.0.12:10001," in output


def test_etcd_ports(tmp_path: Path) -> None:
    run_init(tmp_path, "--etcd-port", 2371, "--force")
    etcd = load(tmp_path / "n2.toml").etcd
    assert (etcd.port, etcd.client_urls[2]) == (2372, "http://127.0.0.1:2373")
    run_init(tmp_path, "--etcd-port", 2379, "--hosts", "a,b,c", "--force")
    etcd = load(tmp_path / "n2.toml").etcd
    assert (etcd.port, etcd.client_urls) == (2379, ())
    assert "over gRPC and JSON" in (tmp_path / "n2.toml").read_text()
    assert "it is also" in init(tmp_path, "--etcd-port", 8082).stderr


@pytest.mark.parametrize("name", ["no", "null", "y"])
def test_names_remain_strings_in_yaml(name: str, tmp_path: Path) -> None:
    run_init(
        tmp_path,
        "--for",
        "kubernetes",
        "--for",
        "compose",
        "--name",
        name,
        "--image",
        "1.10",
        "--secure",
        "--force",
    )
    project = yaml.safe_load((tmp_path / "compose.yaml").read_text())
    assert project["name"] == name
    assert {service["image"] for service in project["services"].values()} == {"1.10"}
    parts = list(yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text()))
    assert {part["metadata"]["name"] for part in parts} == {name, f"{name}-nodes"}
    assert {part["metadata"]["labels"]["app.kubernetes.io/instance"] for part in parts} == {name}
    pod = parts[-1]["spec"]["template"]["spec"]
    assert (pod["containers"][0]["image"], pod["volumes"][0]["configMap"]) == (
        "1.10",
        {"name": name},
    )


@pytest.mark.parametrize(("kind", "file"), [("nginx", "nginx.conf"), ("haproxy", "haproxy.cfg")])
def test_proxy_keeps_host_names_and_avoids_used_ports(kind: str, file: str, tmp_path: Path) -> None:
    hosts = ["n1.east", "any1.n2.west", "LISTEN"]
    run_init(
        tmp_path,
        "--hosts",
        ",".join(hosts),
        "--proxy",
        kind,
        "--port",
        8080,
        "--health-port",
        8090,
        "--etcd-port",
        2379,
    )
    text = (tmp_path / file).read_text()
    for port in (8080, 2379):
        assert {*re.findall(rf"(\S+):{port} ", text)} == {*hosts}
    fronts = {*map(int, re.findall(r"0\.0\.0\.0:(\d+)", text))}
    assert len(fronts - {8080, 8090, 2379}) == 2


def test_containers_get_the_chosen_ports(tmp_path: Path) -> None:
    run_init(
        tmp_path, "--for", "kubernetes", "--port", 443, "--health-port", 444, "--raft-port", 445
    )
    settings, service, _, _, pods = yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
    node = loads(settings["data"]["node.toml"], "node.toml", {"cluster.node_id": 3})
    assert (node.http.port, node.http.health_port, node.cluster.listen_address) == (
        443,
        444,
        "[::]:445",
    )
    pod = pods["spec"]["template"]["spec"]
    assert [port["containerPort"] for port in pod["containers"][0]["ports"]] == [443, 445, 444]
    assert service["spec"]["ports"][0]["port"] == 443
    assert pod["securityContext"]["sysctls"]
    output = init(tmp_path, "--for", "compose", "--raft-port", 7000, "--program", "/x", "--force")
    assert '"n3:7000"' in (tmp_path / "node.toml").read_text()
    assert "--program has no effect" in output.stderr


@pytest.mark.parametrize(
    ("flags", "lines"),
    [
        ("--data /home/ann/db", ["ProtectHome=tmpfs", "BindPaths=/home/ann/db"]),
        ("--data /srv/../root/db", ["ProtectHome=tmpfs", "BindPaths=/root/db"]),
        ("--data /var/tmp/db", ["ProtectHome=yes", "BindPaths=/var/tmp/db"]),
        (
            "--data /homes",
            ["ProtectHome=yes", "RequiresMountsFor=/homes", "CapabilityBoundingSet="],
        ),
        ("--port 443", ["AmbientCapabilities=CAP_NET_BIND_SERVICE"]),
    ],
)
def test_unit_permits_the_chosen_paths_and_ports(
    flags: str, lines: list[str], tmp_path: Path
) -> None:
    run_init(tmp_path, "--hosts", "a,b,c", *flags.split())
    assert {*lines} <= {*(tmp_path / "dengine@.service").read_text().splitlines()}


def test_only_unusable_certificates_are_replaced(tmp_path: Path) -> None:
    def contents() -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in tmp_path.iterdir()}

    run_init(tmp_path, "--hosts", "a,typo,c", "--insecure")
    before = contents()
    assert init(tmp_path, "--hosts", "a,typo,c", "--secure").exit_code == 2
    assert contents() == before
    run_init(tmp_path, "--hosts", "a,typo,c", "--secure", "--force")
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("*.key")} == {0o600}
    (tmp_path / "n3.key").unlink()
    before = contents()
    run_init(tmp_path, "--hosts", "a,b,c", "--secure", "--force")
    assert {
        name
        for name, text in contents().items()
        if text != before.get(name) and not name.endswith((".toml", ".sh"))
    } == {"n2.crt", "n2.key", "n3.crt", "n3.key"}


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("source", ["", "checkout", "a.whl", "git+https://example.org/d@1f"])
def test_service_is_never_installed_by_name(tmp_path, monkeypatch, source, is_local):
    (tmp_path / "checkout").mkdir()
    (tmp_path / "a.whl").touch()
    origin = str(tmp_path / source) if source in ("checkout", "a.whl") else source
    monkeypatch.setattr(program, "origin", lambda: origin)
    monkeypatch.setattr(program, "INSTALLED", str(tmp_path / "missing"))
    before, files, commands = program.installation(program.INSTALLED, is_local=is_local)
    [package] = [each.split()[-1] for each in commands if "pip install" in each]
    if before:
        assert (files, package) == ([program.WHEEL], f"./{program.WHEEL}")
    else:
        assert package == (f"./{source}" if files else origin)
    assert bool(before) == (not source or (source == "checkout" and not is_local))


def test_containers_publish_the_etcd_port(tmp_path):
    done = cli("init", tmp_path, "--for", "kubernetes", "--for", "compose", "--etcd-port", "2379")
    assert done.exit_code == 0, done.output
    settings, service, *_ = yaml.safe_load_all((tmp_path / "kubernetes.yaml").read_text())
    assert {"name": "etcd", "port": 2379, "targetPort": "etcd"} in service["spec"]["ports"]
    for text in (settings["data"]["node.toml"], (tmp_path / "node.toml").read_text()):
        assert tomllib.loads(text)["etcd"] == {"port": 2379}
    services = yaml.safe_load((tmp_path / "compose.yaml").read_text())["services"]
    assert "127.0.0.1:2380:2379" in services["n2"]["ports"]


@pytest.mark.parametrize(
    ("target", "addresses"),
    [
        ("compose", "https://127.0.0.1:2379, https://127.0.0.1:2380, https://127.0.0.1:2381"),
        ("kubernetes", "dengine.NAMESPACE.svc"),
    ],
)
def test_files_tell_outside_etcd_clients_how_to_connect(tmp_path, target, addresses):
    file = tmp_path / f"{target}.yaml"
    run_init(tmp_path, "--for", target, "--etcd-port", 2379, "--force")
    assert addresses in file.read_text()
    assert "`use_proxies: true`" in file.read_text()
    run_init(tmp_path, "--for", target, "--force")
    assert "etcd" not in file.read_text()
