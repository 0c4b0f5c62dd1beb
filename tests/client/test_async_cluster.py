"""AsyncClient with three real nodes: a leader that is killed, one that is silent, wrong ports."""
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
    """Of all, the leader first: it is the one that is asked."""
    leader = cluster.wait_leader()
    nodes = sorted(cluster.nodes.values(), key=lambda node: node.id != leader)
    return [f"http://127.0.0.1:{node.http}" for node in nodes]


def test_the_leader_is_killed_during_writes(cluster: Cluster, urls: list[str]) -> None:
    """None is lost, and none applied twice: each takes one revision."""
    leader = cluster.wait_leader()

    async def main(threads: ThreadPoolExecutor) -> None:
        async with AsyncClient(urls, timeout=15) as client:
            before = await client.put("first", "")
            revisions: list[int] = []

            async def write(writer: int) -> None:
                for n in range(CALLS):
                    revisions.append(await client.put(f"w{writer}", str(n)))

            writing = [asyncio.create_task(write(writer)) for writer in range(WRITERS)]
            await until("some are written", lambda: len(revisions) > WRITERS * CALLS // 4)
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


def test_a_node_that_is_silent(cluster: Cluster, urls: list[str]) -> None:
    """It is stopped, so its kernel still takes connections; then it goes on."""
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
        for port, says in ((cluster.nodes[1].raft, "Raft"), (cluster.nodes[1].health, "health")):
            async with AsyncClient(f"127.0.0.1:{port}") as client:
                for call in (client.get("k"), client.put("k", "v")):
                    with pytest.raises(errors.RequestError, match=f"{says}.*use its HTTP port"):
                        await call

    run(main())


def test_many_calls_and_some_that_are_cancelled(cluster: Cluster, urls: list[str]) -> None:
    """Whoever stays gets the answer to his own request, and the node few connections."""
    leader = cluster.wait_leader()

    async def main() -> None:
        async with AsyncClient(urls, timeout=15, max_calls=20) as client:
            await asyncio.gather(*(client.put(f"m{n}", str(n)) for n in range(200)))
            calls = [asyncio.create_task(client.get(f"m{n % 200}")) for n in range(1000)]
            await until("some have ended", lambda: sum(call.done() for call in calls) > 100)
            for call in calls[::7]:
                call.cancel()
            answers = await asyncio.gather(*calls, return_exceptions=True)
            assert cluster.metrics(leader)["http_connections"] <= 20
            for n, answer in enumerate(answers):
                assert answer == str(n % 200).encode() or (
                    n % 7 == 0 and isinstance(answer, asyncio.CancelledError))

    run(main())
    eventually("its connections are closed",
               lambda: cluster.metrics(leader)["http_connections"] == 0, 5.0)


def test_a_fork_within_the_loop(cluster: Cluster, urls: list[str]) -> None:
    """The child has connections and a loop of its own; the calls of the parent go on."""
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


def test_conditions(urls: list[str]) -> None:
    async def main() -> None:
        async with AsyncClient(urls, timeout=15) as client:
            first = await client.put("c", "1", if_revision=0)
            with pytest.raises(errors.ConflictError) as raised:
                await client.delete("c", if_revision=0)
            assert raised.value.revision == first
            assert await client.delete("c", if_revision=first) is True
            assert await client.delete("c", if_revision=0) is False
            assert await client.get("c", b"none") == b"none"

    run(main())


def test_ranges_of_both_clients(cluster: Cluster, urls: list[str]) -> None:
    """Of one state each, whatever is written meanwhile."""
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
            assert page.items == pairs[:len(page.items)]
            assert page.next == pairs[len(page.items)][0]
            assert (await client.scan("r", "s")).items == []

    with Client(urls, timeout=15) as client:
        assert client.count("r/") == 0
        run(main())
        assert [*client.items("r/")] == pairs[:-1]
        assert [*client.values("r/", end=pairs[3][0])] == [value for _, value in pairs[:3]]
