"""POST /locks/NAME and POST /waiter, on real nodes."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.parse import quote

import pytest

from dengine import Client, errors
from dengine.client._commands import kv, leases
from tests.security.harness import create_token, token_request
from tests.shared.processes import paused
from tests.support.cluster import SLOW_ELECTIONS, Cluster, eventually, free_ports, request

SOON_S = 10


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("nodes")) as cluster:
        yield [node.http for node in cluster.nodes.values()]


@pytest.fixture
def client(ports):
    with Client(f"127.0.0.1:{ports[0]}") as client:
        yield client


def grant(port, ttl=60):
    return request(port, "POST", "/leases", b'{"ttl": %g}' % ttl).json["id"]


def acquire(port, name, lease, **fields):
    body = json.dumps({"lease": lease, **fields}).encode()
    return request(port, "POST", f"/locks/{quote(name)}", body, {"Idempotency-Key": "ignored"})


def test_it_is_the_lock_of_the_python_api(ports, client):
    name, lease = "/nightly//é %/", grant(ports[1])
    with client.lock(name) as first:
        queued = acquire(ports[1], name, lease)
        assert (queued.status, queued.json["code"]) == (409, "lock_held")
    with pytest.raises(TimeoutError), client.lock(name, timeout=0):
        pass
    (token,) = {acquire(port, name, lease).json["token"] for port in ports}
    client.put("report", "done", fence=(name, token))
    request(ports[2], "DELETE", f"/leases/{lease}")
    with client.lock(name, timeout=0) as last:
        assert first.token < token < last.token


def test_holder_is_the_value_of_the_key(ports, client):
    named, unnamed = grant(ports[0]), grant(ports[0])
    token = acquire(ports[0], "named", named, holder="café 7").json["token"]
    assert acquire(ports[1], "named", named, holder="other").json["token"] == token
    assert acquire(ports[0], "named", unnamed).status == 409
    first, second = client.values("named/")
    assert first.decode() == "café 7"
    assert second.startswith(b"127.0.0.1")


def test_holder_has_the_size_limit_of_a_value(ports, client):
    holder = "x" * (request(ports[0], "GET", "/limits").json["value_bytes"] + 1)
    assert acquire(ports[0], "large", grant(ports[0]), holder=holder).status == 413
    assert client.count("large/") == 0


def test_delete_says_how_to_release_the_lock(ports, client):
    with client.lock("kept/a"):
        refused = request(ports[0], "DELETE", "/locks/kept/a")
        assert (refused.status, refused.headers["Allow"]) == (405, "POST")
        assert refused.json["code"] == "method_not_allowed"
        assert "revoke its lease with DELETE /leases/ID" in refused.json["detail"]
        assert client.count("kept/") == 1


def test_waiters_keep_their_places_and_wake_in_order(ports, client):
    ids = [grant(port) for port in ports]
    with ThreadPoolExecutor() as pool:
        with client.lock("fair"):
            assert [acquire(ports[0], "fair", lease).status for lease in ids] == [409] * 3
            revision = client.entry(b"fair/lock@%016x" % ids[0]).revision
            assert acquire(ports[1], "fair", ids[0], wait=0.05).status == 409
            assert client.entry(b"fair/lock@%016x" % ids[0]).revision == revision
            waits = [
                pool.submit(acquire, port, "fair", lease, wait=4.9)
                for port, lease in zip(ports, ids, strict=True)
            ]
        for i, lease in enumerate(ids):
            assert waits[i].result().status == 200
            assert not any(each.done() for each in waits[i + 1 :])
            request(ports[0], "DELETE", f"/leases/{lease}")


@pytest.mark.long
def test_ended_lease_is_not_told_to_go_on_waiting(ports, client):
    lease = grant(ports[0])
    with ThreadPoolExecutor() as pool, client.lock("ended"):
        waiting = pool.submit(acquire, ports[0], "ended", lease, wait=1)
        eventually("it is queued", lambda: client.count("ended/") == 2, SOON_S)
        request(ports[0], "DELETE", f"/leases/{lease}")
        assert waiting.result().json["code"] == "lease_not_found"
    assert acquire(ports[0], "ended", lease).status == 404
    assert client.count("ended/") == 0


def test_keys_without_a_lease_neither_block_nor_hold_the_lock(ports, client):
    lease = grant(ports[0])
    for id in (5, lease):
        client.put(b"copied/lock@%016x" % id, "")
    assert acquire(ports[0], "copied", 5).status == 404
    token = acquire(ports[0], "copied", lease).json["token"]
    client.put("report", "done", fence=("copied", token))
    assert [*client.keys("copied/")] == [b"copied/lock@%016x" % lease]


def test_delayed_request_does_not_take_a_released_lock(ports, client):
    join = leases.join_lock(b"delayed/lock@%016x" % 7, "me", 60, kv.idempotency_header())
    token, is_first = client._request(join, None)
    assert (is_first, client.get(b"delayed/lock@%016x" % 7)) == (True, b"me")
    client._revoke(7, None)
    assert client._request(join, None)[0] == token
    assert client.count("delayed/") == 0


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_failed_request_cannot_take_the_lock_later(client, monkeypatch, is_overtaken):
    delayed = []

    def send(request, timeout):
        if request.path.startswith("/waiter"):
            delayed.append(request)
            if not is_overtaken:
                client._request(request, timeout)
            raise errors.OutcomeUnknownError("no response")
        return client._request(request, timeout)

    monkeypatch.setattr(client, "_request_for_lease", send)
    with pytest.raises(errors.OutcomeUnknownError), client.lock("overtaken"):
        pass
    with suppress(errors.RequestError):
        client._request(*delayed, None)
    assert (client.count("overtaken/"), client._unconfirmed) == (0, {})


def test_lock_fails_at_once_if_a_proxy_refuses_its_route(peer):
    peer.fail = lambda handler: handler.answer(404, b"") or True
    with Client(peer.url) as client:
        with pytest.raises(errors.RequestError, match="status 404"), client.lock("refused"):
            pass
        assert not client._unconfirmed
    assert {each.partition("?")[0] for each in peer.requests} == {"POST /waiter"}


def test_lock_without_any_node_is_known_to_have_failed():
    with (
        Client(f"127.0.0.1:{free_ports(1)[0]}", timeout=0.05) as client,
        pytest.raises(errors.NotProposedError, match="nothing was changed"),
        client.lock("unreachable"),
    ):
        pass


@pytest.mark.long
def test_revoked_token_gets_no_lock(tmp_path):
    with Cluster(tmp_path, 1, settings={"access.required": True}) as cluster:
        node = cluster.nodes[1]
        admin = (node.data / "admin.token").read_text().strip()
        token = create_token(node.health, admin, "web", {"rights": ["read", "write"]})
        header = {"Authorization": f"Bearer {token}"}
        lease = request(node.http, "POST", "/leases", b'{"ttl": 60}', header).json["id"]
        body = b'{"lease": %d, "wait": 4.9}' % lease
        with Client(f"127.0.0.1:{node.http}", token=admin) as db, ThreadPoolExecutor() as pool:
            with db.lock("a"):
                waiting = pool.submit(request, node.http, "POST", "/locks/a", body, header)
                eventually("it is queued", lambda: db.count("a/") == 2, SOON_S)
                assert token_request(node.health, admin, "DELETE", "web").status == 200
            assert waiting.result().status == 403


@pytest.mark.long
def test_waiting_needs_no_history(tmp_path):
    with Cluster(tmp_path, 1, settings={"watch.history_bytes": 0}) as cluster:
        port = cluster.nodes[1].http
        assert acquire(port, "a", grant(port, 1)).status == 200
        assert acquire(port, "a", grant(port), wait=4.9).status == 200


@pytest.mark.parametrize(
    ("target", "body"),
    [
        ("/locks/", '{"lease": 1}'),
        ("/locks/a/lock@b", '{"lease": 1}'),
        ("/locks/" + "a" * 4075, '{"lease": 1}'),
        ("/locks/a?wait=1", '{"lease": 1}'),
        *(("/locks/a", body) for body in ("", "[]", "{}", '{"lease": 1, "ttl": 1}')),
        *(("/locks/a", f'{{"lease": {id}}}') for id in (0, -1, 2**63, 1.5, '"1"', "true")),
        *(("/locks/a", f'{{"lease": 1, "wait": {s}}}') for s in (-1, 5, '"1"', "true", "null")),
        *(("/locks/a", f'{{"lease": 1, "holder": {s}}}') for s in (1, "[]", "null", r'"\ud800"')),
        *((f"/waiter?key=a/lock@{id}&ttl=1", "") for id in ("", "1", "0" * 16, f"{2**52:016x}")),
        *((f"/waiter?key=a/lock@{1:016x}{ttl}", "") for ttl in ("", "&ttl=0", "&ttl=nan")),
        (f"/waiter?key=/lock@{1:016x}&ttl=1", ""),
    ],
    ids=lambda text: text[:50],
)
def test_invalid_request_changes_nothing(ports, client, target, body):
    assert request(ports[0], "POST", target, body.encode()).status == 400
    assert client.count("a/") == 0


@pytest.mark.long
@pytest.mark.timing
def test_wait_counts_towards_the_request_timeout(tmp_path):
    """A proxy would otherwise take the node for frozen."""
    settings = {**SLOW_ELECTIONS, "http.request_timeout_ms": 1500}
    with Cluster(tmp_path, 2, settings=settings) as cluster, ThreadPoolExecutor() as pool:
        leader = cluster.wait_leader()
        port = cluster.nodes[leader].http
        assert acquire(port, "busy", grant(port)).status == 200
        lease, began = grant(port), time.monotonic()
        waiting = pool.submit(acquire, port, "busy", lease, wait=1.4)
        key = f"busy/lock@{lease:016x}"
        eventually("it is queued", lambda: cluster.get(leader, key).status == 200, SOON_S)
        assert cluster.put(leader, "k", "v").status == 200  # so it has read its position
        with paused(cluster.nodes[3 - leader].process.pid):
            assert waiting.result().status == 503
            assert time.monotonic() - began < 2.2
