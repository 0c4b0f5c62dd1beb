"""A slow node is not a dead one, and a second attempt must not make the first worthless."""

import json
import threading
from contextlib import ExitStack

import pytest

from dengine import Client
from dengine.errors import NotProposedError
from tests.support.fake_node import serving

TAKE = [{"get": {"key": "job"}}, {"delete": {"key": "job"}}]
LARGE = bytes(200_000)


@pytest.fixture
def peers():
    """Three nodes, and an event that releases the requests that they hold."""
    with ExitStack() as stack:
        found = [stack.enter_context(serving()) for _ in range(3)]
        stack.callback((release := threading.Event()).set)
        yield *found, release


def respond(handler, results):
    body = {"succeeded": True, "revision": 7, "number": 1, "results": results}
    handler.answer(200, json.dumps(body, separators=",:").encode(), Dengine_Revision="7")
    return True


@pytest.mark.long
def test_results_of_the_first_attempt_are_awaited(peers):
    first, second, _, release = peers
    results = [{"key": "job", "value": "work"}, {"deleted": True}]
    first.fail = lambda handler: release.wait() and respond(handler, results)
    second.fail = lambda handler: respond(handler, None) and not timer.start()
    timer = threading.Timer(0.2, release.set)
    with Client([first.url, second.url]) as db:
        assert db.txn(then=TAKE).results == [b"work", True]
    timer.join()


@pytest.mark.long
def test_known_outcome_is_returned_if_the_first_attempt_times_out(peers):
    first, second, _, release = peers
    first.fail, second.fail = lambda _: release.wait(), lambda handler: respond(handler, None)
    with Client([first.url, second.url], timeout=1) as db:
        assert db.txn(then=TAKE) == (True, 7, None)
        assert db.txn(then=[{"put": {"key": "k", "value": "v"}}]) == (True, 7, [7])


@pytest.mark.long
def test_every_address_is_tried(peers):
    *nodes, release = peers
    nodes[0].fail = nodes[1].fail = lambda _: release.wait()
    with Client([node.url for node in nodes]) as db:
        assert db.put("k", "v") == 1


@pytest.mark.long
def test_slow_refusal_by_a_majority_is_a_known_outcome(peers):
    *nodes, release = peers

    def refuse(handler):
        release.wait(2.5 if handler.command == "PUT" else 0)
        return handler.problem(503, "not_proposed") or True

    for node in nodes:
        node.fail = refuse
    with Client([node.url for node in nodes], timeout=3.2) as db, pytest.raises(NotProposedError):
        db.put("k", "v")
    assert nodes[2].requests == []


@pytest.mark.long
def test_large_write_stays_with_a_node_that_responds_to_a_probe(peers):
    first, second, _, release = peers
    first.fail = lambda handler: handler.command == "PUT" and release.wait(1.5)
    with Client([first.url, second.url], timeout=30) as db:
        db.put("k", LARGE)
    assert (first.requests, second.requests) == (["PUT /kv/k", "GET /leader"], [])


@pytest.mark.long
@pytest.mark.parametrize("is_proxy", [False, True])
def test_large_write_leaves_a_frozen_node(peers, is_proxy):
    first, second, _, release = peers
    first.fail = lambda handler: not (is_proxy and handler.command == "GET") and release.wait()
    with Client([first.url, second.url]) as db:
        db.put("k", LARGE)
    assert second.store[b"k"][0] == LARGE


@pytest.mark.long
def test_watch_moves_on_when_its_stream_ends_together_with_data(peers):
    node, ids = peers[0], iter([1, 2])

    def stream(handler):
        events = b"id: %d\n\n" % next(ids, 2)
        head = b"HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
        return handler.wfile.write(b"%b%x\r\n%b\r\n0\r\n\r\n" % (head, len(events), events))

    node.fail = stream
    with Client(node.url, silence=600) as db, db.watch("k", timeout=1) as watch:
        with pytest.raises(TimeoutError):
            next(watch)
        assert watch.revision == 2
