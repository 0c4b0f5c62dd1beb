"""No write can remove the key of a lock, or slip past its fence."""

import asyncio
import os

import pytest

import dengine
from dengine import Client, errors
from tests.support.cluster import Cluster, eventually, free_ports, request
from tests.support.engines import run
from tests.support.processes import in_fork


@pytest.mark.long
def test_fence_in_the_query_string_of_a_transaction_is_rejected(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        response = request(
            node.http,
            "POST",
            "/txn?lock=job&token=1",
            b'{"then": [{"put": {"key": "late", "value": "v"}}]}',
        )
        assert (response.status, request(node.http, "GET", "/kv/late").status) == (400, 404)


def test_clear_and_popitem_leave_a_lock_alone(store):
    with store.lock("a") as lock:
        store.update({"a/x": "1", "b": "2"})
        assert store.popitem() == (b"a/x", b"1")
        store.clear()
        assert len(store) == 1
        store.put("k", "v", fence=lock)


def test_lock_key_is_still_protected_after_a_snapshot_and_a_restart(tmp_path):
    def hold_and_die():
        store = dengine.open(tmp_path)
        store.lock("a", ttl=600).__enter__()
        store.snapshot()
        os._exit(0)

    in_fork(hold_and_die)
    with dengine.open(tmp_path) as store:
        assert store.delete_range("a") == 0
        with pytest.raises(errors.RequestError, match="belongs to a lock"):
            store[next(iter(store))] = "v"


def test_add_after_a_limited_range_delete_accounts_for_a_skipped_lock_key(store):
    store.update({"a/m": "no number", "a/n": "no number"})
    with store.lock("a"):
        operations = [{"delete_range": {"prefix": "a/", "limit": 1}}, {"add": {"key": "a/m"}}]
        assert store.txn(then=operations).results == [1, 1]
        with pytest.raises(errors.RequestError, match="not an integer"):
            store.txn(then=[operations[0], {"add": {"key": "a/n"}}])


@pytest.mark.long
def test_etcd_range_delete_lists_only_what_it_deleted(tmp_path):
    (port,) = free_ports(1)
    with (
        Cluster(tmp_path, 1, settings={"etcd.port": port}) as one,
        Client(f"127.0.0.1:{one.nodes[1].http}") as client,
        client.lock("a"),
    ):
        client.put("a/k", "v")
        response = request(
            port,
            "POST",
            "/v3/kv/deleterange",
            b'{"key": "AA==", "range_end": "AA==", "prev_kv": true}',
        ).json
        assert (response["deleted"], [kv["key"] for kv in response["prev_kvs"]]) == ("1", ["YS9r"])


def test_waiter_keeps_an_ordinary_key_that_resembles_a_lock_key(store, caplog):
    store["users/lock@mail.example.com"] = "v"
    with pytest.raises(TimeoutError), store.lock("users", timeout=0.1):
        pass
    assert list(store) == [b"users/lock@mail.example.com"]
    eventually("the key is logged", lambda: "the lock 'users' is blocked by" in caplog.text, 10)
    assert "example.com" not in caplog.text


def test_fence_guards_a_transaction_whose_comparisons_are_none(store):
    with pytest.raises(errors.LeaseLostError):
        store.txn(None, [{"put": {"key": "k", "value": "v"}}], fence=("gone", 1))
    assert "k" not in store


def test_lock_counts_as_lost_after_a_cancelled_release(tmp_path):
    async def main():
        async with dengine.Engine.open(tmp_path) as db:
            lock = db.lock("job", ttl=600)

            async def hold():
                async with lock:
                    asyncio.current_task().cancel()

            await asyncio.wait([asyncio.create_task(hold())])
            async with db.lock("job"):
                assert lock.lost

    run(main())
