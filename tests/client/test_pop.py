"""`pop` of a busy key returns each value once, even if responses are lost and leaders change."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine import Client, errors
from tests.contract.blocking import unwrapped
from tests.support.cluster import Cluster, eventually, request

WAIT_S = 60


def make_busy(db):
    def conflict(*_, **__):
        raise errors.ConflictError("another write came first")

    unwrapped(db).delete = conflict


def lose_responses(db, other, meanwhile=lambda: None):
    """Let `other` send each transaction first, so that `db` gets the response to a retry."""
    steps = unwrapped(db)._steps

    def as_retry(request, *more):
        if request.path == "/txn":
            other.put("hits", "latest")
            other._request(request, None)
            meanwhile()
        return steps(request, *more)

    unwrapped(db)._steps = as_retry


def test_watch_supplies_the_value_of_a_lost_response(url, kind):
    with kind(url) as db, Client(url) as other:
        db.put("hits", "first")
        make_busy(db)
        lose_responses(db, other, lambda: other.put("hits", "later"))
        assert (db.pop("hits"), other.pop("hits")) == (b"latest", b"later")


@pytest.mark.long
def test_history_that_has_moved_on_since_the_read_does_not_matter(tmp_path):
    def conflict(*_, **__):
        for _ in range(4):
            other.put("large", bytes(600_000))
        raise errors.ConflictError("another write came first")

    with Cluster(tmp_path, 1, settings={"watch.history_bytes": 1 << 20}) as cluster:
        url = f"127.0.0.1:{cluster.nodes[cluster.wait_leader()].http}"
        with Client(url) as db, Client(url) as other:
            db.put("hits", "first")
            db.delete = conflict
            lose_responses(db, other)
            assert db.pop("hits") == b"latest"


def test_value_that_cannot_be_recovered_is_an_error(url, monkeypatch):
    def compacted(_):
        raise errors.CompactedError("compacted", 1)

    monkeypatch.setattr("dengine.client._threads.ClientWatch.__next__", compacted)
    with Client(url) as db, Client(url) as other:
        db.put("hits", "first")
        make_busy(db)
        lose_responses(db, other)
        with pytest.raises(errors.OutcomeUnknownError, match="was deleted at revision"):
            db.pop("hits", None)


@pytest.mark.parametrize("shared", [False, True])
def test_store_finds_dropped_results_in_its_history(tmp_path, shared):
    with dengine.open(tmp_path, shared=shared) as db:
        db["hits"] = "7"
        make_busy(db)
        commit = db._commit
        db._commit = lambda *arguments: commit(*arguments)._replace(results=None)
        assert (db.pop("hits"), len(db)) == (b"7", 0)


def lossy(client, lost):
    """Discard the response to every second write, and send the same request again."""
    send = client._request

    def twice(request, timeout):
        if request.write and random.random() < 0.5:
            send(request, timeout)
            lost[request.method] += 1
        return send(request, timeout)

    client._request = client._commit = twice
    return client


@pytest.mark.long
@pytest.mark.parametrize("rights", ['"read", "write", "watch"', '"read", "write"'], ids=len)
def test_popped_counts_add_up(tmp_path, rights):
    def add():
        with Client(urls, WAIT_S, token=token) as db:
            while not stop.is_set():
                db.add("hits", n := random.randrange(1, 10**6))
                added.append(n)

    def pop():
        with lossy(Client(urls, WAIT_S, token=token), lost) as db:
            while not stop.is_set():
                popped.append(int(db.pop("hits", 0)))

    def let_run():
        def has_advanced():
            assert not [task.result() for task in tasks if task.done()]
            return len(added) > adds + 200 and sum(map(bool, popped)) > pops + 5

        adds = len(added)
        pops = sum(map(bool, popped))
        eventually("adds and pops go on", has_advanced, WAIT_S)

    added, popped, lost, stop = [], [], Counter(), threading.Event()
    with (
        Cluster(tmp_path, settings={"access.required": True}) as cluster,
        ThreadPoolExecutor(12) as pool,
    ):
        node = cluster.nodes[cluster.wait_leader()]
        admin = {"Authorization": f"Bearer {(node.data / 'admin.token').read_text().strip()}"}
        body = f'{{"rights": [{rights}]}}'.encode()
        token = request(node.health, "PUT", "/admin/tokens/app", body, admin).json["token"]
        urls = [f"127.0.0.1:{each.http}" for each in cluster.nodes.values()]
        tasks = [pool.submit(work) for work in [add] * 3 + [pop] * 8]
        try:
            for _ in range(2):
                let_run()
                cluster.kill(leader := cluster.wait_leader())
                let_run()
                cluster.start(leader)
                cluster.wait_caught_up(leader)
        finally:
            stop.set()
        for task in tasks:
            task.result()
        with Client(urls, WAIT_S, token=token) as db:
            remaining = int(db.get("hits", 0, consistency="linearizable"))
    print(f"{len(added)} adds, {sum(map(bool, popped))} counts popped, lost responses: {lost}")
    assert sum(popped) + remaining == sum(added)
    assert lost.total() > 0
    assert (lost["POST"] > 0) == ("watch" in rights)
