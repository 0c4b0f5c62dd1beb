"""What the comparison with one etcd does not see: several nodes, a restart, a leader that dies."""
from __future__ import annotations

import http.client
import json
import socket
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dengine import Client, Engine
from dengine._core.calls import leases
from dengine._server.etcd.cluster import Quorum
from dengine._server.etcd.locks import Locks
from dengine.config._schema import Limits
from dengine.errors import UnavailableError
from tests.etcd.clients.gateways import Gateways
from tests.support.cluster import Answer, eventually, request
from tests.support.engines import run

WITHIN_S = 10.0
SOON_S = 2.5                    # a client of etcd asks the next node after about 3 s


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


def ask(port: int, path: str, timeout: float = 5.0, **fields: Any) -> Answer:
    return request(port, "POST", f"/v3/{path}", json.dumps(fields).encode(), timeout=timeout)


def locks_of(engine: Engine) -> Locks:
    return Locks(engine, Quorum(engine), Limits(value_bytes=1 << 20))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with Gateways(tmp_path_factory.mktemp("gateways"), 3) as opened:
        yield opened


class Stream:
    """A watch over HTTP: one JSON document in each chunk."""

    def __init__(self, port: int, **asked: Any) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WITHIN_S)
        self.connection.request("POST", "/v3/watch", json.dumps({"create_request": asked}))
        self.answer = self.connection.getresponse()
        assert self.answer.status == 200
        assert "created" in self.next()

    def next(self) -> Any:
        chunk = self.answer.read1(1 << 20)
        assert chunk.endswith(b"}\n"), chunk
        return json.loads(chunk)["result"]

    def close(self) -> None:
        self.answer.close()
        self.connection.close()


# ----------------------------------------------------------------------------------- all nodes
def test_any_node_serves_all(cluster: Gateways) -> None:
    for port in cluster.ports.values():
        put = ask(port, "kv/put", key=b64("any"), value=b64(str(port)))
        assert put.status == 200
        revision = int(put.json["header"]["revision"])
        for other in cluster.ports.values():
            found = ask(other, "kv/range", key=b64("any")).json
            assert b64decode(found["kvs"][0]["value"]) == str(port).encode()
            assert int(found["header"]["revision"]) >= revision
        lease = ask(port, "lease/grant", TTL=60).json["ID"]
        for other in cluster.ports.values():
            assert ask(other, "lease/keepalive", ID=lease).json["result"]["TTL"] == "60"
        assert ask(port, "lease/revoke", ID=lease).status == 200


def test_writes_of_both_ports_are_answered_by_one_node(cluster: Gateways) -> None:
    node = cluster.nodes[1]
    steps = {"then": [{"put": {"key": "both", "value": "http"}}]}
    for _ in range(2):
        assert request(node.http, "POST", "/txn", json.dumps(steps).encode()).status == 200
        assert ask(cluster.ports[1], "kv/put", key=b64("both"), value=b64("etcd")).status == 200


def test_members_are_where_clients_reach_them(cluster: Gateways) -> None:
    for port in cluster.ports.values():
        members = ask(port, "cluster/member/list").json["members"]
        assert [member["ID"] for member in members] == ["1", "2", "3"]
        urls = [url for member in members for url in member["clientURLs"]]
        assert urls == [*cluster.urls.values()]


def test_a_compaction_counts_on_every_node(cluster: Gateways) -> None:
    ports = [*cluster.ports.values()]
    for value in "123":
        put = ask(ports[0], "kv/put", key=b64("c"), value=b64(value))
    last = int(put.json["header"]["revision"])
    before = ask(ports[1], "kv/range", key=b64("c"), revision=last - 1).json
    assert before["kvs"][0]["version"] == "2"
    assert ask(ports[1], "kv/compaction", revision=last).status == 200
    for port in ports:
        eventually("all nodes know of it", lambda port=port: ask(
            port, "kv/range", key=b64("c"), revision=last - 1).json.get("code") == 11, WITHIN_S)
        assert ask(port, "kv/range", key=b64("c"), revision=last).json["count"] == "1"
        again = ask(port, "kv/compaction", revision=last)
        assert again.json["code"] == 11


def test_a_watch_goes_on_at_another_node(cluster: Gateways) -> None:
    one, two, three = cluster.ports.values()
    first = int(ask(one, "kv/put", key=b64("w/1"), value=b64("1")).json["header"]["revision"])
    asked = {"key": b64("w/"), "range_end": b64("w0"), "prev_kv": True}
    stream = Stream(one, **asked, start_revision=first)
    seen = stream.next()
    assert [event["kv"]["mod_revision"] for event in seen["events"]] == [str(first)]
    stream.close()
    for value in "23":
        ask(two, "kv/put", key=b64("w/1"), value=b64(value))
    stream = Stream(three, **asked, start_revision=int(seen["header"]["revision"]) + 1)
    events: list[Any] = []
    while len(events) < 2:
        events += stream.next()["events"]
    stream.close()
    assert [b64decode(event["kv"]["value"]) for event in events] == [b"2", b"3"]
    assert [b64decode(event["prev_kv"]["value"]) for event in events] == [b"1", b"2"]


def test_a_lock_passes_from_one_to_the_next(cluster: Gateways) -> None:
    one, two, _ = cluster.ports.values()
    held = ask(one, "lock/lock", name=b64("lock")).json["key"]
    found: list[Any] = []
    waits = threading.Thread(target=lambda: found.append(
        ask(two, "lock/lock", WITHIN_S, name=b64("lock")).json["key"]))
    waits.start()
    eventually("two keys", lambda: ask(
        one, "kv/range", key=b64("lock/"), range_end=b64("lock0")).json["count"] == "2", WITHIN_S)
    assert not found
    assert ask(one, "lock/unlock", key=held).status == 200
    waits.join(WITHIN_S)
    assert found
    assert found[0] != held
    assert ask(one, "lock/unlock", key=found[0]).status == 200


def test_who_has_gone_waits_for_no_lock(cluster: Gateways) -> None:
    port = cluster.ports[1]
    ids = [ask(port, "lease/grant", TTL=600).json["ID"] for _ in range(3)]

    def waiting() -> str:
        return str(ask(port, "kv/range", key=b64("left/"), range_end=b64("left0")).json["count"])

    held = ask(port, "lock/lock", name=b64("left"), lease=ids[0]).json["key"]
    body = json.dumps({"name": b64("left"), "lease": ids[1]}).encode()
    with socket.create_connection(("127.0.0.1", port), WITHIN_S) as gone:
        gone.sendall(b"POST /v3/lock/lock HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b"
                     % (len(body), body))
        eventually("it waits", lambda: waiting() == "2", WITHIN_S)
    eventually("its place is free", lambda: waiting() == "1", WITHIN_S)
    assert ask(port, "lock/unlock", key=held).status == 200
    assert ask(port, "lock/lock", name=b64("left"), lease=ids[2]).status == 200


def test_a_request_that_fails_takes_no_lock_from_an_earlier_one(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_leader(*_: Any) -> None:
        raise UnavailableError("no leader for a moment")

    async def lock() -> None:
        async with Engine.open(tmp_path / "e") as engine:
            await engine.wait_leader(timeout=WITHIN_S)
            locks, asked = locks_of(engine), SimpleNamespace(name=b"n", lease=0)
            asked.lease = await leases.grant(engine, 60_000)
            held = await locks.lock(asked)
            monkeypatch.setattr(locks, "wait_until_oldest", no_leader)
            for lease in (asked.lease, 0):
                with pytest.raises(UnavailableError):
                    await locks.lock(SimpleNamespace(name=b"n", lease=lease))
            await engine.put("behind", "what was deleted")
            assert await engine.keys(b"n/") == [held["key"]]

    run(lock())


def test_a_watch_of_an_empty_range_stays_open(cluster: Gateways) -> None:
    watch = http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=0.5)
    watch.request("POST", "/v3/watch", json.dumps(
        {"create_request": {"key": b64("b"), "range_end": b64("a")}}) + '{"progress_request": {}}')
    answer = watch.getresponse()
    assert "watcher range is empty" in answer.read1(1 << 20).decode()
    with pytest.raises(TimeoutError):
        answer.read1(1 << 20)
    watch.close()


def test_a_key_that_is_put_and_deleted_at_one_revision(cluster: Gateways) -> None:
    """By two transactions within one: a watch tells both, as etcd does."""
    port, key = cluster.ports[1], b64("twice")
    steps = ({"request_put": {"key": key, "value": b64("1")}},
             {"request_delete_range": {"key": key}})
    done = ask(port, "kv/txn", success=[{"request_txn": {"success": [step]}} for step in steps])
    assert done.status == 200
    watch = Stream(port, key=key, start_revision=done.json["header"]["revision"], prev_kv=True)
    put, deleted = watch.next()["events"]
    assert (put["kv"]["value"], "prev_kv" in put) == (b64("1"), False)
    assert (deleted["type"], deleted["kv"]["key"], "prev_kv" in deleted) == ("DELETE", key, False)
    watch.close()


def test_the_same_keys_as_over_http(cluster: Gateways) -> None:
    with Client(f"http://127.0.0.1:{cluster.nodes[1].http}") as client:
        revision = client.put("both", "1")
        found = ask(cluster.ports[2], "kv/range", key=b64("both")).json
        assert found["kvs"][0]["mod_revision"] == str(revision + 1)
        ask(cluster.ports[3], "kv/put", key=b64("both"), value=b64("2"))
        assert client.get("both") == b"2"


# -------------------------------------------------------------------------------- no leader
@pytest.mark.long
def test_a_node_without_a_leader_says_so_soon(tmp_path: Path) -> None:
    with Gateways(tmp_path, 3) as cluster:
        lease = ask(cluster.ports[1], "lease/grant", TTL=60).json["ID"]
        ask(cluster.ports[1], "kv/compaction", revision=1)
        leader = cluster.wait_leader()
        left, gone = (i for i in cluster.nodes if i != leader)
        cluster.kill(leader, gone)
        port = cluster.ports[left]
        for path, fields in (("kv/put", {"key": b64("a")}), ("kv/range", {"key": b64("a")}),
                             ("lease/keepalive", {"ID": lease}), ("lease/grant", {"TTL": 5})):
            begun = time.monotonic()
            answer = ask(port, path, **fields)
            assert (answer.status, answer.json["code"]) == (503, 14), path
            assert time.monotonic() - begun < SOON_S, path
        assert ask(port, "kv/range", key=b64("a"), serializable=True).status == 200
        assert request(port, "GET", "/health").json == {"health": "false"}
        cluster.restart(leader, gone)
        eventually("the lease is kept", lambda: "TTL" in ask(
            port, "lease/keepalive", ID=lease).json.get("result", {}), WITHIN_S)
        assert ask(port, "kv/compaction", revision=1).json["code"] == 11
