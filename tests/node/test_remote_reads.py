"""What a node may serve without the log, and what it may not serve without a leader."""

import shutil

import pytest

from dengine import Client, connect, errors
from tests.support.cluster import Cluster, eventually, request

pytestmark = pytest.mark.long
SETTINGS = {"http.request_timeout_ms": 500}


def test_read_only_transaction_takes_no_entry_but_needs_a_majority(tmp_path):
    with Cluster(tmp_path, 3, settings=SETTINGS) as cluster:
        leader = cluster.wait_leader()
        follower = next(i for i in cluster.nodes if i != leader)
        cluster.put(leader, "k", "v")  # without an idempotency key, so that no ticks follow
        for i in cluster.nodes:
            cluster.put(i, "registered", "")
        last = cluster.health(leader)["last"]
        nested = [{"txn": {"then": [{"get": {"key": "k"}}]}}]
        with Client(f"127.0.0.1:{cluster.nodes[follower].http}", timeout=1) as db:
            assert db.get_many(["k", "missing"]) == [b"v", None]
            found = db.txn([{"key": "k", "exists": False}], [], nested)
            assert found.results[0].results == [b"v"]
            assert cluster.health(leader)["last"] == last
            cluster.kill(*(i for i in cluster.nodes if i != follower))
            with pytest.raises(errors.UnavailableError) as raised:
                db.get_many(["k"])
            assert not isinstance(raised.value, errors.OutcomeUnknownError)


def test_only_a_node_that_has_held_the_data_serves_eventual_reads(tmp_path):
    settings = {**SETTINGS, "raft.read_consistency.default_policy": "EventualRead"}
    with Cluster(tmp_path, 3, "DiskFirst", settings) as cluster:
        for i in cluster.nodes:
            eventually("a write", lambda i=i: cluster.put(i, "k", "v").status == 200, 20)
        cluster.kill(1, 2, 3)
        shutil.rmtree(cluster.nodes[2].data)
        cluster.start(1, 2)
        kept, empty = cluster.nodes[1], cluster.nodes[2]
        assert (cluster.check(1, "/ready"), cluster.check(2, "/ready")) == (200, 503)
        for path in ("/kv/k", "/kv/k?consistency=eventual", "/kv", "/item/k", "/leases"):
            assert request(empty.http, "GET", path).status == 503, path
            assert request(kept.http, "GET", path).status in (200, 404), path
        reads = b'{"then": [{"get": {"key": "k"}}]}'
        assert request(empty.http, "POST", "/txn?consistency=eventual", reads).status == 503


def test_get_many_needs_a_leader_unless_it_asks_for_an_eventual_read(tmp_path):
    settings = {**SETTINGS, "raft.read_consistency.default_policy": "EventualRead"}
    with Cluster(tmp_path, 3, settings=settings) as cluster:
        node = cluster.nodes[cluster.wait_leader() % 3 + 1]
        with Client(f"127.0.0.1:{node.http}") as client, connect(node.data) as attached:
            client.put("k", "v")
            cluster.kill(*(i for i in cluster.nodes if i != node.id))
            for db in (client, attached):
                assert db.get_many(["k"], consistency="eventual") == [b"v"]
                for consistency in (None, "lease"):
                    with pytest.raises(errors.UnavailableError):
                        db.get_many(["k"], consistency=consistency, timeout=0.3)
        reads = b'{"then": [{"get": {"key": "k"}}]}'
        for query, status in (("x=1&consistency=eventual", 200), ("consistency=quick", 503)):
            assert request(node.http, "POST", f"/txn?{query}", reads).status == status
