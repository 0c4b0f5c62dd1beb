"""A node opens no unprotected port to other machines.

No test here listens off loopback. A port that is allowed there fails for another reason: this
machine lacks its address.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from pathlib import Path

import pytest

import dengine
from dengine import config
from dengine._node import ports
from dengine.errors import ConfigError
from tests.cli.invoke import dengine as cli
from tests.support.cluster import ROOT, Cluster, free_ports, request, shipped_with
from tests.support.engines import run

FAR = "192.0.2.7"
VARIABLE = "DENGINE__ACCESS__TRUSTED_NETWORK"
REFUSED = f"could read and change all data; .* set {VARIABLE}=true"
ALLOWED = f"this machine has no address {FAR}"
TLS = {"tls.certificate": "n1.crt", "tls.authority": "ca.crt"}
TOKENS = {"access.required": True}


def settings(directory: Path, hosts: list[str], more: Mapping[str, object] = {}) -> Path:
    """Write the file of the first of the members at `hosts`."""
    http, health, *raft = free_ports(2 + len(hosts))
    addresses = [f"{host}:{port}" for host, port in zip(hosts, raft, strict=True)]
    own = {
        "cluster.listen_address": addresses[0],
        "cluster.initial_cluster": [{"id": i, "address": a} for i, a in enumerate(addresses, 1)],
        "cluster.db_root_dir": str(directory / "db"),
        "http.port": http,
        "http.health_port": health,
    }
    (directory / "node.toml").write_text(shipped_with({**own, **more}))
    return directory / "node.toml"


@pytest.mark.parametrize(
    ("more", "for_clients", "for_peers"),
    [
        ({}, REFUSED, REFUSED),
        (TOKENS, ALLOWED, REFUSED),
        (TLS, REFUSED, ALLOWED),
        (TLS | TOKENS, ALLOWED, ALLOWED),
        (TLS | TOKENS | {"tls.mixed": True}, ALLOWED, REFUSED),
        (TLS | {"tls.client_certificates": "Required"}, ALLOWED, ALLOWED),
        ({"access.trusted_network": True}, ALLOWED, ALLOWED),
    ],
)
def test_each_port_needs_its_protection(
    tmp_path: Path, more: dict[str, object], for_clients: str, for_peers: str
) -> None:
    file = settings(tmp_path, [FAR, FAR])
    loaded = config.load(file, {"http.host": FAR, "etcd.port": 2379, **more})
    expected = dict.fromkeys(
        [*ports.http_ports(loaded), ports.engine_port(loaded, FAR, 1)], for_clients
    )
    assert len(expected) == 4
    for port, message in (expected | {ports.raft_port(loaded): for_peers}).items():
        with pytest.raises(ConfigError, match=message):
            run(ports.hold(port))


@pytest.mark.parametrize("command", [["serve"], ["config", "check"]], ids=" ".join)
@pytest.mark.parametrize(
    ("hosts", "more", "key"),
    [
        (["127.0.0.1"], {"http.host": FAR}, "http.host"),
        ([FAR, FAR], TOKENS, "cluster.listen_address"),
    ],
)
def test_commands_refuse_and_name_the_remedy(
    tmp_path: Path, command: list[str], hosts: list[str], more: dict[str, object], key: str
) -> None:
    done = cli(*command, settings(tmp_path, hosts, more), status=2)
    assert f"{key} = {FAR}: anyone who reaches" in done.stderr
    assert f"{VARIABLE}=true" in done.stderr
    assert not (tmp_path / "db").exists()


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
def test_wildcard_for_clients_is_refused_and_never_narrowed(tmp_path: Path, host: str) -> None:
    loaded = config.load(settings(tmp_path, ["127.0.0.1"], {"http.host": host}))
    with pytest.raises(ConfigError, match=REFUSED):
        ports.check_protection(loaded)


def test_image_needs_a_choice() -> None:
    file = ROOT / "config/container.toml"
    with pytest.raises(ConfigError, match=REFUSED):
        ports.check_protection(config.load(file))
    for name in (VARIABLE, "DENGINE__ACCESS__REQUIRED"):
        ports.check_protection(config.load(file, environ={name: "true"}))


def test_name_is_judged_by_all_its_addresses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = ["127.0.0.1"]

    async def found(_: str) -> list[str]:
        return addresses

    monkeypatch.setattr(ports, "addresses_of", found)
    port = ports.raft_port(config.load(settings(tmp_path, ["db1", "db2"])))
    [sock] = run(ports.hold(port))
    sock.close()
    addresses.append(FAR)
    with pytest.raises(ConfigError, match=REFUSED):
        run(ports.hold(port))


def test_check_refuses_a_name_that_does_not_resolve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*_: object) -> None:
        raise socket.gaierror

    loaded = config.load(settings(tmp_path, ["db1", "db2"]))
    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    with pytest.raises(ConfigError, match=REFUSED):
        ports.check_protection(loaded)


def test_raft_wildcard_means_loopback_only_if_all_members_are_there(tmp_path: Path) -> None:
    def host(hosts: list[str], *added: str, **more: object) -> str:
        members = [{"id": i, "address": f"{each}:908{i}"} for i, each in enumerate(hosts, 1)]
        own = {"cluster.listen_address": "0.0.0.0:9081", "cluster.initial_cluster": members}
        file = settings(tmp_path, hosts, own)
        return ports.raft_port(config.load(file, more), added).host

    assert host(["0.0.0.0", "0.0.0.0"]) == "127.0.0.1"
    assert host(["127.0.0.2", "localhost"]) == "127.0.0.2"
    assert host(["0.0.0.0", FAR]) == "0.0.0.0"
    assert host(["0.0.0.0"], f"{FAR}:9081") == "0.0.0.0"
    assert host(["0.0.0.0", "0.0.0.0"], **TLS) == "0.0.0.0"


@pytest.mark.long
def test_files_of_d_engine_form_a_cluster_on_loopback(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    for node in cluster.nodes.values():
        text = node.config.read_text()
        node.config.write_text(text.replace('address = "127.0.0.1:', 'address = "0.0.0.0:'))
        assert ports.raft_port(config.load(node.config)).host == "127.0.0.1"
    with cluster:
        assert request(cluster.nodes[1].http, "PUT", "/kv/k", b"v").status == 200
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.2", cluster.nodes[1].raft))


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("given", ["file", "Config", "directory"])
def test_every_engine_refuses_unless_it_has_the_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: str, shared: bool
) -> None:
    file = settings(tmp_path, ["127.0.0.1"] if given == "directory" else [FAR, FAR])
    where = {"file": file, "Config": config.load(file), "directory": tmp_path / "db"}[given]
    health = {"health_host": FAR, "health_port": 1} if given == "directory" else {}

    async def start() -> None:
        async with dengine.Engine.open(where, shared=shared, **health):
            pass

    for value, message in (("", REFUSED), ("false", REFUSED), ("true", ALLOWED)):
        monkeypatch.setenv(VARIABLE, value)
        with pytest.raises(ConfigError, match=message):
            run(start())
