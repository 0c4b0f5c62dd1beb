"""Typed views, `get_many`, `touch`, `once` and the cache behave alike on every class."""

import asyncio
import io
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import date, timedelta
from functools import partial
from pathlib import Path

import pytest

import dengine
from dengine import errors
from tests.contract.blocking import Blocking, run, unwrapped, wrapped
from tests.support.cluster import eventually


@dataclass
class User:
    name: str
    born: date = date(1815, 12, 10)
    tags: list[str] = field(default_factory=list)


def test_get_many(db):
    db.put("a", "1")
    db.put(b"\xff", b"")
    assert db.get_many(["a", "missing", b"\xff", "a"]) == [b"1", None, b"", b"1"]
    assert db.get_many([]) == []
    with pytest.raises(TypeError, match="list of keys"):
        db.get_many("a")
    with pytest.raises(errors.TooLargeError, match="limit is 10000"):
        db.get_many(["a"] * 10_001)


def test_get_many_with_each_consistency(db):
    def read(consistency):
        return db.get_many(["a", "missing", "b"], consistency=consistency)

    for consistency in (None, "linearizable", "lease"):
        value = str(consistency).encode()
        db.update(a=value, b=value)
        assert read(consistency) == [value, None, value]
    eventually("an eventual read catches up", lambda: read("eventual") == [value, None, value], 20)
    for keys in (["a"], []):
        with pytest.raises(ValueError, match="consistency must be one of"):
            db.get_many(keys, consistency="quick")


def test_touch_replaces_only_the_ttl(db):
    db.put("k", "v", ttl=timedelta(minutes=5))
    assert 200 < db.item("k").remaining <= 300
    assert db.touch("k", timedelta(hours=1)) is True
    assert 3500 < db.item("k").remaining <= 3600
    assert db.touch("k", None) is True
    assert (db.item("k").value, db.item("k").remaining) == (b"v", None)
    assert db.touch("missing", 5) is False
    assert db.get("missing") is None
    assert db.txn(then=[{"touch": {"key": key}} for key in ("k", "missing")]).results == [
        True,
        False,
    ]
    with pytest.raises(errors.RequestError, match="ttl must be"):
        db.touch("k", 0)
    with db.watch("k", timeout=20) as watch:
        db.touch("k", 0.001)
        assert [next(watch).changes[0].value for _ in range(2)] == [b"v", None]


def test_touch_cannot_detach_a_lock(db):
    with db.lock("touched", timedelta(seconds=30)):
        ((key, _),) = db.scan("touched").items
        with pytest.raises(errors.RequestError, match="lock"):
            db.touch(key, None)


@pytest.mark.parametrize("codec", ["json", "msgpack", "pickle"])
def test_typed_values(db, codec):
    db.put("users0", "outside")
    users = wrapped(db, db.typed("users/", User, codec=codec))
    users.put("ada", User("Ada"), ttl=timedelta(hours=1))
    users.put("é/../bob", User("Bob"))
    assert users.get("ada") == User("Ada")
    assert users.get("eve", 7) == 7
    assert users.get_many(["eve", "ada"]) == [None, User("Ada")]
    assert users.count() == 2
    assert users.touch("ada", None)
    with db.lock("users/ada"):
        assert list(users.items()) == [("ada", User("Ada")), ("é/../bob", User("Bob"))]
        assert list(users.keys(start="b")) == ["é/../bob"]
        assert list(users.values(end="b")) == [User("Ada")]
    assert list(users.keys(reverse=True, limit=1)) == ["é/../bob"]
    assert [users.delete("ada"), users.delete("ada")] == [True, False]
    users.clear()
    assert db.scan().items == [(b"users0", b"outside")]


def test_values_that_do_not_fit(db):
    users = wrapped(db, db.typed("users/", User))
    users.put("ada", User("Ada"))
    db.put("users/bad", '{"name": "Bad", "tags": [7]}')
    with pytest.raises(errors.DecodeError, match=r"'users/…'.*`str`.*\$\.tags\[0\]"):
        users.get("bad")
    for value in (object(), User(7), {"born": "never"}):
        with pytest.raises(errors.ArgumentError, match=r"'users/…'.*nothing was changed"):
            users.put("ada", value)
    with pytest.raises(TypeError, match="key must be a str, not bytes"):
        users.get(b"ada")
    assert users.get("ada") == User("Ada")


def test_modify_and_transact(db):
    lists = wrapped(db, db.typed("lists/", list[int]))
    runs, default = [], []

    def append(numbers):
        numbers.append(1)
        return numbers

    def move(t):
        runs.append(t.get("a"))
        if len(runs) == 1:
            lists.put("a", [7])
        t["b"] = t.get("a")
        del t["a"]
        return list(t.items())

    with pytest.raises(KeyError):
        lists.modify("a", append)
    assert [lists.modify("a", append, default=default) for _ in range(2)] == [[1], [1, 1]]
    assert default == []
    assert lists.transact(move) == [("b", [7])]
    assert runs == [[1, 1], [7]]


def test_modify_keeps_the_ttl_or_lease(db):
    counts = wrapped(db, db.typed("counts/", int))
    runs = []

    def count(n):
        runs.append(n)
        return n + 1

    counts.put("code", 0, ttl=300)
    assert (counts.modify("code", count), runs) == (1, [0])
    assert 200 < db.item("counts/code").remaining <= 300
    counts.modify("code", count, ttl=3600)
    assert db.item("counts/code").remaining > 3500
    with db.lease(600) as lease:
        counts.put("worker", 0, lease=lease)
        assert counts.modify("worker", count) == 1
    assert counts.get("worker") is None
    for _ in range(2):
        counts.modify("plain", count, default=0)
    assert db.item("counts/plain").lease is None


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_modify_keeps_the_fields_that_its_class_lacks(db, codec):
    plain, users = (wrapped(db, db.typed("u/", kind, codec=codec)) for kind in (dict, User))
    plain.put("eve", {"name": "Eve", "is_blocked": True})
    users.modify("eve", lambda user: replace(user, name="Eva"))
    assert plain.get("eve") == {"name": "Eva", "born": "1815-12-10", "tags": [], "is_blocked": True}
    users.put("eve", User("Eve"))
    assert "is_blocked" not in plain.get("eve")


def test_typed_watch(db):
    flags = wrapped(db, db.typed("flags/", bool | None))
    with flags.watch(timeout=20) as watch:
        with db.lock("flags/lock"):
            revision = flags.put("dark", None)
        db.put("flags/bad", "7")
        flags.delete("dark")
        assert next(watch) == (revision, {"dark": None}, [])
        with pytest.raises(errors.DecodeError, match="flags/…"):
            next(watch)
        assert next(watch)[1:] == ({}, ["dark"])


def test_once(db):
    def fail():
        raise OSError("first attempt")

    with pytest.raises(OSError, match="first attempt"):
        db.once("admin", fail, dict)
    with pytest.raises(errors.ArgumentError):
        db.once("admin", object, dict)
    with pytest.raises(errors.RequestError, match="its own result"):
        db.once("admin", lambda: unwrapped(db).once("admin", fail, dict), dict)
    assert db.once("admin", lambda: User("Ada"), User) == User("Ada")
    assert db.once("admin", fail, dict)["name"] == "Ada"
    assert [key for key, _ in db.scan().items] == [b"admin"]


def test_cache(db):
    kind = dengine.AsyncCache if isinstance(db, Blocking) else dengine.Cache
    cache = wrapped(db, kind(unwrapped(db), "c/", max_bytes=10_000))
    db.put("c0", "outside")
    assert [cache.add("a", None), cache.add("a", 2), cache.get("a", 3)] == [True, False, None]
    cache.set("b", b"\0", ttl=timedelta(hours=1))
    assert cache.get_many(["a", "b", "c"]) == {"a": None, "b": b"\0"}
    assert [cache.incr("n", 5), cache.incr("n", -1)] == [5, 4]
    assert [cache.touch("b", 0), cache.touch("b", 9), cache.get("b")] == [True, False, None]
    assert [cache.delete("a"), cache.delete("a")] == [True, False]
    for i in range(12):
        cache.set(f"page/{i}", bytes(1000))
    assert list(cache.get_many(f"page/{i}" for i in range(12))) == [
        f"page/{i}" for i in range(5, 12)
    ]
    cache.clear()
    assert [key for key, _ in db.scan().items] == [b"c/used", b"c0"]


def test_memoize(db):
    calls = []

    def find(name: str) -> User:
        calls.append(name)
        return User(name)

    async def find_async(name: str) -> User:
        return find(name)

    async def find_together():
        memoized = dengine.AsyncCache(unwrapped(db)).memoize(ttl=600)(find_async)
        return await asyncio.gather(*map(memoized, ["ada", "bob", "ada"]))

    if isinstance(db, Blocking):
        found = run(db._loop, find_together)
    else:
        found = list(map(dengine.Cache(db).memoize(ttl=600)(find), ["ada", "bob", "ada"]))
    assert found == [User("ada"), User("bob"), User("ada")]
    assert sorted(calls) == ["ada", "bob"]


def test_memoize_stores_nothing_after_it_has_lost_its_lock(db):
    names = iter(["old", "new", "newer"])
    cache = wrapped(
        db, (dengine.AsyncCache if isinstance(db, Blocking) else dengine.Cache)(unwrapped(db))
    )

    def read() -> str:
        if (name := next(names)) == "old":
            [(key, _)] = db.scan("cache/l/").items
            db._revoke(db.item(key).lease, None)  # as if the process had been paused
            cache.delete("name")
        return name

    if isinstance(db, Blocking):
        memoized = unwrapped(cache).memoize(key=lambda: "name")(partial(asyncio.to_thread, read))
        call = partial(run, db._loop, memoized)
    else:
        call = cache.memoize(key=lambda: "name")(read)
    assert [call(), call(), call()] == ["old", "new", "new"]


@dataclass
class File:
    path: Path


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_declared_path_is_stored_as_text(db, codec):
    files, file = wrapped(db, db.typed("files/", File, codec=codec)), File(Path("/data/é"))
    files.put("a", file)
    assert files.get("a") == db.once("file", lambda: file, File, codec=codec) == file
    assert wrapped(db, db.typed("files/", codec=codec)).get("a") == {"path": "/data/é"}


def test_a_reused_buffer_is_copied(db):
    def chunks():
        buffer = bytearray(2)
        for buffer[:] in (b"aa", b"bb"):
            yield buffer

    with db.batch() as batch:
        for chunk in chunks():
            batch[chunk] = memoryview(chunk)
    assert db.get_many(chunks()) == [b"aa", b"bb"]


def test_a_transaction_that_only_reads_has_its_results_and_limits(db):
    revision = db.put("a", "1")
    read = [{"txn": {"compare": [{"key": "a", "value": "1"}], "then": [{"items": {}}]}}]
    found = db.txn([{"key": "a", "exists": False}], [], read)
    assert found == (False, revision, [(True, revision, [[(b"a", b"1")]])])
    db.put("large", bytes(100_000))
    with pytest.raises(errors.TooLargeError):
        db.txn(then=[{"get": {"key": "large"}}] * 400)


def test_arrays(db):
    np = pytest.importorskip("numpy")  # the pure wheel is tested without extras
    vectors, vector = wrapped(db, unwrapped(db).typed("v/", np.ndarray, codec="npy")), np.ones(3)
    vectors.put("a", vector)
    assert vectors.modify("a", lambda old: old * 2).tolist() == [2, 2, 2]
    assert np.load(io.BytesIO(db.get("v/a"))).tolist() == vectors.get("a").tolist() == [2, 2, 2]
    numbers = wrapped(db, unwrapped(db).typed("n/", float))
    numbers.update({"sum": vector.sum(), "size": np.int64(3)}.items())
    assert db.get_many(["n/sum", "n/size"]) == [b"3.0", b"3"]
    assert db.entry("n/sum").mod_revision == db.entry("n/size").mod_revision


def test_two_views_change_in_one_transaction(db):
    stock, orders = unwrapped(db).typed("stock/", int), unwrapped(db).typed("orders/", list[str])

    def sell(txn, number):
        left = wrapped(db, stock.within(unwrapped(txn)))
        if count := left.get("tea"):
            left["tea"] = count - 1
            orders.within(unwrapped(left))[str(number)] = ["tea"]  # a typed transaction works too

    db.put("stock/tea", "5")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda number: db.transact(partial(sell, number=number)), range(8)))
    assert (db.get("stock/tea"), list(db.values("orders/"))) == (b"0", [b'["tea"]'] * 5)
    assert db.entry("stock/tea").mod_revision in [
        db.entry(key).mod_revision for key in db.keys("orders/")
    ]


def test_a_view_refuses_the_transaction_of_another_store(db):
    def write(txn):
        txn["a"] = "1"
        other.within(unwrapped(txn))["b"] = 2

    kind = dengine.AsyncClient if isinstance(db, Blocking) else dengine.Client
    other = kind("127.0.0.1:1").typed("", int)
    with pytest.raises(errors.ArgumentError, match="made this view"):
        db.transact(write)
    with pytest.raises(errors.ArgumentError):
        unwrapped(db).typed().within(unwrapped(db))
    assert db.count() == 0
