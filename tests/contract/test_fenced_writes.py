"""`add`, `touch` and `delete_range` write only while the lock of their fence is held."""

from datetime import timedelta

import pytest

from dengine import errors
from dengine._api.deletions import DELETE_CHUNK
from tests.contract.blocking import Blocking


def test_results_while_the_lock_is_held(db):
    db.update({b"r/\xff%d" % n: "" for n in range(5)})
    with db.lock("r/lock") as lock:
        assert db.add("n", -5, ttl=timedelta(minutes=5), fence=lock) == -5
        assert db.add(b"n", 5, fence=lock.fence) == 0
        assert 200 < db.item("n").remaining <= 300
        assert db.touch("n", None, fence=lock) is True
        assert db.touch("missing", 60, fence=lock) is False
        assert db.item("n").remaining is None
        assert db.delete_range("r/", limit=0, fence=lock) == 0
        assert db.delete_range("r/", b"r/\xff1", b"r/\xff4", 2, fence=lock) == 2
        assert db.delete_range("r/", fence=lock) == 3  # but not the lock's own key
        for arguments in ({}, {"prefix": ""}, {"prefix": "n", "limit": -1}):
            with pytest.raises(errors.RequestError):
                db.delete_range(**arguments, fence=lock)
        assert db.add("n", fence=lock) == 1


def test_refusal_after_the_lock_was_lost(db):
    def check_refusals(fence):
        for write in (
            lambda: db.add("n", fence=fence),
            lambda: db.touch("n", 60, fence=fence),
            lambda: db.touch("missing", 60, fence=fence),
            lambda: db.delete_range("n", fence=fence),
            lambda: view.touch("n", 60, fence=fence),
            lambda: view.modify("n", lambda n: n + 1, fence=fence),
        ):
            with pytest.raises(errors.LeaseLostError):
                write()
        assert db.entry("n", consistency="linearizable").mod_revision == revision

    revision = db.put("n", "1")
    view = db.typed("", int)
    if isinstance(db, Blocking):
        view = Blocking(view, db._loop)
    with db.lock("job") as lock:
        stale = lock.fence
    check_refusals(stale)
    with db.lock("job"):
        check_refusals(stale)


def test_an_empty_end_deletes_nothing(db):
    db.update({"log/1": "", "users/1": ""})
    clear = {"delete_range": {"start": "log/", "end": ""}}
    with db.lock("job") as lock:
        for write in (
            lambda: db.delete_range(start="log/", end=""),
            lambda: db.delete_range("log/", end=b"", timeout=30),
            lambda: db.delete_range(start="log/", end="", fence=lock),
            lambda: db.txn(then=[clear]),
            lambda: db.txn(otherwise=[{"txn": {"then": [clear]}}]),
        ):
            with pytest.raises(errors.RequestError, match="nd is empty; omit it"):
                write()
    assert db.delete_range(start="log/", end=None) == 2


def test_zero_is_not_a_fencing_token(db):
    put = [{"put": {"key": "k", "value": "v"}}]
    for token in (0, {"=": 0}):
        compare = [{"prefix": "job/lock@", "oldest": token}]
        for txn in ({"compare": compare, "then": put}, {"then": [{"txn": {"compare": compare}}]}):
            with pytest.raises(errors.RequestError, match="0 is not a fencing token"):
                db.txn(**txn)
    for comparison, holds in [
        ({"prefix": "job/lock@", "exists": False}, True),
        ({"prefix": "job/lock@", "oldest": {">": 0}}, False),
        ({"prefix": "job/", "oldest": 0}, True),
    ]:
        assert db.txn([comparison], put).succeeded is holds


class LostAfterOneUse:
    """A fence that the node accepts once. Its holder does not notice the loss."""

    def __init__(self, held, stale):
        self.fences = [stale, held]

    @property
    def fence(self):
        return self.fences.pop()


@pytest.mark.long
def test_delete_range_stops_at_the_first_commit_after_the_loss(db):
    db.update({f"r/{n:05}": "" for n in range(2 * DELETE_CHUNK + 5)})
    with db.lock("job") as earlier:
        stale = earlier.fence
    with db.lock("job") as lock:
        with pytest.raises(errors.LeaseLostError, match=f"after {DELETE_CHUNK} keys"):
            db.delete_range("r/", fence=LostAfterOneUse(lock.fence, stale), timeout=60)
        assert db.delete_range("r/", fence=lock) == DELETE_CHUNK + 5
