"""Every kind of node returns the memory of deleted data by itself, and its files on request."""

import os
from pathlib import Path

import pytest

from dengine import Client
from tests.shared.processes import memory_mib
from tests.support.cluster import Cluster, eventually
from tests.support.processes import child, finish

pytestmark = pytest.mark.long

MIB, WAIT_S = 1 << 20, 60
STORE = """
import os, sys, dengine
from tests.shared.processes import memory_mib
from tests.support.cluster import eventually

with dengine.open(sys.argv[1], strategy="MemFirst") as store:
    before, size = memory_mib(os.getpid(), "RssAnon"), int(sys.argv[2])
    for n in range(100_000_000 // size):
        store[f"{n:06}"] = bytes(size)
        if n % (10_000_000 // size) == 0:       # one block keeps an arena, or the heap, mapped
            store[f"kept/{n}"] = bytes(size)
    for n in range(1000):                       # the history would keep one large deletion
        store.delete_range(f"{n:04}")
    eventually("memory returns", lambda: memory_mib(os.getpid(), "RssAnon") < before + 40, 20)
"""


@pytest.mark.parametrize("size", [1000, 10_000], ids=["slabs", "malloc"])
def test_a_store_returns_memory(tmp_path, size):
    assert finish(child(STORE, tmp_path / "store", size)) == (0, "", "")


def own_mib(node):
    return sum(memory_mib(node.process.pid, field) for field in ("RssAnon", "RssShmem"))


def snapshot_sizes(node):
    try:
        return [file.stat().st_size for file in Path(node.data, "snapshot").glob("*.snap")]
    except FileNotFoundError:  # replaced in the meantime
        return snapshot_sizes(node)


def segment_bytes(node):
    return sum(file.stat().st_size for file in Path(node.data).glob("log/*.seg"))


def test_every_member_returns_memory_and_its_files_on_request(tmp_path):
    with Cluster(tmp_path, settings={"watch.history_bytes": 0}) as cluster:
        nodes, leader = cluster.nodes.values(), cluster.wait_leader()
        before = max(map(own_mib, nodes))
        with Client(f"127.0.0.1:{cluster.nodes[leader].http}", timeout=WAIT_S) as client:
            for batch in range(150):
                client.update({f"old/{batch:03}/{n}": os.urandom(1000) for n in range(1000)})
            eventually("all have the data", lambda: min(map(own_mib, nodes)) > 150, WAIT_S)
            client.delete_range("old/")
        eventually("memory returns", lambda: max(map(own_mib, nodes)) < before + 40, WAIT_S)
        eventually(
            "each has a small snapshot",
            lambda: all([size < MIB for size in snapshot_sizes(n)] == [True] for n in nodes),
            WAIT_S,
        )
        for node in nodes:
            assert segment_bytes(node) > 150 * MIB
            cluster.compact(node.id)
            assert segment_bytes(node) <= 128 * MIB  # the current segment, and the next
