"""Leases and idempotency results in an idle cluster that mixes a release with this version."""

import time

import pytest

from dengine import Client
from tests.released import versions
from tests.support.cluster import SLOWDOWN, eventually, request

TTL_S, RETENTION_S = 19, 20  # the shortest retention that a node accepts
LONGEST_TICK_S = 1
DELAY_S = 0.5 * SLOWDOWN  # from a tick until every node has applied it, and has been asked
SETTINGS = {"http.idempotency_retention_ms": RETENTION_S * 1000}


def keyed_put(node):
    headers = {"Idempotency-Key": f"through-{node.http}"}
    answer = request(node.http, "PUT", f"/kv/{node.http}", b"v", headers)
    assert answer.status == 200
    return answer.json["revision"]


@pytest.mark.timing
@pytest.mark.parametrize("old", versions.releases(since=5))
@pytest.mark.parametrize("leader", [1, 2], ids=["old leader", "new leader"])
def test_nothing_ends_early_or_late(tmp_path, old, leader):
    tree = versions.RELEASED[old]
    with versions.Mixed(tmp_path, {1: tree}, settings=SETTINGS) as cluster:
        if (first := cluster.wait_leader()) != leader:
            request(cluster.nodes[first].health, "POST", f"/admin/transfer?to={leader}")
            eventually("the leadership moves", lambda: cluster.leader() == leader, 10)
        nodes = cluster.nodes
        with (
            Client(f"127.0.0.1:{nodes[1].http}") as released,
            Client(f"127.0.0.1:{nodes[3].http}") as current,
        ):
            current.put("day", "v", ttl=86_400)
            time.sleep(3.9)  # ticks become rare
            began = time.monotonic()
            current.put("k", "v", ttl=TTL_S)
            results = [keyed_put(node) for node in nodes.values()]
            granted = time.monotonic()

            time.sleep(0.9)
            for client, allowance_s in ((released, LONGEST_TICK_S), (current, 0)):
                asked = time.monotonic()
                remaining = client.item("k").remaining
                assert remaining >= began + TTL_S - time.monotonic() - 0.01
                assert remaining <= granted + TTL_S - asked + allowance_s + DELAY_S

            while True:
                asked = time.monotonic()
                found = [client.get("k", consistency="eventual") for client in (released, current)]
                retried = [keyed_put(node) for node in nodes.values()]
                elapsed = time.monotonic() - began
                assert found == [b"v", b"v"] or elapsed >= TTL_S
                assert found == [None, None] or asked < granted + TTL_S + DELAY_S
                if retried != results:
                    assert elapsed >= RETENTION_S - 0.1  # a result has the time of the last tick
                    break
                assert asked < granted + RETENTION_S + DELAY_S
                time.sleep(max(began + TTL_S - 1 - time.monotonic(), 0.02))
