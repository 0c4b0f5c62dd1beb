"""The operations of a dict. The async classes have only `update`, `pop` and `setdefault`."""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import MagicMock

import pytest

import dengine
from dengine import errors
from tests.contract.blocking import Blocking, unwrapped
from tests.support.cluster import free_ports


@pytest.fixture
def blocking(db):
    if isinstance(db, Blocking):
        pytest.skip("an operator cannot be awaited")
    return db


def test_update_takes_what_a_dict_takes(db):
    buffer = bytearray(b"0")

    def reusing():
        for digit in b"45":
            buffer[0] = digit
            yield b"g" + buffer, buffer

    db.update()
    db.update({"a": "1", b"b": b"2"}, c="3")
    db.update(reusing())
    db.update([("a", "old"), ("a", "é")])
    assert dict(db.items()) == {
        b"a": "é".encode(),
        b"b": b"2",
        b"c": b"3",
        b"g4": b"4",
        b"g5": b"5",
    }
    assert db.entry("b").mod_revision == db.entry("c").mod_revision


@pytest.mark.parametrize("bad", [("b", 2), ("", "2"), ("b", bytes(40 << 20)), ("b",)], ids=len)
def test_update_with_a_bad_pair_writes_nothing_of_its_batch(db, bad):
    with pytest.raises((TypeError, ValueError, errors.TooLargeError)):
        db.update([("a", "1"), bad])
    assert db.count() == 0


@pytest.mark.long
@pytest.mark.parametrize(("count", "size"), [(10_001, 1), (40, 100_000)])
def test_update_splits_a_large_input(db, count, size):
    data = {b"%d" % n: bytes([n % 256]) * size for n in range(count)}
    db.update(data)
    assert dict(db.items()) == data


def test_pop_and_setdefault(db):
    assert (db.setdefault("a", "1"), db.setdefault("a", "2"), db.setdefault("b")) == (
        b"1",
        b"1",
        b"",
    )
    assert (db.pop("a"), db.pop("a", None), db.pop("b", "unused")) == (b"1", None, b"")
    with pytest.raises(KeyError):
        db.pop("a")
    for n in range(10):  # a lagging follower has not seen the latest write
        db.put(f"new/{n}", "1")
        assert db.pop(f"new/{n}", None) == b"1"
    assert db.count() == 0


def test_concurrent_callers_agree(db):
    with ThreadPoolExecutor(4) as pool:
        [winner] = {*pool.map(lambda n: db.setdefault("k", str(n)), range(8))}
        popped = [*pool.map(lambda _: db.pop("k", None), range(8))]
    assert [each for each in popped if each] == [winner]


def test_pop_of_a_key_that_changes_before_every_delete(db, monkeypatch):
    def conflict(*_, **__):
        raise errors.ConflictError("another write came first")

    for value in (b"\xff", b""):
        db.put("k", value)
        monkeypatch.setitem(vars(unwrapped(db)), "delete", conflict)
        assert (db.pop("k"), db.pop("k", None)) == (value, None)


def test_popitem_of_keys_that_a_proxy_refuses_in_a_path(blocking):
    data = {b"../../a": b"1", b"b\0": b"", b"\xfe" * 4096: b"3"}
    blocking.update(data)
    assert [blocking.popitem() for _ in data] == [*data.items()]


def test_typed_update_of_keys_that_a_proxy_refuses_in_a_path(blocking):
    view = blocking.typed("n/", int)
    view.update({"a\0": 1})
    view.update(iter([("../../../b", 2)]))
    assert dict(view.items()) == {"a\0": 1, "../../../b": 2}


def test_operators(blocking):
    db = blocking
    db["b"], db["a"] = "", "1"
    assert (db["a"], db["b"], "b" in db, "c" in db) == (b"1", b"", True, False)
    assert (len(db), list(db), dict(db)) == (2, [b"a", b"b"], {b"a": b"1", b"b": b""})
    del db["a"]
    for call in (db.__getitem__, db.__delitem__):
        with pytest.raises(KeyError):
            call("a")
    for call in (lambda: reversed(db), lambda: db[0], lambda: 0 in db):
        with pytest.raises(TypeError):
            call()


def test_popitem_and_clear_leave_locks(blocking):
    db = blocking
    with db.lock("a") as lock:
        db.update(b="1", c="2", d="3")
        assert db.popitem() == (b"b", b"1")
        db.clear()
        with pytest.raises(KeyError, match="except for the keys of locks"):
            db.popitem()
        assert db.put("e", "4", fence=lock)


def test_clear_deletes_the_longest_keys(blocking, request):
    if "nginx" not in request.node.name:  # its URLs are shorter
        blocking.update({b"\xfe" * 4096: "1", b"\xff" * 4096: "2"})
        blocking.clear()
    assert len(blocking) == 0


def test_a_client_is_true_hashable_and_unequal_without_a_request():
    client = dengine.Client(f"127.0.0.1:{free_ports(1)[0]}")
    assert client
    assert client in {client}
    assert client != {}
    assert not isinstance(client, Mapping)
    assert MagicMock(spec=dengine.Client)
    assert MagicMock(spec=dengine.Database)
