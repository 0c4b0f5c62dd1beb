"""Calls that promise the latest data get it from a follower that defaults to eventual reads.

The follower learns of a commit only with the next heartbeat, so it lags behind each write below.
"""

from contextlib import AsyncExitStack

import pytest

import dengine
from tests.support.cluster import Cluster
from tests.support.engines import run, until

pytestmark = pytest.mark.long
SETTINGS = {"raft.read_consistency.default_policy": "EventualRead"}


async def read_key(t):
    return await t.get("k")


async def read_range(t):
    return dict(await t.items("k")).get(b"k")


async def transact(leader, db, n):
    for function in (read_key, read_range):
        await leader.put("k", value := f"{n} {function.__name__}".encode())
        assert await db.transact(function) == value


async def get_many(leader, db, n):
    await leader.put("k", str(n))
    assert await db.get_many(["k"]) == [b"%d" % n]


async def view(leader, db, n):
    await leader.put(f"view/{n}", "1")
    assert await db.typed("view/", int).pop(str(n), None) == 1


async def once(leader, db, n):
    async def compute():
        return n

    await leader.put("once", "-1")
    await db.get("once", consistency="linearizable")
    await leader.delete("once")
    assert await db.once("once", compute, int) == n


async def lease(leader, db, n):
    async with db.lease() as held:
        await leader.put("leased", "", lease=held.id)
        assert await held.keys() == [b"leased"]


async def mirror(leader, db, n):
    await leader.put("k", str(n + 100))
    async with db.mirror("k") as keys:
        assert keys["k"] == b"%d" % (n + 100)


async def cache(leader, db, n):
    ours, theirs = dengine.AsyncCache(db), dengine.AsyncCache(leader)
    await theirs.set(f"a{n}", 1)
    assert await ours.delete(f"a{n}")
    await theirs.set(f"b{n}", 1)
    assert await ours.touch(f"b{n}", 60)
    await theirs.delete(f"b{n}")
    assert await ours.add(f"b{n}", 2)
    await theirs.set(f"c{n}", 1)
    await ours.clear()
    assert await theirs.get_many([f"c{n}"]) == {}


CALLS = transact, get_many, view, once, lease, mirror, cache


@pytest.mark.parametrize("kind", ["AsyncClient", "Engine", "Engine-shared"])
def test_calls_see_the_writes_that_another_node_has_acknowledged(tmp_path, kind):
    async def main():
        async with AsyncExitStack() as stack:
            if kind == "Engine":
                cluster.terminate(follower.id)
                db = dengine.Engine.open(follower.config)
            elif kind == "Engine-shared":
                db = dengine.Engine.open(follower.config, shared=True)
            else:
                db = dengine.AsyncClient(f"127.0.0.1:{follower.http}")
            await stack.enter_async_context(db)
            await until("the follower is back", lambda: kind != "Engine" or db.leader)
            leader = await stack.enter_async_context(dengine.AsyncClient(url))
            stale = 0
            for n in range(5):
                await leader.put("k", str(n))
                stale += await db.get("k") != b"%d" % n
                for call in CALLS:
                    await call(leader, db, n)
            assert stale, "the follower does not lag, so this test shows nothing"

    with Cluster(tmp_path, 3, settings=SETTINGS) as cluster:
        first, _, last = sorted(cluster.nodes, key=cluster.wait_leader().__ne__)
        url, follower = f"127.0.0.1:{cluster.nodes[first].http}", cluster.nodes[last]
        run(main())
