"""Gateway behavior that the single-node comparison misses: clusters, restarts and failover."""

from __future__ import annotations

import http.client
import json
import socket
import threading
import time
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dengine import Client, Engine, config
from dengine._core.calls import leases
from dengine._core.http.access import UNRESTRICTED
from dengine._server import gate
from dengine._server.etcd.cluster import configured_urls
from dengine._server.etcd.kv import Keys
from dengine._server.etcd.leases import granted
from dengine._server.etcd.messages import RangeRequest, RequestOp
from dengine._server.http.handler import Request
from dengine.config._schema import Limits
from dengine.errors import UnavailableError
from tests.cli.invoke import dengine as cli
from tests.etcd.clients.gateways import Gateways
from tests.etcd.harness import WITHIN_S, Stream, b64, call, locks_of
from tests.support.cluster import eventually, free_ports, request
from tests.support.engines import run

SOON_S = 2.5  # etcd clients try the next node after about 3 s


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with Gateways(tmp_path_factory.mktemp("gateways"), 3) as opened:
        yield opened


# ----------------------------------------------------------------------------------- all nodes
def test_every_node_serves_every_request(cluster: Gateways) -> None:
    for port in cluster.ports.values():
        put = call(port, "kv/put", key=b64("any"), value=b64(str(port)))
        assert put.status == 200
        revision = int(put.json["header"]["revision"])
        for other in cluster.ports.values():
            found = call(other, "kv/range", key=b64("any")).json
            assert b64decode(found["kvs"][0]["value"]) == str(port).encode()
            assert int(found["header"]["revision"]) >= revision
        lease = call(port, "lease/grant", TTL=60).json["ID"]
        for other in cluster.ports.values():
            assert call(other, "lease/keepalive", ID=lease).json["result"]["TTL"] == "60"
        assert call(port, "lease/revoke", ID=lease).status == 200


def test_one_node_serves_transactions_on_both_ports(cluster: Gateways) -> None:
    node = cluster.nodes[1]
    operations = {"then": [{"put": {"key": "both", "value": "http"}}]}
    for _ in range(2):
        assert request(node.http, "POST", "/txn", json.dumps(operations).encode()).status == 200
        assert call(cluster.ports[1], "kv/put", key=b64("both"), value=b64("etcd")).status == 200


def test_lease_of_a_native_ttl_cannot_be_used_in_a_put(cluster: Gateways) -> None:
    body = json.dumps({"key": "ttl", "value": "1", "ttl": 600}).encode()
    assert request(cluster.nodes[1].http, "POST", "/kv", body).status == 200
    port, key = cluster.ports[1], b64("ttl")
    lease = call(port, "kv/range", key=key).json["kvs"][0]["lease"]
    assert call(port, "kv/put", key=key, lease=lease).json["code"] == 5
    assert call(port, "kv/put", key=key, ignore_lease=True).json["code"] == 5
    assert call(port, "lease/keepalive", ID=lease).json["result"]["TTL"] == "600"
    assert call(port, "lease/revoke", ID=lease).status == 200
    assert "kvs" not in call(port, "kv/range", key=key).json


def test_proclaim_without_a_lease_keeps_the_lease(cluster: Gateways) -> None:
    port, name = cluster.ports[1], b64("proclaimed")
    leader = call(port, "election/campaign", name=name).json["leader"]
    lease = leader.pop("lease")
    assert call(port, "election/proclaim", leader=leader, value=b64("new")).status == 200
    assert call(port, "election/leader", name=name).json["kv"]["value"] == b64("new")
    call(port, "lease/revoke", ID=lease)
    assert "kv" not in call(port, "election/leader", name=name).json
    assert call(port, "election/proclaim", leader=leader).json["error"] == "election: not leader"


def test_lease_of_under_a_second_is_not_reported_as_expired(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path) as engine:
            await engine.wait_leader(timeout=WITHIN_S)
            assert await granted(engine, await leases.grant(engine, 999)) == 1

    run(main())


@pytest.mark.parametrize(
    ("members", "ports", "expected"),
    [
        ([2, 3], [1, 2, 3], [2, 3]),
        ([2, 3], [2, 3], [2, 3]),
        ([1, 2], [1, 2, 3], [1, 2]),
        ([1, 2, 3, 4], [1, 2, 3, 4], [1, 2, 3, 4]),
        ([1, 2, 3, 4], [1, 2, 3], [1, 2, 3]),
        ([2, 3, 4], [1, 2, 3], [2, 3]),
        ([2, 3, 4], [2, 3, 4], [2, 3, 4]),
    ],
)
def test_client_urls_follow_changes_of_members(members, ports, expected) -> None:
    urls = configured_urls(node_2([f"http://db:{2370 + n}" for n in ports]), members, "http")
    assert {id: urls[id] for id in members if id in urls} == {
        id: f"http://db:{2370 + id}" for id in expected
    }


@pytest.mark.parametrize(("host", "scheme"), [("db", "https"), ("proxy", "http")])
def test_client_urls_get_the_scheme_of_the_port(host, scheme) -> None:
    settings = node_2([f"http://{host}:{2370 + n}" for n in (1, 2, 3)])
    assert configured_urls(settings, [1, 2, 3], "https")[3] == f"{scheme}://{host}:2373"


def node_2(urls: list[str]) -> config.Config:
    members = [config.Member(id=id, address=f"db:{9080 + id}") for id in (1, 2, 3)]
    return config.Config(
        cluster=config.Cluster(node_id=2, initial_cluster=members, db_root_dir="unused"),
        etcd=config.Etcd(port=2372, client_urls=tuple(urls)),
    )


@pytest.mark.long
def test_status_tells_a_learner(tmp_path: Path) -> None:
    with Gateways(tmp_path, 1) as cluster:
        [cluster.ports[2]] = free_ports(1)
        learner = cluster.join(2)
        learner.process = cluster.spawn(2)
        cli(
            "member",
            "add",
            "2",
            f"127.0.0.1:{learner.raft}",
            "--health",
            f"127.0.0.1:{cluster.nodes[1].health}",
            status=0,
        )
        eventually(
            "it reports that it is a learner",
            lambda: (
                (response := call(cluster.ports[2], "maintenance/status")).status == 200
                and response.json.get("isLearner")
            ),
            WITHIN_S,
        )
        assert "isLearner" not in call(cluster.ports[1], "maintenance/status").json


def test_member_list_has_the_client_urls(cluster: Gateways) -> None:
    for port in cluster.ports.values():
        members = call(port, "cluster/member/list").json["members"]
        assert [member["ID"] for member in members] == ["1", "2", "3"]
        urls = [url for member in members for url in member["clientURLs"]]
        assert urls == [*cluster.urls.values()]


def test_compaction_applies_to_every_node(cluster: Gateways) -> None:
    ports = [*cluster.ports.values()]
    for value in "123":
        put = call(ports[0], "kv/put", key=b64("c"), value=b64(value))
    last = int(put.json["header"]["revision"])
    before = call(ports[1], "kv/range", key=b64("c"), revision=last - 1).json
    assert before["kvs"][0]["version"] == "2"
    assert call(ports[1], "kv/compaction", revision=last).status == 200
    for port in ports:
        eventually(
            "the node compacts",
            lambda port=port: (
                call(port, "kv/range", key=b64("c"), revision=last - 1).json.get("code") == 11
            ),
            WITHIN_S,
        )
        assert call(port, "kv/range", key=b64("c"), revision=last).json["count"] == "1"
        again = call(port, "kv/compaction", revision=last)
        assert again.json["code"] == 11


def test_watch_resumes_on_another_node(cluster: Gateways) -> None:
    one, two, three = cluster.ports.values()
    first = int(call(one, "kv/put", key=b64("w/1"), value=b64("1")).json["header"]["revision"])
    params = {"key": b64("w/"), "range_end": b64("w0"), "prev_kv": True}
    stream = Stream(one, **params, start_revision=first)
    seen = stream.next()
    assert [event["kv"]["mod_revision"] for event in seen["events"]] == [str(first)]
    stream.close()
    for value in "23":
        call(two, "kv/put", key=b64("w/1"), value=b64(value))
    stream = Stream(three, **params, start_revision=int(seen["header"]["revision"]) + 1)
    events: list[Any] = []
    while len(events) < 2:
        events += stream.next()["events"]
    stream.close()
    assert [b64decode(event["kv"]["value"]) for event in events] == [b"2", b"3"]
    assert [b64decode(event["prev_kv"]["value"]) for event in events] == [b"1", b"2"]


def test_lock_passes_to_the_next_waiter(cluster: Gateways) -> None:
    one, two, _ = cluster.ports.values()
    held = call(one, "lock/lock", name=b64("lock")).json["key"]
    found: list[Any] = []
    waiter = threading.Thread(
        target=lambda: found.append(call(two, "lock/lock", WITHIN_S, name=b64("lock")).json["key"])
    )
    waiter.start()
    eventually(
        "two keys",
        lambda: (
            call(one, "kv/range", key=b64("lock/"), range_end=b64("lock0")).json["count"] == "2"
        ),
        WITHIN_S,
    )
    assert not found
    assert call(one, "lock/unlock", key=held).status == 200
    waiter.join(WITHIN_S)
    assert found
    assert found[0] != held
    assert call(one, "lock/unlock", key=found[0]).status == 200


def test_disconnected_client_leaves_the_lock_queue(cluster: Gateways) -> None:
    port = cluster.ports[1]
    ids = [call(port, "lease/grant", TTL=600).json["ID"] for _ in range(3)]

    def waiting() -> str:
        return str(call(port, "kv/range", key=b64("left/"), range_end=b64("left0")).json["count"])

    held = call(port, "lock/lock", name=b64("left"), lease=ids[0]).json["key"]
    body = json.dumps({"name": b64("left"), "lease": ids[1]}).encode()
    with socket.create_connection(("127.0.0.1", port), WITHIN_S) as gone:
        gone.sendall(
            b"POST /v3/lock/lock HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b"
            % (len(body), body)
        )
        eventually("the client is queued", lambda: waiting() == "2", WITHIN_S)
    eventually("the client is dequeued", lambda: waiting() == "1", WITHIN_S)
    assert call(port, "lock/unlock", key=held).status == 200
    assert call(port, "lock/lock", name=b64("left"), lease=ids[2]).status == 200


def test_failed_lock_request_does_not_release_the_held_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_leader(*_: Any) -> None:
        raise UnavailableError("no leader for a moment")

    async def lock() -> None:
        async with Engine.open(tmp_path / "e") as engine:
            await engine.wait_leader(timeout=WITHIN_S)
            locks, params = locks_of(engine), SimpleNamespace(name=b"n", lease=0)
            params.lease = await leases.grant(engine, 60_000)
            held = await locks.lock(params, UNRESTRICTED)
            monkeypatch.setattr(locks, "wait_until_oldest", no_leader)
            for lease in (params.lease, 0):
                with pytest.raises(UnavailableError):
                    await locks.lock(SimpleNamespace(name=b"n", lease=lease), UNRESTRICTED)
            await engine.put("barrier", "wait for the cleanup")
            assert await engine.keys(b"n/") == [held["key"]]

    run(lock())


@pytest.mark.long
def test_watch_on_an_empty_range_stays_open(cluster: Gateways) -> None:
    watch = http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=0.5)
    watch.request(
        "POST",
        "/v3/watch",
        json.dumps({"create_request": {"key": b64("b"), "range_end": b64("a")}})
        + '{"progress_request": {}}',
    )
    response = watch.getresponse()
    assert "watcher range is empty" in response.read1(1 << 20).decode()
    with pytest.raises(TimeoutError):
        response.read1(1 << 20)
    watch.close()


def test_key_put_and_deleted_in_one_revision(cluster: Gateways) -> None:
    """With two nested transactions, a watch reports both events, as in etcd."""
    port, key = cluster.ports[1], b64("twice")
    operations = (
        {"request_put": {"key": key, "value": b64("1")}},
        {"request_delete_range": {"key": key}},
    )
    done = call(
        port,
        "kv/txn",
        success=[{"request_txn": {"success": [operation]}} for operation in operations],
    )
    assert done.status == 200
    watch = Stream(port, key=key, start_revision=done.json["header"]["revision"], prev_kv=True)
    put, deleted = watch.next()["events"]
    assert (put["kv"]["value"], "prev_kv" in put) == (b64("1"), False)
    assert (deleted["type"], deleted["kv"]["key"], "prev_kv" in deleted) == ("DELETE", key, False)
    watch.close()


@pytest.mark.parametrize(
    "fields", [{}, {"range_end": b64("past0")}, {"range_end": b64("past0"), "sort_order": 2}]
)
def test_past_revision_of_a_range_that_is_now_empty(cluster: Gateways, fields: Any) -> None:
    port, key = cluster.ports[1], b64("past/k")
    revision = call(port, "kv/put", key=key, value=b64("v")).json["header"]["revision"]
    expected = call(port, "kv/range", key=key).json["kvs"]
    call(port, "kv/deleterange", key=key)
    assert call(port, "kv/range", key=key, revision=revision, **fields).json["kvs"] == expected


def test_gateway_and_http_api_share_keys(cluster: Gateways) -> None:
    with Client(f"http://127.0.0.1:{cluster.nodes[1].http}") as client:
        revision = client.put("both", "1")
        found = call(cluster.ports[2], "kv/range", key=b64("both")).json
        assert found["kvs"][0]["mod_revision"] == str(revision + 1)
        call(cluster.ports[3], "kv/put", key=b64("both"), value=b64("2"))
        assert client.get("both") == b"2"


# -------------------------------------------------------------------------------- no leader
@pytest.mark.long
@pytest.mark.timing
def test_node_without_a_leader_fails_fast(tmp_path: Path) -> None:
    with Gateways(tmp_path, 3) as cluster:
        lease = call(cluster.ports[1], "lease/grant", TTL=60).json["ID"]
        call(cluster.ports[1], "kv/compaction", revision=1)
        leader = cluster.wait_leader()
        survivor, follower = (i for i in cluster.nodes if i != leader)
        cluster.kill(leader, follower)
        port = cluster.ports[survivor]
        for path, fields in (
            ("kv/put", {"key": b64("a")}),
            ("kv/range", {"key": b64("a")}),
            ("lease/keepalive", {"ID": lease}),
            ("lease/grant", {"TTL": 5}),
        ):
            started = time.monotonic()
            response = call(port, path, **fields)
            assert (response.status, response.json["code"]) == (503, 14), path
            assert time.monotonic() - started < SOON_S, path
        assert call(port, "kv/range", key=b64("a"), serializable=True).status == 200
        assert request(port, "GET", "/health").json == {"health": "false"}
        cluster.restart(leader, follower)
        eventually(
            "the lease is renewed",
            lambda: "TTL" in call(port, "lease/keepalive", ID=lease).json.get("result", {}),
            WITHIN_S,
        )
        assert call(port, "kv/compaction", revision=1).json["code"] == 11


# ---------------------------------------------------------------------------------------- limits
def test_requests_beyond_the_limit_of_a_body_are_not_ignored(cluster: Gateways) -> None:
    port, one = cluster.ports[1], b'{"ID":777}'
    assert request(port, "POST", "/v3/lease/keepalive", one * 1000).body.count(b"\n") == 1000
    for path in ("/v3/lease/keepalive", "/v3/watch"):
        response = request(port, "POST", path, one * 1001)
        assert (response.status, b"1,000 requests" in response.body) == (400, True)


@pytest.mark.long
def test_txn_reads_either_end_of_a_range_above_its_read_limit(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as engine:
            await engine.wait_leader(timeout=WITHIN_S)
            for number in range(35):
                await engine.put(f"k{number}", bytes(1 << 20))
            gate.begin(Request("POST", "/v3/kv/txn", "", {}, b""), "/v3/kv/txn")
            keys = Keys(engine, Limits(value_bytes=1 << 20), 128)
            for order, key in ((1, b"k0"), (2, b"k9")):
                read = RangeRequest(key=b"k", range_end=b"l", limit=1, sort_order=order)
                _, response = await keys.run_single(RequestOp(request_range=read), UNRESTRICTED)
                found = response["response_range"]
                assert [kv["key"] for kv in found["kvs"]] == [key]
                assert (found["count"], found["more"]) == (35, True)

    run(main())
