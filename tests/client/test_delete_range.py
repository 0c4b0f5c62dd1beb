"""A client deletes a long range in several requests, unless one timeout covers them all."""

import pytest

from dengine import Client, errors
from dengine._api.deletions import DELETE_CHUNK
from tests.cli.invoke import dengine
from tests.support.fake_node import Handler, Peer

COMMIT_S = 4.0  # so two commits take longer than the default timeout


def deleting(peer: Peer, keys: int, on_commit=lambda: None) -> None:
    """Make the node hold a range of `keys` keys, and call `on_commit` for each group of them."""

    results: dict[str, int] = {}  # by Idempotency-Key, since a slow request is repeated

    def delete(handler: Handler) -> bool:
        if handler.command != "DELETE":
            return False
        if (key := handler.headers["Idempotency-Key"]) not in results:
            left = keys - sum(results.values())
            results[key] = min(left, int(handler.path.partition("limit=")[2] or left))
            for _ in range(0, results[key], DELETE_CHUNK):
                on_commit()
        handler.answer(200, b'{"deleted":%d}' % results[key], Dengine_Revision="7")
        return True

    peer.fail = delete


def deletions(peer: Peer) -> list[str]:
    return [each.partition("?")[2] for each in peer.requests if each.startswith("DELETE")]


def test_each_commit_gets_the_default_timeout(kind, peer, client_clock):
    deleting(peer, 25_000, lambda: setattr(client_clock, "now", client_clock.now + COMMIT_S))
    with kind(peer.url) as db:
        assert db.delete_range("p") == 25_000
    assert set(deletions(peer)) == {"prefix=p&limit=10000"}


def test_explicit_timeout_covers_the_whole_call(kind, peer):
    deleting(peer, 25_000)
    with kind(peer.url) as db:
        assert db.delete_range("p", timeout=60) == 25_000
    assert set(deletions(peer)) == {"prefix=p"}


@pytest.mark.parametrize(
    ("options", "query"), [((), "prefix=p&limit=10000"), (("--timeout", 6), "prefix=p")]
)
def test_command_does_the_same(peer, options, query):
    deleting(peer, 25_000)
    done = dengine("delete", "--prefix", "p", "--endpoint", peer.url, *options, status=0)
    assert (done.stdout, set(deletions(peer))) == ("25000\n", {query})


def test_later_failure_reports_the_progress(peer):
    def refuse(handler: Handler) -> bool:
        handler.problem(400, "bad_query")
        return True

    deleting(peer, 25_000, lambda: setattr(peer, "fail", refuse))
    with Client(peer.url) as db, pytest.raises(errors.PartialWriteError, match="10000 keys"):
        db.delete_range("p")


def test_limit_and_count_with_a_real_node(url):
    with Client(url) as db:
        db.update({f"long/{n:05}": "" for n in range(32_000)})
        assert db.delete_range("long/", limit=12_000) == 12_000
        assert next(iter(db.keys("long/", limit=1))) == b"long/12000"
        assert db.delete_range("long/") == 20_000
        assert db.count("long/") == 0


def test_rejected_batch_of_one_request_is_a_partial_write(peer, kind):
    peer.fail = lambda h: not h.problem(500, "partial_write", cause="no_space", count=10_000)
    with kind(peer.url) as client, pytest.raises(errors.PartialWriteError) as raised:
        client.delete_range("r/", timeout=20)
    assert (raised.value.count, type(raised.value.__cause__)) == (10_000, errors.NoSpaceError)
    assert len(peer.requests) == 1
