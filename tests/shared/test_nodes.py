"""Shared handles on `dengine serve` and on the nodes of a cluster, and HTTP on DIR/socket."""

import asyncio
import http.client
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing

import pytest

import dengine
from dengine.errors import UnavailableError
from tests.cli.invoke import dengine as invoke
from tests.shared.processes import WAIT_S, engine_on, helpers, kill, node_pid, paused
from tests.support.cluster import Cluster, eventually, request
from tests.support.engines import leader_of, until

pytestmark = pytest.mark.long


def http_status(path, method, target, token=None):
    with closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(WAIT_S)
        connection.sock.connect(str(path / "socket"))
        connection.request(
            method,
            target,
            b"http" if method == "PUT" else None,
            {"Authorization": f"Bearer {token}"} if token else {},
        )
        return connection.getresponse().status


def check_access_control(path):
    token = (path / "admin.token").read_text().strip()
    assert [http_status(path, "PUT", "/kv/k", each) for each in (None, "wrong", token)] == [
        401,
        401,
        200,
    ]
    with dengine.open(path, shared=True) as store:
        assert store["k"] == b"http"


@pytest.mark.parametrize("health", [False, True])
def test_http_on_the_socket_of_a_helper(tmp_path, health):
    async def main():
        async with engine_on(node.config, health_port=node.health if health else None):
            check_access_control(node.data)
            if health:
                token = (node.data / "admin.token").read_text().strip()
                assert (
                    request(
                        node.health,
                        "GET",
                        "/admin/tokens",
                        None,
                        {"Authorization": f"Bearer {token}"},
                    ).status
                    == 200
                )

    node = Cluster(tmp_path, 1, settings={"access.required": True}).nodes[1]
    asyncio.run(main())


def test_handle_waits_for_a_restarting_server(tmp_path):
    with Cluster(tmp_path, 1, settings={"access.required": True}) as cluster:
        path = cluster.nodes[1].data
        check_access_control(path)
        with dengine.open(path, shared=True) as store, ThreadPoolExecutor() as pool:
            for count, stop in enumerate((cluster.kill, cluster.terminate), 1):
                stop(1)
                with pytest.raises(UnavailableError, match="dengine serve"):
                    store.put("k", "v", timeout=0.1)
                waiting = pool.submit(store.add, "n")
                assert helpers(tmp_path) == []
                cluster.start(1)
                assert waiting.result() == count
        assert cluster.nodes[1].alive


def test_worker_boots_while_the_server_of_a_member_is_down(tmp_path):
    async def boot(path):
        async with dengine.connect_async(path) as engine:
            await asyncio.to_thread(cluster.start, 1)
            return await engine.get("k", timeout=WAIT_S)

    with Cluster(tmp_path) as cluster:
        path = cluster.nodes[1].data
        cluster.kill(1)
        with dengine.connect(path) as store:
            with pytest.raises(UnavailableError, match="dengine serve"):
                store.put("k", "v", timeout=0.1)
            assert helpers(tmp_path) == []
            cluster.start(1)
            store.put("k", "v", timeout=WAIT_S)
        assert cluster.terminate(1) == 0
        assert asyncio.run(boot(path)) == b"v"


def test_worker_that_comes_first_creates_no_separate_store(tmp_path):
    cluster = Cluster(tmp_path)
    path = cluster.join(4).data
    with cluster.spawn(4) as server:  # it waits for a peer to tell it the cluster's ID
        eventually("it has marked the directory", (path / "dengine-serve").exists, WAIT_S)
        server.kill()
    with dengine.connect(path) as store, pytest.raises(UnavailableError, match="dengine serve"):
        store.put("k", "v", timeout=0.1)
    assert os.listdir(path) == ["dengine-serve"]


@pytest.mark.parametrize("command", ["restore", "import"])
def test_directory_from_init_awaits_the_server_and_counts_as_empty(tmp_path, command):
    with dengine.open(tmp_path / "old") as store:
        store["k"] = "v"
        backup = store.snapshot()
    (export := tmp_path / "keys.jsonl").write_text('{"key": "k", "value": "v"}\n')
    assert invoke("init", tmp_path, "--nodes", "1", "--force").exit_code == 0
    path = tmp_path / "db/n1"
    with dengine.connect(path) as store, pytest.raises(UnavailableError, match="dengine serve"):
        store.put("k", "v", timeout=0.1)
    arguments = (backup, path) if command == "restore" else (export, "--dir", path)
    assert invoke(command, *arguments).exit_code == 0
    with dengine.connect(path) as store:
        assert store["k"] == b"v"


def test_value_limit_of_a_server_is_only_for_http(tmp_path):
    with (
        Cluster(tmp_path, 1, settings={"limits.value_bytes": 2000}) as cluster,
        dengine.open(cluster.nodes[1].data, shared=True) as store,
    ):
        store["k"] = bytes(2001)
        assert cluster.put(1, "k", "v" * 2001).status == 413
        assert store["k"] == bytes(2001)


def test_server_takes_over_from_a_helper(tmp_path):
    """A process that opens the directory while the server is down cannot know about it."""
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        with dengine.open(node.data, shared=True) as earlier:
            cluster.kill(1)
            with dengine.open(node.data, shared=True) as later:
                assert (later.add("n"), earlier.add("n")) == (1, 2)
                cluster.start(1)
                assert (later.add("n"), earlier.add("n")) == (3, 4)
                assert node_pid(node.data) == node.process.pid
                cluster.terminate(1)
                assert later.add("n") == 5  # it did not depend on the server before either


def test_server_takes_over_the_ports_of_a_member(tmp_path):
    cluster = Cluster(tmp_path)
    with ExitStack() as stack:
        stack.push(cluster)
        first, *_ = [
            stack.enter_context(dengine.open(node.config, shared=True, health_port=node.health))
            for node in cluster.nodes.values()
        ]
        assert first.add("n") == 1
        assert request(cluster.nodes[1].health, "GET", "/health").json["node_id"] == 1
        cluster.start(1)
        eventually(
            "the server has the directory",
            lambda: (
                cluster.nodes[1].alive
                and request(cluster.nodes[1].http, "GET", "/kv/n").status == 200
            ),
            WAIT_S,
        )
        assert first.add("n") == 2


@asynccontextmanager
async def three(cluster):
    """Yield a leader and two followers."""
    engines = [engine_on(node.config, health_port=node.health) for node in cluster.nodes.values()]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, engines))
        leader = await until("a leader", lambda: leader_of(engines))
        yield leader, *(each for each in engines if each is not leader)


def node_of(engine, cluster):
    return cluster.nodes[engine.config.cluster.node_id]


def test_cluster_of_shared_engines(tmp_path):
    async def main():
        async with three(cluster) as (first, second, third), asyncio.timeout(4 * WAIT_S):
            assert sorted(member["id"] for member in await third.members()) == [1, 2, 3]
            node, changes = node_of(second, cluster), third.leadership()
            assert await first.transfer(node.id) == node.id
            while (await anext(changes)).leader != node.id:
                pass
            assert request(node.health, "GET", "/health").json["node_id"] == node.id
            async with third.watch("n") as watch:
                writes = [each.add("n") for each in (first, second, third) for _ in range(100)]
                kill(node_pid(node.data))
                assert sorted(await asyncio.gather(*writes)) == [*range(1, 301)]
                assert [int((await anext(watch)).changes[0].value) for _ in writes] == [
                    *range(1, 301)
                ]
            node = node_of(third, cluster)
            kill(pid := node_pid(node.data))
            await until("the node restarts without a call", lambda: node_pid(node.data) != pid)
            assert await third.get("n", consistency="linearizable") == b"300"
            assert (await anext(changes)).term > 0
            await changes.aclose()

    cluster = Cluster(tmp_path)
    asyncio.run(main())


def test_only_eventual_reads_are_direct_in_a_cluster(tmp_path):
    async def main():
        async with three(cluster) as engines:
            await engines[0].put("k", "v")
            for engine in engines[:2]:
                for consistency in ("linearizable", "lease"):
                    assert await engine.get("k", consistency=consistency) == b"v"
                    with paused(node_pid(node_of(engine, cluster).data)):
                        assert engine.get_eventual("k") == b"v"
                        with pytest.raises(UnavailableError):
                            await engine.get("k", consistency=consistency, timeout=0.01)
            node = node_of(engines[2], cluster)
            with dengine.open(node.config, shared=True, health_port=node.health) as store:
                assert store["k"] == b"v"
                with paused(node_pid(node.data)):
                    assert store.get("k", consistency="eventual") == b"v"
                    with pytest.raises(UnavailableError):
                        store.get("k", timeout=0.01)

    cluster = Cluster(tmp_path)
    asyncio.run(main())


def test_installed_snapshot_is_seen(tmp_path):
    async def fill(engine, count):
        for _ in range(count):
            await engine.put("filler", os.urandom(500_000))

    async def main():
        async with three(cluster) as (leader, follower, third):
            await leader.put("k", "old")
            assert await follower.get("k", consistency="linearizable") == b"old"
            with paused(node_pid(node_of(follower, cluster).data)):
                await fill(leader, 30)  # more than the follower's socket takes
                await leader.put("k", "new")
                for each in (leader, third):
                    await each._call("compact")
            await follower.get("other", consistency="linearizable")
            assert follower.status()["counters"]["snapshots_installed"] > 0
            with paused(node_pid(node_of(follower, cluster).data)):
                assert follower.get_eventual("k") == b"new"

    cluster = Cluster(
        tmp_path, settings={"raft.snapshot.keep_bytes": 0, "log.segment_bytes": 1 << 20}
    )
    asyncio.run(main())
