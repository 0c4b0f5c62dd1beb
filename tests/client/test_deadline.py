"""The deadline that keeps an attempt from being applied after its result has been forgotten."""

import itertools
import json
import re
import time

import pytest

from dengine import Client, errors
from dengine._model.outcomes import DEADLINE_PASSED, OUTCOMES
from dengine._server.http.idempotency import deadline_times
from dengine.client._deadline import Deadline
from dengine.client._retry import LARGE_BYTES
from tests.support.cluster import Cluster, eventually, request
from tests.support.fake_node import drop, hang, serving

DETAIL = OUTCOMES["PROPOSED_NOTHING"].detail(DEADLINE_PASSED)
TXN = b'{"then": [{"put": {"key": "late", "value": "v"}}]}'


def too_late(handler, **headers):
    handler.answer(503, json.dumps({"code": "not_proposed", "detail": DETAIL}).encode(), **headers)
    return True


def script(peer, *failures):
    """Offer the deadlines 1, 2, ..., and fail the first writes. Return what each write carries."""
    carried, remaining = [], iter(failures)
    peer.deadlines = (f"{n}; max-age=11" for n in itertools.count(1))

    def fail(handler):
        carried.append(handler.headers["Dengine-Deadline"])
        return next(remaining, lambda _: False)(handler)

    peer.fail = fail
    return carried


def test_all_attempts_of_a_write_have_one_deadline(peer, kind, client_clock):
    carried = script(peer, drop, too_late)
    with kind(peer.url) as client:
        client.put("k", "v")
    assert carried == ["1", "1", "1"]


def test_refusal_through_a_proxy_does_not_prove_a_failure(peer, kind, client_clock):
    carried = script(peer, *[lambda handler: too_late(handler, Idempotency_Key="echoed")] * 100)
    with kind(peer.url) as client:
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v", timeout=1)
        assert set(carried) == {"1"}
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v", timeout=1)
        assert carried[-1] == "2", "the next write does not use the deadline that has passed"


def test_no_new_deadline_while_an_attempt_is_in_flight(peer, kind):
    with serving() as other, kind([peer.url, other.url], timeout=20) as client:
        held, carried = script(peer, hang), script(other, too_late)
        other.deadlines = peer.deadlines
        client.put("k", "v")
    assert len({*held, *carried}) == 1


def test_write_that_is_known_to_have_failed_gets_one_new_deadline(peer, kind, client_clock):
    carried = script(peer, too_late, too_late)
    with kind(peer.url) as client:
        client.put("k", "v")
    assert carried == ["1", "2", "2"]
    assert len(set(peer.keys)) == 1


def test_deadline_is_reused_until_either_clock_has_passed_its_age(peer, client_clock, monkeypatch):
    carried = script(peer)
    with Client(peer.url) as client:
        for idle_s in (0, 1, 3600):
            client_clock.now += idle_s
            client.put("k", "v")
        monkeypatch.setattr(client._network, "wall_time", lambda: time.time() + 3600)  # a sleep
        client.put("k", "v")
    assert carried == ["1", "1", "2", "3"]


def test_deadline_comes_from_another_address_if_the_first_is_frozen(peer, kind):
    carried = script(peer)
    with serving() as frozen, kind([frozen.url, peer.url], timeout=20) as client:
        frozen.deadlines, frozen.fail = None, hang
        client.put("k", "v")
    assert (carried, frozen.requests) == (["1"], ["GET /limits"])


@pytest.mark.parametrize("offer", ["", "soon", "5; max-age=x", "9" * 30 + "; max-age=11"])
def test_client_that_gets_no_deadline_sends_none(peer, offer):
    carried = script(peer)
    peer.deadlines = itertools.repeat(offer)
    with Client(peer.url) as client:
        client.put("k", "v")
    assert carried == [None]


@pytest.mark.parametrize(("timeout", "deadline"), [(30, None), (100, "1")])
def test_write_with_time_for_few_round_trips_fetches_no_deadline(peer, timeout, deadline):
    carried = script(peer)
    with Client(peer.url, timeout=timeout) as client:
        client._latency.seconds = 10
        client.put("k", "v")
    assert carried == [deadline]


def test_write_that_skips_the_fetch_leaves_it_to_the_next(peer, client_clock):
    carried = script(peer)
    with Client(peer.url) as client:
        client._latency.seconds = 10
        client.put("k", "v", timeout=30)
        client.put("k", "v", timeout=100)
    assert carried == [None, "1"]


def test_reads_and_large_writes_have_no_deadline(peer):
    carried = script(peer)
    with Client(peer.url, timeout=20) as client:
        client.put("k", "v")
        client.get("k")
        client.put("k", bytes(LARGE_BYTES))
    assert carried == ["1", None, None]


def offered_ms(port):
    header = request(port, "GET", "/limits").headers.get("Dengine-Deadline")
    return header and int(re.fullmatch(r"(\d+); max-age=11", header)[1])


@pytest.fixture
def port(node_port):
    """A real node whose replicated time is above 1 ms."""
    request(node_port, "PUT", "/kv/brief?ttl=0.1", b"v")
    eventually("a TTL ends", lambda: request(node_port, "GET", "/kv/brief").status == 404, 10)
    return node_port


@pytest.mark.parametrize(("method", "path"), [("PUT", "/kv/late"), ("POST", "/txn")])
def test_node_refuses_a_late_write(port, method, path):
    def send(deadline):
        headers = {"Idempotency-Key": f"late-{method}", "Dengine-Deadline": str(deadline)}
        return request(port, method, path, TXN, headers)

    request(port, "DELETE", "/kv/late")
    assert (send(1).status, send(1).json["code"]) == (503, "not_proposed")
    assert {send(invalid).status for invalid in (0, -1, "soon", "", 10**30)} == {400}
    assert request(port, "GET", "/kv/late").status == 404
    assert send(offered_ms(port)).status == 200


def test_single_node_refuses_a_late_write_between_two_ticks(port):
    request(port, "PUT", "/kv/lasting?ttl=3600", b"v")
    valid_ms, _ = deadline_times(55_000)
    first = offered_ms(port)
    eventually("the time advances", lambda: offered_ms(port) > first + 50, 10)
    headers = {"Idempotency-Key": "between", "Dengine-Deadline": str(first - valid_ms + 50)}
    assert request(port, "PUT", "/kv/late", b"v", headers).status == 503


def test_first_write_after_the_time_has_jumped(port):
    """A restore can do that."""
    with Client(f"127.0.0.1:{port}") as client:
        client._deadlines.current = Deadline("Dengine-Deadline: 1\r\n", *[float("inf")] * 3)
        assert client.add("jumped", 1) == 1


def test_only_a_node_that_hears_a_leader_issues_deadlines(tmp_path):
    with Cluster(tmp_path) as cluster:
        follower = cluster.wait_leader() % 3 + 1
        port = cluster.nodes[follower].http
        assert 41_250 <= eventually("a deadline", lambda: offered_ms(port), 10) <= 42_250
        cluster.kill(*cluster.nodes.keys() - {follower})
        eventually("no deadline", lambda: not offered_ms(port), 10)
