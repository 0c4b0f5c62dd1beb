"""Counts the requests and new connections of everyday calls. On a real network, each takes time."""

import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import AsyncClient, Client
from dengine._system.clock import monotonic
from dengine.client._connection import Connection
from dengine.client._network import Network
from tests.support.cluster import eventually
from tests.support.engines import WAIT_S, run

IDLE_S = 16
STATES = pytest.mark.parametrize("state", ["new", "warm", "idle"])


class Counting(Network):
    def __init__(self):
        super().__init__()
        self.skipped_s = 0
        self.now = lambda: monotonic() + self.skipped_s
        self.reset()

    def reset(self):
        self.requests, self.connections = [], 0

    def connect(self, *address):
        self.connections += 1
        return super().connect(*address)


@pytest.fixture
def network(monkeypatch):
    """Counts for all clients, which never take a busy machine for a slow node."""

    def start(connection, request, now, start=Connection.start):
        network.requests.append(f"{request.method} /{request.path.split('?')[0].split('/')[1]}")
        start(connection, request, now)

    network = Counting()
    monkeypatch.setattr(Connection, "start", start)
    monkeypatch.setattr("dengine.client._base.BaseClient._network", network)
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)
    monkeypatch.setattr("dengine.client._retry_state.SILENCE_S", WAIT_S)
    monkeypatch.setattr("dengine.client._tasks.FIRST_WAIT_S", WAIT_S)
    monkeypatch.setattr("dengine.client._tasks.MAX_WAIT_S", WAIT_S)
    return network


def free_lock(db):
    with db.lock("trips/lock", ttl=600):
        pass


def swap(txn):
    txn["trips/a"], txn["trips/b"] = txn.get("trips/b", b""), txn.get("trips/a", b"")


def save_indexed(db):
    def write(txn):
        records = db.typed("trips/records/", int).within(txn)
        for name, old in zip(names, records.get_many(names), strict=True):
            del txn[f"trips/index/{old}/{name}"]
            records[name] = new = (old or 0) + 1
            txn[f"trips/index/{new}/{name}"] = ""

    names = [*map(str, range(1000))]
    db.transact(write)


# The requests of a new, a warm and an idle client. A write first needs a deadline.
CALLS = {
    "get": (lambda db: db.get("trips/a"), 1, 1, 1),
    "get_many": (lambda db: db.get_many(["trips/a", "trips/b"]), 1, 1, 1),
    "range": (lambda db: list(db.items("trips/")), 1, 1, 1),
    "1,000 indexed records": (save_indexed, 3, 2, 3),
    "put": (lambda db: db.put("trips/a", "v"), 2, 1, 2),
    "put with a TTL": (lambda db: db.put("trips/t", "v", ttl=600), 2, 1, 2),
    "delete": (lambda db: db.delete("trips/t"), 2, 1, 2),
    "add": (lambda db: db.add("trips/n"), 2, 1, 2),
    "update": (lambda db: db.update({"trips/a": "1", "trips/b": "2"}), 2, 1, 2),
    "transact": (lambda db: db.transact(swap), 4, 3, 4),
    "free lock": (free_lock, 3, 2, 3),
}


@pytest.mark.parametrize("name", CALLS)
def test_one_call(url, network, name):
    call, new, warm, idle = CALLS[name]
    counts = []
    with Client(url, 60) as db:
        for network.skipped_s in (0, 0, IDLE_S):
            network.reset()
            call(db)
            counts.append((len(network.requests), network.connections))
    assert counts == [(new, 1), (warm, 0), (idle, 1)]


@STATES
@pytest.mark.parametrize(("puts", "groups"), [(100, 2), (1000, 20)])
def test_concurrent_puts(url, network, state, puts, groups):
    async def main():
        async with AsyncClient(url, 60) as db:
            for network.skipped_s in {"new": [0], "warm": [0, 0], "idle": [0, IDLE_S]}[state]:
                network.reset()
                await asyncio.gather(*(db.put(f"burst/{n}", "v") for n in range(puts)))

    run(main())
    expected = {"GET /limits": int(state != "warm"), "PUT /kv": 7, "POST /puts": groups}
    assert Counter(network.requests) == Counter(expected)
    assert network.connections <= 7 + groups


def test_puts_beyond_the_limit_of_calls_are_grouped_too(url, network):
    async def main():
        async with AsyncClient(url, 60) as db:
            await asyncio.gather(*(db.put("burst/0", "v") for _ in range(8000)))

    run(main())
    assert len(network.requests) < 400


def test_threads_share_one_fetch(peer, network):
    def offers():
        eventually("the others wait", lambda: len(waiting) == 8, WAIT_S)
        yield "1; max-age=11"

    def wait(*arguments, wait=network.wait):
        waiting.add(threading.get_ident())
        return wait(*arguments)

    waiting = set()
    peer.deadlines, network.wait = offers(), wait
    with Client(peer.url, 60) as db, ThreadPoolExecutor(8) as pool:
        first = pool.submit(db.put, "k", "v")
        eventually("it fetches", lambda: waiting, WAIT_S)
        assert all([*pool.map(db.put, "abcdefg", "abcdefg"), first.result()])
    assert Counter(network.requests) == {"GET /limits": 1, "PUT /kv": 8}


def test_waiter_takes_over_a_lock_on_its_open_connection(url, network):
    with Client(url, 60) as holder, Client(url, 60) as waiter, ThreadPoolExecutor(1) as thread:
        with holder.lock("trips/lock", ttl=600):
            taken = thread.submit(free_lock, waiter)
            eventually("it watches", lambda: "GET /watch" in network.requests, WAIT_S)
            network.reset()
        taken.result()
    assert network.requests == ["DELETE /leases", "GET /waiter", "DELETE /leases"]
    assert network.connections == 0
