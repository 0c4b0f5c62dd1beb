"""`delete`, `pop` and iteration in a transaction, typed or not."""

import pytest

from dengine import errors
from tests.contract.blocking import unwrapped, wrapped


@pytest.fixture(params=["bytes", "typed"])
def transact(request, db):
    db.update(a="1", b="2")
    return (db if request.param == "bytes" else wrapped(db, db.typed("", int))).transact


def test_delete_is_buffered_and_reads_nothing(db, transact):
    def delete(t):
        unwrapped(t).delete("a")  # it is not awaited
        unwrapped(t).delete("missing")
        return t.get("a"), db.add("a")

    assert transact(delete) == (None, 2)
    assert list(db.keys()) == [b"b"]


def test_pop_sees_the_writes_of_its_transaction(db, transact):
    def move(t):
        t["c"] = t.pop("a")
        with pytest.raises(KeyError, match="'a'"):
            t.pop("a")
        return int(t.pop("c")), t.pop("c", None), t.pop("missing", "default")

    assert transact(move) == (1, None, "default")
    assert list(db.keys()) == [b"b"]


def test_pop_runs_again_after_a_conflict(db, transact):
    def take(t):
        if (value := int(t.pop("a"))) == 1:
            db.put("a", "5")
        return value

    assert (transact(take), db.get("a")) == (5, None)


def test_failed_transaction_deletes_nothing(db, transact):
    with pytest.raises(KeyError):
        transact(lambda t: (t.delete("a"), t.pop("b"), t.pop("missing")))
    assert db.count() == 2


def test_pop_of_empty_null_and_undecodable_values(db):
    def take(t):
        with pytest.raises(errors.DecodeError):
            t.pop("empty")
        return t.pop("null", 0)

    db.update({"n/empty": "", "n/null": "null"})
    assert wrapped(db, db.typed("n/", int | None)).transact(take) is None
    assert db.transact(lambda t: t.pop("n/empty")) == b""
    assert db.count() == 0


def test_iteration_says_what_to_use(transact):
    def iterate(t):
        for function in (iter, aiter, list, dict):
            with pytest.raises(TypeError, match=r"not iterable; use `t.items\(prefix\)`"):
                function(unwrapped(t))

    transact(iterate)
