"""Watches on a follower, and on a node that has lost its quorum."""

import asyncio

import pytest

from dengine import Client, errors
from tests.support.cluster import Cluster, eventually, request
from tests.support.engines import others, run, three, until

pytestmark = pytest.mark.long


def test_node_without_a_quorum_reports_stale_watches_and_mirrors(tmp_path):
    async def main():
        async with three(tmp_path) as engines:
            leader, (follower, other) = others(engines)
            async with follower.watch("k") as watch, follower.mirror("k") as mirror:
                await asyncio.gather(leader.close(), other.close())
                with pytest.raises(errors.UnavailableError, match="has no leader"):
                    await anext(watch)
                await until("the mirror is stale", lambda: mirror.stale)

    run(main())


def test_node_without_a_quorum_ends_its_http_watches(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        port = cluster.nodes[3].http
        with Client(f"127.0.0.1:{port}", timeout=1) as client:
            eventually("the node is ready", lambda: cluster.check(3, "/ready") == 200, 20)
            with client.watch("k", timeout=20) as watch:
                cluster.kill(1, 2)
                with pytest.raises(errors.UnavailableError):
                    next(watch)
        assert request(port, "GET", "/watch?key=k&since=0").status == 503


def test_watch_from_now_on_a_follower_leaves_out_acknowledged_writes(tmp_path):
    async def main():
        async with three(tmp_path) as engines:
            leader, (follower, _) = others(engines)
            for _ in range(20):
                await leader.put("k", "before")
                async with follower.watch("k") as watch:
                    await leader.put("k", "after")
                    assert (await anext(watch)).changes[0].value == b"after"

    run(main())
