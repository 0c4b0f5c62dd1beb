"""AsyncClient against three real nodes: a killed leader, a paused leader, and wrong ports."""

import asyncio
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import AsyncClient, Client, errors
from tests.support.cluster import Cluster, eventually
from tests.support.engines import run, until
from tests.support.processes import in_fork

WRITERS, CALLS = 8, 40


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as started:
        started.wait_leader()
        yield started


@pytest.fixture
def urls(cluster: Cluster) -> list[str]:
    """The URLs of all nodes, with the leader first so that the client tries it first."""
    leader = cluster.wait_leader()
    nodes = sorted(cluster.nodes.values(), key=lambda node: node.id != leader)
    return [f"http://127.0.0.1:{node.http}" for node in nodes]


@pytest.mark.long
def test_leader_is_killed_during_writes(cluster: Cluster, urls: list[str]) -> None:
    """No write is lost or applied twice: each takes exactly one revision."""
    leader = cluster.wait_leader()

    async def main(threads: ThreadPoolExecutor) -> None:
        async with AsyncClient(urls, timeout=15) as client:
            before = await client.put("first", "")
            revisions: list[int] = []

            async def write(writer: int) -> None:
                for n in range(CALLS):
                    revisions.append(await client.put(f"w{writer}", str(n)))

            writing = [asyncio.create_task(write(writer)) for writer in range(WRITERS)]
            await until("some writes succeed", lambda: len(revisions) > WRITERS * CALLS // 4)
            assert len(revisions) < WRITERS * CALLS
            await asyncio.get_running_loop().run_in_executor(threads, cluster.kill, leader)
            await asyncio.gather(*writing)
            assert sorted(revisions) == [*range(before + 1, before + 1 + WRITERS * CALLS)]
            for writer in range(WRITERS):
                found = await client.entry(f"w{writer}", consistency="linearizable")
                assert found is not None
                assert found.value == str(CALLS - 1).encode()
                assert found.revision == before + WRITERS * CALLS

    try:
        with ThreadPoolExecutor(1) as threads:
            run(main(threads))
    finally:
        cluster.restart(leader)


@pytest.mark.long
def test_paused_leader(cluster: Cluster, urls: list[str]) -> None:
    """The kernel still accepts connections for a process that SIGSTOP has paused."""
    process = cluster.nodes[cluster.wait_leader()].process
    assert process is not None

    async def main() -> None:
        async with AsyncClient(urls, timeout=15) as client:
            assert await client.get("none") is None
            os.kill(process.pid, signal.SIGSTOP)
            revisions = await asyncio.gather(*(client.put(f"s{n}", str(n)) for n in range(20)))
            assert len({*revisions}) == 20
            assert await client.get("s7") == b"7"

    try:
        run(main())
    finally:
        os.kill(process.pid, signal.SIGCONT)


def test_wrong_ports(cluster: Cluster) -> None:
    async def main() -> None:
        for port, name in ((cluster.nodes[1].raft, "Raft"), (cluster.nodes[1].health, "health")):
            async with AsyncClient(f"127.0.0.1:{port}") as client:
                for call in (client.get("k"), client.put("k", "v")):
                    with pytest.raises(errors.RequestError, match=f"{name}.*use its HTTP port"):
                        await call

    run(main())


def test_many_calls_of_which_some_are_cancelled(cluster: Cluster, urls: list[str]) -> None:
    """Each remaining call gets its own response, and the number of connections stays bounded."""
    leader = cluster.wait_leader()

    async def main() -> None:
        async with AsyncClient(urls, timeout=15, max_calls=20) as client:
            await asyncio.gather(*(client.put(f"m{n}", str(n)) for n in range(200)))
            calls = [asyncio.create_task(client.get(f"m{n % 200}")) for n in range(1000)]
            await until("some calls finish", lambda: sum(call.done() for call in calls) > 100)
            for call in calls[::7]:
                call.cancel()
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert cluster.metrics(leader)["http_connections"] <= 20
            for n, result in enumerate(results):
                assert result == str(n % 200).encode() or (
                    n % 7 == 0 and isinstance(result, asyncio.CancelledError)
                )

    run(main())
    eventually(
        "the connections are closed", lambda: cluster.metrics(leader)["http_connections"] == 0, 5.0
    )


def test_fork_inside_a_running_loop(cluster: Cluster, urls: list[str]) -> None:
    """The child uses its own loop and connections, and the parent's calls continue."""

    async def main() -> None:
        async with AsyncClient(urls, timeout=15) as client:
            await client.put("fork", "1")
            writing = [asyncio.create_task(client.put(f"f{n}", "v")) for n in range(5)]
            await asyncio.sleep(0)
            in_fork(lambda: asyncio.run(check(client)))
            assert len({*await asyncio.gather(*writing)}) == 5
            assert await client.get("fork") == b"2"

    async def check(client: AsyncClient) -> None:
        assert await client.get("fork") == b"1"
        await client.put("fork", "2")

    run(main(), uv=False)


def test_ranges_of_both_clients(cluster: Cluster, urls: list[str]) -> None:
    """Each range is read at one revision, regardless of concurrent writes."""
    pairs = [(b"r/%04d" % n, b"\xff" * (n % 300)) for n in range(2500)]

    async def main() -> None:
        async with AsyncClient(urls, timeout=15) as client:
            await asyncio.gather(*(client.put(key, value) for key, value in pairs))
            items = client.items("r/")
            assert await anext(items) == pairs[0]
            await client.delete(pairs[-1][0])
            assert await items == pairs[1:]
            assert await client.keys("r/", limit=2, reverse=True) == [pairs[-2][0], pairs[-3][0]]
            assert await client.count("r/") == len(pairs) - 1
            page = await client.scan("r/")
            assert page.items == pairs[: len(page.items)]
            assert page.next == pairs[len(page.items)][0]
            assert (await client.scan("r", "s")).items == []

    with Client(urls, timeout=15) as client:
        assert client.count("r/") == 0
        run(main())
        assert [*client.items("r/")] == pairs[:-1]
        assert [*client.values("r/", end=pairs[3][0])] == [value for _, value in pairs[:3]]
