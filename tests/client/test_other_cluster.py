"""A client keeps to the cluster that it has used, for as long as it can reach one of its nodes."""

import shutil
from contextlib import suppress

import pytest

from dengine import Client, errors
from tests.cli.invoke import dengine
from tests.client.simulation import PORT, Node, World
from tests.support.cluster import Cluster, request
from tests.support.proxies import proxies, proxy

ADDRESSES = [f"192.0.2.{n}:{PORT}" for n in (1, 2, 3)]


@pytest.fixture(autouse=True)
def _without_tracing(monkeypatch):
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)


def replace(world, number, *faults):
    """Give an address to the other cluster, and the faults to the remaining nodes."""
    world.set_fault(world.nodes[number - 1], "dead")
    world.owners[f"192.0.2.{number}"] = Node(world.other, 1)
    others = [node for node in world.nodes if node.id != number]
    for node, fault in zip(others, faults, strict=True):
        world.set_fault(node, fault)
    world.on_request = lambda *_: None


@pytest.mark.parametrize("number", [1, 2, 3])
@pytest.mark.parametrize("fault", [None, "slow", "no leader", "busy", "lossy"])
@pytest.mark.parametrize("timeout", [0.3, 6])
def test_client_that_reaches_one_of_its_nodes_uses_no_other(number, fault, timeout):
    world = World(number)
    with world.client_of(Client, ADDRESSES, timeout) as client:
        client.get("0")
        replace(world, number, "gone", fault)
        for key in range(1, 7):
            try:
                client.put(str(key), "")
            except errors.UnavailableError:
                assert fault or timeout < 1
            world.sleep(1)
    assert not world.other.applied
    assert fault or world.own.applied


@pytest.mark.parametrize("number", [1, 2, 3])
@pytest.mark.parametrize("fault", ["dead", "gone"])
@pytest.mark.parametrize("idle_s", [0, 60])
def test_client_continues_after_a_restore(number, fault, idle_s):
    world = World(number)
    with world.client_of(Client, ADDRESSES) as client:
        client.put("1", "")
        replace(world, number, fault, fault)
        world.sleep(idle_s)
        client.put("2", "")
        assert client.get("3") == b"3"
    assert world.other.applied == {"/kv/2": 1}


def test_calls_with_short_timeouts_continue_after_a_restore():
    world = World(1)
    with world.client_of(Client, ADDRESSES, 0.5) as client:
        client.put("1", "")
        replace(world, 1, "gone", "gone")
        while not world.other.applied:
            assert world.time < 1010
            with suppress(errors.UnavailableError):
                client.put("2", "")


def name_of(port, given="any"):
    return request(port, "GET", "/kv/k", headers={"Dengine-Cluster": given})


def test_node_names_its_cluster_and_refuses_requests_for_another(node_port):
    name = name_of(node_port).headers["Dengine-Cluster"]
    assert "Dengine-Cluster" not in name_of(node_port, name).headers
    assert name_of(node_port, f"00000000.{name}").headers["Dengine-Cluster"] == name
    for method, path in [("PUT", "/kv/stray"), ("DELETE", "/kv?prefix=s"), ("GET", "/watch")]:
        refused = request(node_port, method, path, headers={"Dengine-Cluster": "00000000"})
        assert (refused.status, refused.json["code"]) == (503, "other_cluster")
    assert request(node_port, "GET", "/kv/stray").status == 404


@pytest.fixture(scope="module")
def twins(tmp_path_factory):
    """Two clusters with the same name and node IDs, and so with the same cluster ID."""
    with (
        Cluster(tmp_path_factory.mktemp("own"), 2) as own,
        Cluster(tmp_path_factory.mktemp("other"), 2) as other,
    ):
        assert own.health(1)["cluster_id"] == other.health(1)["cluster_id"]
        yield own, other


@pytest.mark.long
def test_failover_skips_a_cluster_with_the_same_id(twins, kind):
    own, other = twins
    ports = own.nodes[1].http, other.nodes[1].http, own.nodes[2].http
    with kind([f"127.0.0.1:{port}" for port in ports], timeout=30) as client:
        first, second, third = (each.addresses[0] for each in client._endpoints)
        client._endpoints[0].cluster.learn(name_of(ports[0]).headers["Dengine-Cluster"])
        for call in (lambda: client.put("k", "own"), lambda: client.get("k") == b"own"):
            first.mark_failed()
            third.mark_failed()
            second.mark_healthy()
            assert call()
    assert other.get(1, "k").status == 404


@pytest.mark.long
def test_watch_and_lock_outlast_an_address_of_another_cluster(twins):
    own, other = twins
    urls = [f"127.0.0.1:{cluster.nodes[1].http}" for cluster in (own, other)]
    with Client(urls[0], timeout=30) as writer, Client(urls, timeout=30) as client:
        client._endpoints[0].cluster.learn(name_of(own.nodes[1].http).headers["Dengine-Cluster"])
        with client.watch("w") as watch:
            watch._state.disconnect()
            writer.put("w", "own")
            assert next(watch).changes[0].value == b"own"
        client._endpoints[0].addresses[0].mark_failed()
        with client.lock("job"):
            assert writer.count("job/") == 1


@proxies
def test_proxy_that_lists_a_node_of_another_cluster(twins, name, tmp_path):
    own, other = twins
    nodes = other.nodes[other.wait_leader()], *own.nodes.values()
    ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
    with proxy(name, ports, tmp_path) as front, Client(f"127.0.0.1:{front}", 30) as client:
        client._endpoints[0].cluster.learn(name_of(own.nodes[1].http).headers["Dengine-Cluster"])
        for number in range(6):
            client.put(f"{name}/{number}", "v")
        assert client.count(f"{name}/") == 6
    assert other.get(1, f"{name}/0").status == 404


@pytest.mark.long
def test_running_client_survives_a_restore(tmp_path):
    cluster = Cluster(tmp_path, 1)
    node = cluster.nodes[1]
    with Client(f"127.0.0.1:{node.http}", timeout=30) as client:
        with cluster:
            client.put("k", "saved")
            dengine("backup", f"127.0.0.1:{node.health}", tmp_path / "backup", status=0)
        shutil.rmtree(node.data)
        dengine("restore", tmp_path / "backup", node.data, status=0)
        with cluster:
            assert client.add("n") == 1
            assert client.get("k") == b"saved"
