"""A client with several addresses settles on the leader."""

import json
from collections import Counter
from contextlib import ExitStack
from itertools import cycle

import pytest

from dengine import Client
from dengine.client import _leader
from dengine.client._commands import kv, leases, ranges
from tests.support.cluster import Cluster, eventually
from tests.support.fake_node import serving

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def search_often(monkeypatch):
    monkeypatch.setattr(_leader, "INTERVAL_S", 0.05)


@pytest.fixture
def peers():
    with ExitStack() as stack:
        yield [stack.enter_context(serving()) for _ in range(2)]


def play(peer, *ids, leader, consistency="lease"):
    """Respond as the nodes with these IDs in turn."""
    turns = cycle(ids)

    def role(handler):
        if handler.path == "/leader":
            body = {
                "id": (id := next(turns)),
                "is_leader": id == leader,
                "consistency": consistency,
                "leader_process": f"process of {leader}",
            }
            handler.send_response = handler.send_response_only  # a node sends no Server header
            handler.answer(200, json.dumps(body).encode())
        return handler.path == "/leader"

    peer.fail = role


def calls(peer):
    return Counter(each.split()[0] for each in peer.requests if each != "GET /leader").total()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_client_follows_the_leader(tmp_path, host):
    with Cluster(tmp_path, 3) as cluster:
        leader = cluster.wait_leader()
        order = sorted(cluster.nodes, key=leader.__eq__)

        def forwarded():
            return sum(cluster.metrics(i)["forwarded"] for i in cluster.alive())

        def writes_at_the_leader():
            before = forwarded()
            for n in range(40):
                db.put("k", str(n))
                assert db.get("k", consistency="eventual") == b"%d" % n
            return forwarded() == before

        with Client([f"{host}:{cluster.nodes[i].http}" for i in order]) as db:
            eventually("it finds the leader", writes_at_the_leader, 20)
            cluster.terminate(leader)
            cluster.start(leader)
            cluster.wait_leader()
            eventually("it finds the next one", writes_at_the_leader, 20)


@pytest.mark.parametrize("default", ["lease", "eventual"])
def test_eventual_reads_stay_where_they_are(peers, default):
    for id, peer in enumerate(peers, 1):
        play(peer, id, leader=2, consistency=default)
    with Client([peer.url for peer in peers]) as db:
        for _ in range(300):
            db.get("k", consistency=None if default == "eventual" else "eventual")
        assert calls(peers[1]) == 0
        eventually("writes move", lambda: db.put("k", "v") and calls(peers[1]), 20)


@pytest.mark.parametrize("consistency", [None, "eventual", "lease", "linearizable"])
def test_every_eventual_read_is_marked_as_such(consistency):
    selected = ranges.bounds("", "", None, None, False, consistency)
    builders = ranges.page, ranges.count, ranges.items, ranges.keys, ranges.entries
    requests = [
        kv.get("k", None, consistency),
        kv.entry("k", consistency),
        leases.item("k", consistency),
        *(build(selected) for build in builders),
    ]
    assert {request.is_eventual for request in requests} == {consistency == "eventual"}


def test_client_does_not_keep_switching_between_proxies(peers):
    play(peers[0], 2, 3, 1, leader=1)
    play(peers[1], 1, 2, 3, leader=1)
    with Client([peer.url for peer in peers]) as db:
        eventually("it moves", lambda: db.put("k", "v") and calls(peers[1]), 20)
        before = calls(peers[0])
        while peers[0].requests.count("GET /leader") < 5:
            db.put("k", "v")
    assert calls(peers[0]) == before
