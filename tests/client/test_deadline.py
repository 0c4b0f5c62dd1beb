"""The deadline that keeps an attempt from being applied after its result has been forgotten."""

import asyncio
import itertools
import json
import re
import time

import pytest

from dengine import AsyncClient, Client, errors
from dengine._model.outcomes import DEADLINE_CAUSE, DEADLINE_PASSED, OUTCOMES
from dengine._server.http.idempotency import deadline_times
from dengine.client._deadline import Deadline
from dengine.client._retry import LARGE_BYTES
from tests.client import simulation
from tests.support.cluster import Cluster, eventually, request
from tests.support.engines import run, until
from tests.support.fake_node import LIMITS, drop, hang, serving

DETAIL = OUTCOMES["PROPOSED_NOTHING"].detail(DEADLINE_PASSED)
TXN = b'{"then": [{"put": {"key": "late", "value": "v"}}]}'


def too_late(handler, **headers):
    problem = {"code": "not_proposed", "cause": DEADLINE_CAUSE, "detail": DETAIL}
    handler.answer(503, json.dumps(problem).encode(), **headers)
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


def test_cause_is_recognized_whatever_the_wording(peer):
    def reworded(handler):
        handler.problem(503, "not_proposed", cause="deadline_passed")
        return True

    carried = script(peer, reworded)
    with Client(peer.url, 20) as client:
        client.put("k", "v")
    assert carried == ["1", "2"]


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
def test_write_is_not_sent_while_the_nodes_give_no_deadline(peer, offer, client_clock):
    carried = script(peer)
    peer.deadlines = itertools.repeat(offer)
    started = client_clock.now
    with Client(peer.url) as client, pytest.raises(errors.NotProposedError, match="no leader"):
        client.put("k", "v")
    assert carried == []
    assert 5.5 < client_clock.now - started <= 6


def test_write_waits_for_the_deadline_of_a_new_leader(peer, kind, client_clock):
    carried = script(peer, drop)
    peer.deadlines = itertools.chain([""] * 20, peer.deadlines)
    with kind(peer.url) as client:
        client.put("k", "v")
    assert carried == ["1", "1"]


def test_slow_responses_take_no_deadline_from_a_write(peer):
    carried = script(peer)
    with Client(peer.url, timeout=30) as client:
        client._latency.seconds = 10
        client.put("k", "v")
    assert carried == ["1"]


def test_every_write_has_a_deadline_and_no_read(peer):
    carried = script(peer)
    with Client(peer.url, timeout=20) as client:
        client.put("k", "v")
        client.get("k")
        client.put("k", bytes(LARGE_BYTES))
    assert carried == ["1", None, "1"]


def refusing_limits(peer, refuse, write=lambda _: False):
    """Make the peer a proxy that refuses GET /limits."""

    def fail(handler):
        if handler.path == "/limits":
            return refuse(handler) or True
        return handler.command == "PUT" and write(handler)

    peer.deadlines, peer.fail = None, fail


@pytest.mark.parametrize("status", [403, 404, 503, None])
def test_write_behind_a_proxy_that_refuses_limits_is_sent_once(peer, kind, status, client_clock):
    def refuse(handler):
        return handler.answer(status, b"<html>") if status else drop(handler)

    with kind(peer.url) as client:
        refusing_limits(peer, refuse)
        assert client.put("k", "v") == 1
        refusing_limits(peer, refuse, drop)
        with pytest.raises(errors.OutcomeUnknownError, match="not repeated"):
            client.put("lost", "v")
    assert peer.requests.count("PUT /kv/lost") == 1


def test_write_without_a_deadline_is_repeated_if_it_is_known_to_have_failed(peer, client_clock):
    def refuse_once(handler):
        return peer.requests.count("PUT /kv/k") == 1 and not handler.problem(503, "not_proposed")

    refusing_limits(peer, lambda handler: handler.answer(404, b""), refuse_once)
    with Client(peer.url) as client:
        assert client.put("k", "v") == 1


def test_write_without_a_deadline_does_not_leave_a_frozen_proxy(peer, client_clock):
    with serving() as other, Client([peer.url, other.url]) as client:
        for each in (peer, other):
            refusing_limits(each, lambda handler: handler.answer(404, b""), hang)
        client_clock.silent = lambda _: "PUT /kv/k" in peer.requests
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")
    assert (peer.requests + other.requests).count("PUT /kv/k") == 1


def test_proxy_whose_nodes_are_down_is_not_taken_to_refuse_limits(peer, kind, client_clock):
    def fail(handler):
        if len(peer.requests) == 5:
            carried.append(script(peer, lambda _: False, drop))
        handler.answer(503, b"<html>")
        return True

    peer.deadlines, peer.fail, carried = None, fail, []
    with kind(peer.url) as client:
        client.put("k", "v")
    assert carried == [[None, "1", "1"]], "a read that reaches a node, and two attempts"


def test_waiters_of_a_fetch_keep_their_timeouts_and_survive_its_cancellation(peer):
    async def main():
        async with AsyncClient(peer.url, timeout=20) as client:
            first = asyncio.create_task(client.put("k", "v"))
            await until("it fetches", lambda: hanging)
            carried = script(peer)
            patient = asyncio.gather(*(client.put("k", "v") for _ in range(3)))
            await client.put("k", "v", timeout=10)
            first.cancel()
            await patient
            assert carried == ["1"] * 4

    hanging = []
    peer.deadlines, peer.fail = None, lambda handler: hanging.append(1) or hang(handler)
    run(main())


def test_forked_child_does_not_wait_for_the_fetch_of_its_parent(peer):
    carried = script(peer)
    with Client(peer.url) as client:
        client._deadlines.fetch_ends = float("inf")
        client._after_fork()
        client.put("k", "v")
    assert carried == ["1"]


class Distant(simulation.World):
    """One node, whose deadlines are the time at which it gave them."""

    round_trip_s = 0.0
    fault = None

    def __init__(self):
        super().__init__(1)
        self.owners["192.0.2.1"] = self
        self.carried = []
        self.client = self.client_of(Client, "192.0.2.1:8081", 120)

    def connect(self, family, address):
        sock, established = super().connect(family, address), self.time + self.round_trip_s
        sock.is_writable = lambda: self.time >= established and self.fault != "gone"
        self.later(self.round_trip_s, int)
        return sock

    def serve(self, request, reply):
        if request.startswith(b"PUT"):
            self.carried += [int(n) for n in re.findall(rb"Deadline: (\d+)", request)] or [None]
        headers = {"Dengine_Revision": 1, "Dengine_Deadline": f"{self.time:.0f}; max-age=11"}
        response = simulation.response(200, {"revision": 1}, **headers)
        is_lost = self.fault == "lossy" and request.startswith(b"PUT")
        self.later(self.round_trip_s, reply, None if is_lost else response)

    def fail_for(self, seconds, fault):
        self.fault = fault
        self.later(seconds, setattr, self, "fault", None)


@pytest.mark.parametrize("fault", ["dead", "gone"])
@pytest.mark.parametrize("outage_s", [0.3, 2.5, 3.3, 45])
@pytest.mark.parametrize("is_new", [False, True])
def test_write_after_an_outage_has_a_current_deadline(fault, outage_s, is_new):
    world = Distant()
    if not is_new:
        world.client.put("k", "v")
        world.client.close()
    world.fail_for(outage_s, fault)
    world.client.put("k", "v")
    assert world.carried[-1] >= world.time - 11


def test_deadline_that_was_sent_is_kept_although_it_is_stale():
    world = Distant()
    world.client.put("k", "v")
    world.sleep(8)
    world.fail_for(7, "lossy")
    world.client.put("k", "v")
    assert len(world.carried) > 5
    assert set(world.carried) == {1000}


def test_hurried_write_or_a_slow_first_response_takes_no_deadline_from_others():
    world = Distant()
    world.round_trip_s = 0.1
    for timeout in (1, 30):
        world.client.put("k", "v", timeout=timeout)
    world.sleep(20)
    world.client._latency.shortest = 2.0
    world.client.put("k", "v", timeout=6)
    assert [bool(each) for each in world.carried] == [False, True, True]


def test_fetch_does_not_take_the_time_that_a_distant_write_needs():
    world = Distant()
    world.round_trip_s = 0.45
    for idle_s in (0, 0, 2, 2, 20, 0):
        world.sleep(idle_s)
        assert world.client.put("k", "v", timeout=1) == 1


def test_upload_that_would_miss_its_deadline_is_sent_once_without(monkeypatch):
    def send(sock, data):
        world.sleep(0.1)
        count = min(len(data), 1000)
        sock.request += bytes(data[:count])
        if count == len(data):
            world.serve(sock.request, sock.deliver)
            sock.request = b""
        return count

    monkeypatch.setattr(simulation.Socket, "send", send)
    world = Distant()
    for upload_s in (10, 60):
        world.client.put("k", bytes(upload_s * 10_000))
    assert world.carried == [1000, None]
    assert world.time < 1000 + 10 + 60 + 5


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
    assert send(1).json["cause"] == "deadline_passed"
    assert (
        send(1).json["detail"].startswith("Its Dengine-Deadline has passed. Nothing was changed.")
    )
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


@pytest.mark.long
def test_error_names_the_missing_header_if_the_last_fetch_is_cut_short(peer, kind):
    def fail(handler):
        if len(peer.requests) > 1:
            return hang(handler)
        handler.answer(200, LIMITS, Dengine_Revision="0")
        return True

    peer.deadlines, peer.fail = None, fail
    with kind(peer.url) as client:
        client._deadlines.latency.shortest = 0.001
        with pytest.raises(errors.NotProposedError, match="proxy drops Dengine-Deadline"):
            client.put("k", "v", timeout=0.5)
