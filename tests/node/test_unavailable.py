"""A real node without a quorum: what its callers and its operator see."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import dengine
from dengine import Client, Engine, errors
from tests.support.cluster import Cluster, eventually, request
from tests.support.engines import others, run, three, until

SOON_S = 20.0
# With this timeout, a request that the node held would fail its test.
SETTINGS = {
    "http.request_timeout_ms": 60_000,
    "http.idempotency_retention_ms": 240_000,
    "machines": {"ledger": "tests.machines.ledger:Ledger"},
}
REFUSED = [
    ("PUT", "/kv/k", b"v", "not_proposed"),
    ("DELETE", "/kv/k", None, "not_proposed"),
    ("POST", "/txn", b'{"then": [{"put": {"key": "k", "value": "v"}}]}', "not_proposed"),
    ("POST", "/leases", b'{"ttl": 5}', "not_proposed"),
    ("POST", "/machines/ledger/pay_in", b'["a", 1]', "not_proposed"),
    ("POST", "/machines/ledger/balance?consistency=linearizable", b'["a"]', "unavailable"),
    ("GET", "/kv/k?consistency=lease", None, "unavailable"),
    ("GET", "/kv?consistency=linearizable", None, "unavailable"),
    ("POST", "/leases/renew", b'{"ids": [1]}', "unavailable"),
    ("GET", "/watch", None, "unavailable"),
]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, settings=SETTINGS) as started:
        started.wait_leader()
        assert started.put(1, "k", "old").status == 200
        yield started


def signal_others(cluster: Cluster, number: signal.Signals) -> None:
    for i in (2, 3):
        cluster.nodes[i].process.send_signal(number)


@pytest.mark.usefixtures("client_clock")
@pytest.mark.long
def test_node_refuses_at_once_and_says_why(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    with dengine.open(node.data, shared=True) as attached:
        signal_others(cluster, signal.SIGSTOP)
        try:
            assert cluster.put(1, "held", "v").status in (503, 504)
            waiting = threading.Thread(target=attached.put, args=("attached", "v"))
            waiting.start()
            for method, path, body, code in REFUSED:
                response = request(node.http, method, path, body)
                assert (response.status, response.json["code"]) == (503, code), path
            assert cluster.get(1, "k", "eventual").json == {"value": "old"}
            assert [cluster.check(1, path) for path in ("/ready", "/replica", "/health")] == [
                503,
                503,
                200,
            ]
            assert cluster.health(1)["unavailable"] == "it has no leader"
            assert cluster.metrics(1)["unavailable"] == 1
            with (
                Client(f"127.0.0.1:{node.http}", timeout=0.5) as client,
                pytest.raises(errors.NotProposedError, match="because it has no leader"),
            ):
                client.put("k", "v")
            eventually("a warning", lambda: "is unavailable" in node.log.read_text(), SOON_S)
        finally:
            signal_others(cluster, signal.SIGCONT)
        waiting.join()
        assert attached.get("attached") == b"v", "an attached process has no other node, and waits"
    eventually("it says so", lambda: "available again" in node.log.read_text(), SOON_S)
    assert cluster.get(1, "k", "linearizable").json == {"value": "old"}
    assert cluster.metrics(1)["unavailable"] == 0


@pytest.mark.long
def test_lead_resumes_after_an_outage_without_waiting_for_its_old_lease(cluster: Cluster) -> None:
    """The TTL is longer than the test, and the function's write fails long before it."""
    tokens, failed = [], threading.Event()

    def main(lock: dengine.Lock) -> str:
        tokens.append(lock.token)
        if len(tokens) > 1:
            return "resumed"
        signal_others(cluster, signal.SIGSTOP)
        try:
            client.put("k", "v", fence=lock)
        finally:
            failed.set()
        return "written without a quorum"

    def end_outage() -> None:
        """Wait until the candidate has given up releasing its lock."""
        failed.wait(SOON_S)
        try:
            eventually("it campaigns again", lambda: len(campaigns) > 1, SOON_S)
        finally:
            signal_others(cluster, signal.SIGCONT)

    def new_lock(*args: object, **named: object) -> dengine.Lock:
        campaigns.append(lock := Client.lock(client, *args, **named))
        return lock

    campaigns: list[dengine.Lock] = []
    with Client(f"127.0.0.1:{cluster.nodes[1].http}", timeout=3) as client:
        client.lock = new_lock
        client._renewer.renewals.release_later = lambda *_: False  # as after a long outage
        (helper := threading.Thread(target=end_outage)).start()
        assert client.lead("scheduler", main, ttl=600) == "resumed"
        helper.join()
    assert tokens[1] > tokens[0]


def test_lead_raises_an_error_from_another_cluster(tmp_path: Path, closed: str) -> None:
    with dengine.open(tmp_path / "store") as store, Client(closed, timeout=0.1) as other:
        with pytest.raises(errors.NotProposedError):
            store.lead("scheduler", lambda: other.put("k", "v"))
        assert store.count() == 0


@pytest.mark.long
def test_lock_timeout_covers_requests_without_a_quorum(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(
            tmp_path, http__request_timeout_ms=60_000, http__idempotency_retention_ms=240_000
        ) as engines:
            engine: Engine = others(engines)[0]
            await asyncio.gather(*(each.close() for each in engines if each is not engine))
            await until("the leader steps down", lambda: not engine.is_leader)
            with pytest.raises(errors.UnavailableError):
                async with engine.lock("report", timeout=0.5):
                    pass

    run(main())
