"""Clients and proxy files of one version, with the nodes of another."""

import pytest

from tests.released.versions import OLD, PREVIOUS, THIS, Mixed, output
from tests.released.views import VIEWS
from tests.support.proxies import proxies, proxy

pytestmark = pytest.mark.released(PREVIOUS)
# Long enough for a client to look for the leader.
CALLS = """
import asyncio, sys, dengine
db = dengine.Client(sys.argv[1], timeout=20)
rows = {b"row/%03d" % i: bytes([i, 255]) for i in range(200)} | {b"row/\\xff": b"text"}
with db.batch() as batch:
    for key, value in rows.items():
        batch[key] = value
assert dict(db.items("row/")) == rows
assert list(db.keys("row/", limit=10)) == [*rows][:10]

def move(txn):
    txn["a"], txn["b"] = str(int(txn.get("a", b"0")) - 1), str(int(txn.get("b", b"0")) + 1)

for i, key in enumerate([*rows][-30:], 1):
    assert db.get_many([key, "missing"]) == [rows[key], None]
    assert db.txn(then=[{"get": {"key": key}}]).results == [rows[key]]
    with db.lock("lock"):
        db.transact(move)
    assert (db.add("n"), db.get("b", consistency="linearizable")) == (i, b"%d" % i)

exec(VIEWS)

async def main():
    async with dengine.AsyncClient(sys.argv[1], timeout=20) as db:
        assert await db.typed("view/").keys(limit=2) == ["0000", "0001"]
        found = await asyncio.gather(*(db.get_many([key]) for key in rows))
        assert found == [[value] for value in rows.values()]
asyncio.run(main())
""".replace("VIEWS", repr(VIEWS))


def run(tree, *ports):
    output(tree, "-c", CALLS, ",".join(f"127.0.0.1:{port}" for port in ports))


@pytest.mark.parametrize("old_nodes", [(), (1, 3), (1, 2, 3)], ids=["new", "mixed", "old"])
def test_client_with_the_nodes_of_another_version(tmp_path, old_nodes):
    with Mixed(tmp_path, dict.fromkeys(old_nodes, OLD)) as cluster:
        leader = cluster.wait_leader()
        ports = [cluster.nodes[i].http for i in sorted(cluster.nodes, key=leader.__eq__)]
        run(THIS if old_nodes else OLD, *ports)


@proxies
@pytest.mark.parametrize("client", ["old", "new"])
def test_old_proxy_file_with_new_nodes(tmp_path, name, client, monkeypatch):
    monkeypatch.setattr("tests.support.proxies.ROOT", OLD)
    with Mixed(tmp_path) as cluster:
        nodes = cluster.nodes.values()
        ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
        with proxy(name, ports, tmp_path) as front:
            run(OLD if client == "old" else THIS, front)


PACKED = """
import sys, dengine
from concurrent.futures import ThreadPoolExecutor

def work(n):
    with dengine.Client(sys.argv[1], timeout=20) as db:
        rows = {b"%d/%03d" % (n, i): bytes([i, 255]) * 500 for i in range(200)}
        for _ in range(20):
            db.update(rows)
            assert db.get_many(rows) == [*rows.values()]
            db.transact(lambda t: (t.get_many(rows), t.add("n"), t.delete(min(rows))))
            assert db.get(min(rows), consistency="linearizable") is None
        return int(db.get("n", consistency="linearizable"))

with ThreadPoolExecutor(4) as pool:
    assert max(pool.map(work, range(4))) == 80
"""


@proxies
def test_packed_bodies_through_a_proxy_to_both_releases(tmp_path, name):
    with Mixed(tmp_path, {1: OLD, 3: OLD}) as cluster:
        nodes = cluster.nodes.values()
        ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
        with proxy(name, ports, tmp_path) as front:
            output(THIS, "-c", PACKED, f"127.0.0.1:{front}")
