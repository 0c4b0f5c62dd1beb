"""What all classes accept alike, and each difference that the Python guide lists."""

import asyncio
import inspect
import math
import re

import pytest

import dengine
from dengine import errors
from tests.contract import program
from tests.contract.blocking import Blocking, run, unwrapped
from tests.contract.conftest import VARIANTS, opened
from tests.contract.signatures import SIGNATURES
from tests.support.cluster import eventually


@pytest.fixture(scope="module", params=VARIANTS[:6])
def handle(request, tmp_path_factory):
    with opened(request.param, request, tmp_path_factory.mktemp("differences") / "data") as found:
        yield found


@pytest.fixture
def db(handle):
    handle.delete_range(start=b"\0")
    handle.put("k", "1")
    return handle


def is_client(db):
    return isinstance(unwrapped(db), dengine.Client | dengine.AsyncClient)


def test_one_program_prints_the_same_for_a_directory_and_a_cluster(plain, tmp_path, capsys):
    assert {*re.findall(r"\bdb\.(\w+)", inspect.getsource(program))} == {*SIGNATURES}
    with dengine.Client(**plain, timeout=20) as client:
        client.delete_range("p/")
    program.main(str(tmp_path / "data"))
    output = capsys.readouterr().out
    assert output.endswith("no such machine\n4\n3\n")
    program.main(plain["endpoints"])
    assert capsys.readouterr().out == output


def test_update_copies_a_client_in_one_request(plain, tmp_path, monkeypatch):
    with dengine.Client(**plain) as client, dengine.open(tmp_path, strategy="MemFirst") as store:
        client.clear()
        client.update(a="1", b="2")
        monkeypatch.delattr(dengine.Database, "get")
        store.update(client)
        assert store == {"a": "1", "b": "2"}


@pytest.mark.parametrize("timeout", [20, 1e9, math.inf])
def test_requests_take_a_timeout(db, timeout):
    with db.lease(timeout=timeout) as lease:
        assert db.put("a", "1", lease=lease, timeout=timeout)
    assert db.put("a", "1", timeout=timeout)
    with db.batch(timeout=timeout) as batch:
        batch["b"] = "2"
    assert db.add("a", timeout=timeout) == 2
    assert db.touch("a", None, timeout=timeout)
    assert db.txn(then=[{"get": {"key": "b"}}], timeout=timeout).results == [b"2"]
    assert db.get_many(["a", "b"], timeout=timeout) == [b"2", b"2"]
    assert db.delete("a", timeout=timeout)
    assert db.delete_range("b", timeout=timeout) == 1
    with pytest.raises(errors.ArgumentError):
        db.put("a", "1", timeout=math.nan)
    assert db.get("a", timeout=timeout) is None


def test_reads_take_a_consistency_and_a_timeout(db):
    for consistency in ("linearizable", "lease", "eventual"):
        options = {"consistency": consistency, "timeout": 20}
        assert db.get("k", **options) == db.entry("k", **options).value == b"1"
        assert db.item("k", **options).version == db.count(**options) == 1
        assert list(db.items(**options)) == db.scan(**options).items == [(b"k", b"1")]
        assert [*db.keys(**options), *db.values(**options)] == [b"k", b"1"]
    for name in ("get", "entry", "item", "count", "scan", "items", "keys", "values"):
        with pytest.raises(errors.ArgumentError):
            getattr(db, name)("k", consistency="strong")


@pytest.mark.parametrize("name", ["items", "keys", "values"])
def test_only_an_empty_range_is_false(db, name):
    assert not getattr(db, name)("none")
    found = getattr(db, name)("k")
    assert found
    assert len(list(found)) == 1
    assert found


@pytest.mark.parametrize("taken", [0, 1])
def test_closing_a_range_ends_it(db, taken):
    async def close(source):
        found = source.items()
        for _ in range(taken):
            await anext(found)
        await found.aclose()
        return await found

    db.put("l", "2")
    if isinstance(db, Blocking):
        left = 2 if is_client(db) and not taken else 0  # as in 0.3, it has nothing to close yet
        assert len(run(db._loop, close, unwrapped(db))) == left
        if not left:
            assert run(db._loop, close, unwrapped(db).typed()) == []
    else:
        found = db.items()
        for _ in range(taken):
            next(found)
        found.close()
        assert bool(found) == is_client(db)  # as in 0.3
        assert next(found, None) is None


@pytest.mark.parametrize("name", ["items", "keys", "values"])
def test_typed_ranges_are_false_if_empty_and_can_be_closed(db, name):
    if isinstance(db, Blocking):
        pytest.skip("an async range reads nothing until it is awaited")
    db.put("l", "2")
    read = getattr(db.typed("", int), name)
    with db.lock("job"):
        assert not read("job")
        found = read()
    assert (bool(found), len(list(found)), bool(found)) == (True, 2, True)
    for taken in (0, 1):
        found = read()
        rows = iter(found)
        for _ in range(taken):
            next(found)
        found.close()
        assert (list(rows), next(found, None)) == ([], None)


def test_typed_views_have_the_methods_of_a_dict(db):
    view = unwrapped(db).typed("n/", int | None)
    view = Blocking(view, db._loop) if isinstance(db, Blocking) else view
    view.update({"a": None}, b=2)
    assert (view.setdefault("a", 5), view.setdefault("c", 3)) == (None, 3)
    assert (view.pop("b"), view.pop("b", "gone")) == (2, "gone")
    assert [view.popitem(), view.popitem()] == [("a", None), ("c", 3)]
    for call in (view.popitem, lambda: view.pop("a")):
        with pytest.raises(KeyError):
            call()


@pytest.mark.parametrize("strategy", ["MemFirst", "DiskFirst"])
def test_an_engine_takes_a_strategy_like_a_store(tmp_path, strategy):
    assert (
        dengine.Engine.open(tmp_path, strategy=strategy).config.raft.persistence.strategy
        == strategy
    )


# --------------------------------------------------------------------- the differences that remain
def test_only_a_store_has_a_revision_and_sized_ranges(db):
    inner = unwrapped(db)
    if isinstance(inner, dengine.Store):
        assert (len(db.items()), db.revision) == (1, db.entry("k").revision)
        return
    assert not hasattr(inner, "revision")
    if isinstance(inner, dengine.Client):
        found = db.items()
        assert not hasattr(found, "__len__")
        found.close()


@pytest.mark.parametrize("size", [0, 5000])
def test_only_a_client_rejects_reading_an_invalid_key(db, size):
    if is_client(db):
        with pytest.raises(errors.TooLargeError):
            db.get("k" * size)
    else:
        assert db.get("k" * size) is None


@pytest.mark.parametrize("option", [{"ttl": "500"}, {"if_revision": "0"}])
def test_only_a_client_accepts_numbers_as_text(db, option):
    if is_client(db):
        db.put("a", "1", **option)
    else:
        with pytest.raises((errors.RequestError, TypeError)):
            db.put("a", "1", **option)
    assert db.count("a") == is_client(db)


@pytest.mark.parametrize("variant", VARIANTS[:6])
def test_only_a_client_works_after_close(variant, request, tmp_path):
    with opened(variant, request, tmp_path / "data") as db:
        db.close()
        if is_client(db):
            assert db.put("k", "1")
        else:
            with pytest.raises(errors.ClosedError):
                db.put("k", "1")


@pytest.mark.parametrize("variant", ["Engine", "Engine-shared", "AsyncClient-plain"])
@pytest.mark.long
def test_only_an_engine_applies_unawaited_writes(variant, request, tmp_path):
    def start(db):
        then = [{"put": {"key": "u/txn", "value": "1"}}]
        return [db.delete("u/old"), db.put("u/put", "1"), db.add("u/add"), db.txn(then=then)]

    with opened(variant, request, tmp_path / "data") as db:
        db.put("u/old", "1")
        calls = run(db._loop, start, unwrapped(db))
        if is_client(db):
            assert db.keys("u/") == [b"u/old"]
            for call in calls:
                run(db._loop, asyncio.create_task, call)
        eventually("the writes", lambda: db.keys("u/") == [b"u/add", b"u/put", b"u/txn"], 20)
