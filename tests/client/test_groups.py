"""Concurrent gets of an AsyncClient share a request, and each still behaves as if it were alone."""

import asyncio
import itertools
import random
import time

import pytest

from dengine import errors
from dengine.client import _groups
from tests.campaigns.histories.history import Operation
from tests.client.groups import FIRST_GROUPED, KEYS, Recording, busy_client
from tests.shared.processes import paused
from tests.support.cluster import Cluster, request
from tests.support.engines import run, until

SETTINGS = {"raft.read_consistency.default_policy": "LinearizableRead", "limits.key_bytes": 300}


@pytest.fixture(autouse=True)
def _regardless_of_speed(monkeypatch):
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)
    monkeypatch.setattr("dengine.client._tasks.FIRST_WAIT_S", 20)
    monkeypatch.setattr(_groups, "SETTINGS_CACHE_S", 1000)
    monkeypatch.setattr(_groups, "PAUSE_CALLS", len(KEYS))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("groups"), 1, settings=SETTINGS) as cluster:
        yield cluster.nodes[cluster.wait_leader()]


@pytest.mark.parametrize("uv", [False, True])
def test_each_get_has_its_own_result(node, uv):
    async def main():
        async with busy_client(node.http) as client:
            await client.put("empty", "")
            keys = [*KEYS, "empty", "missing", bytearray(KEYS[9]), "", 5, "k" * 301]
            *values, no_key, wrong_type, too_long = await client.read(keys, default=7)
            assert values == [*KEYS, b"", 7, KEYS[9]]
            assert type(no_key) is type(too_long) is errors.TooLargeError
            assert type(wrong_type) is TypeError
            assert len(client.paths) < len(KEYS) / 2
            assert client.groups() == 1
            assert await client.read(KEYS * 20) == KEYS * 20  # more than max_calls
            assert client.groups() > 1

    run(main(), uv)


def test_gets_that_go_alone(node, monkeypatch):
    async def main():
        async with busy_client(node.http) as client:
            for keys in (KEYS[:1], KEYS[: FIRST_GROUPED + 2]):
                assert await client.read(keys) == keys
            for consistency in ("lease", "eventual"):
                assert await client.read(consistency=consistency) == KEYS
            await client.read(timeout=0.9)
            client._latency.seconds = 100.0
            assert await client.read() == KEYS
            monkeypatch.setattr("dengine.client._tracing.is_active", lambda: True)
            monkeypatch.setattr(client, "_drive", lambda *_: asyncio.sleep(0))
            await client.read()
            assert client.groups() == 0

    run(main())


def test_eventual_gets_send_nothing_that_could_move_the_client(node):
    async def main():
        async with Recording(f"127.0.0.1:{node.http}") as client:
            for _ in range(2):
                await client.read(consistency="eventual")
            assert all(path.endswith("=eventual") for path in client.paths)

    run(main())


def test_large_value_ends_grouping_for_a_while(node):
    async def main():
        async with busy_client(node.http) as client:
            await client.put("large", large := random.randbytes(70_000))
            for groups in (1, 0):
                assert await client.read(["large"] * 20) == [large] * 20
                assert client.groups() == groups
            for groups in (0, 4, 1):  # the first ones are small, as if the values were still large
                assert await client.read() == KEYS
                assert client.groups() == groups

    run(main())


def test_groups_of_large_values_are_smaller(node):
    async def main():
        async with busy_client(node.http) as client:
            await client.put("large", large := random.randbytes(32_000))
            for groups in (1, 2):
                assert await client.read(["large"] * 40) == [large] * 40
                assert client.groups() == groups
            for groups in (2, 1):
                assert await client.read() == KEYS
                assert client.groups() == groups

    run(main())


def test_weaker_default_of_the_node_is_kept(node_port):
    async def main():
        async with busy_client(node_port) as client:
            assert (await client.read(), client.groups()) == (KEYS, 0)
            assert (await client.read(consistency="linearizable"), client.groups()) == (KEYS, 1)

    assert request(node_port, "GET", "/limits").json["consistency"] == "lease"
    run(main())


def test_late_settings_delay_grouping_no_longer_than_a_late_group(node, monkeypatch):
    async def main():
        async with Recording(f"127.0.0.1:{node.http}") as client:
            await client.update({key: key for key in KEYS})
            assert await client.read() == KEYS
            with paused(node.process.pid), monkeypatch.context() as patch:
                patch.setattr("dengine.client._tasks.FIRST_WAIT_S", 0.01)
                client.paths.clear()
                gets = client.read()
                await until("each get is sent alone", lambda: len(client.paths) > len(KEYS))
            assert await gets == KEYS
            assert client.paths.count("/limits") == 1
            for groups in (0, 1):  # the first gets ask for the settings again
                assert await client.read() == KEYS
                assert client.groups() == groups

    run(main())


def test_get_does_not_join_a_group_that_was_sent(node):
    async def main():
        async with busy_client(node.http) as client:
            with paused(node.process.pid):
                earlier = client.read()
                await until("the group is sent", client.groups)
                later = client.read(KEYS[:10])
                await until("another group is sent", client.groups)
            assert (await earlier, await later) == (KEYS, KEYS[:10])

    run(main())


@pytest.mark.parametrize("victim", [FIRST_GROUPED, -1], ids=["sender", "other"])
def test_cancellation_affects_one_get(node, victim):
    async def main():
        async with busy_client(node.http) as client:
            for steps in range(8):
                gets = dict(zip(KEYS, client.start(), strict=True))
                for _ in range(steps):
                    await asyncio.sleep(0)
                cancelled = gets.pop(KEYS[victim])
                was_pending = cancelled.cancel()
                assert await asyncio.gather(*gets.values()) == [*gets]
                await asyncio.wait([cancelled])
                assert cancelled.cancelled() == was_pending
            assert client.groups() > 0
            assert client._loop_state().calls.taken == 0

    run(main())


@pytest.mark.long
def test_timeout_affects_one_get(node, monkeypatch):
    async def main():
        async with busy_client(node.http) as client:
            monkeypatch.setattr("dengine.client._tasks.FIRST_WAIT_S", 0.1)
            client._latency.seconds = 0.0
            with paused(node.process.pid):
                patient = client.read()
                [error] = await client.read(KEYS[:1], timeout=1)
                assert isinstance(error, errors.UnavailableError)
            assert (await patient, client.groups()) == (KEYS, 1)

    run(main())


@pytest.mark.long
def test_forbidden_key_affects_one_get(tmp_path):
    async def main():
        async with busy_client(node.http, token=token) as client:
            *values, error = await client.read([*KEYS, "secret"])
            assert (values, client.groups()) == (KEYS, 1)
            assert isinstance(error, errors.AccessError)
            assert "'secret'" in str(error)

    with Cluster(tmp_path, 1, settings=SETTINGS | {"access.required": True}) as cluster:
        node = cluster.nodes[cluster.wait_leader()]
        admin = {"Authorization": f"Bearer {(node.data / 'admin.token').read_text().strip()}"}
        rights = b'{"rights": ["read", "write"], "prefixes": ["app/"]}'
        token = request(node.health, "PUT", "/admin/tokens/app", rights, admin).json["token"]
        run(main())


@pytest.mark.long
def test_history_is_linearizable(tmp_path):
    """Writes go to the leader and reads to a follower. Halfway, the leader is killed."""
    from tests.campaigns.histories.search import search_all  # `make test` does not compile it

    async def record(kind, key, call, value=None):
        start = time.monotonic_ns()
        result = await call
        if kind == "get":
            value = result and result.decode()
        history.append(
            Operation(
                process=len(history),
                kind=kind,
                key=key,
                value=value,
                policy="linearizable" if kind == "get" else "",
                outcome="missing" if value is None else "ok",
                start=start,
                end=time.monotonic_ns(),
            )
        )

    async def work(reader, writer, number):
        rng = random.Random(number)
        key = f"register/{number % 16}"
        for _ in range(150):
            if rng.random() < 0.15:
                value = str(next(values))
                await record("put", key, writer.put(key, value), value)
            await record("get", key, reader.get(key))

    async def main():
        async with busy_client(*ports) as writer, busy_client(ports[1]) as reader:
            working = asyncio.gather(*(work(reader, writer, number) for number in range(80)))
            await until("half is done", lambda: len(history) > 6000)
            cluster.kill(leader)
            await working
            assert reader.groups() > 20

    history = []
    values = itertools.count()
    with Cluster(tmp_path, 3, settings=SETTINGS) as cluster:
        leader = cluster.wait_leader()
        ports = [cluster.nodes[i].http for i in sorted(cluster.nodes, key=leader.__ne__)]
        run(main())
    verdict = search_all(history)
    assert verdict.good, verdict
