"""Range iterators that are searched, limited, shared or interrupted."""

import asyncio
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, suppress
from functools import partial

import numpy
import pytest

import dengine
from dengine._model.types import PAGE_ITEMS
from tests.contract.blocking import Blocking, run
from tests.support.processes import in_fork

KEYS = [b"%04d" % number for number in range(3000)]
BLOCKING = ["Store", "Store-shared", "Client-plain"]
ASYNC = ["Engine", "Engine-shared", "AsyncClient-plain"]


def fill(db, keys):
    with db.batch() as batch:
        for key in keys:
            batch[key] = "1"


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
def test_in_searches_the_snapshot_and_consumes_nothing(db):
    fill(db, "abc")
    view = db.typed()
    cases = [
        (db.keys(), "b", "z"),
        (db.values(), "1", "2"),
        (db.items(), ("b", "1"), ("z", "2")),
        (view.keys(), "b", "z"),
        (view.values(), 1, 2),
        (view.items(), ("b", 1), ("z", 2)),
    ]
    db.put("z", "2")
    db.delete("b")
    for found, old, new in cases:
        assert [new in found, old in found, len(list(found)), old in found] == [0, 1, 3, 1]
        found.close()
        assert old not in found
    for found in db.keys(limit=2), view.keys(limit=2):
        assert [next(found) in found, "z" in found, len(list(found))] == [1, 0, 1]
    keys = db.keys("a")
    if isinstance(db, dengine.Client):  # as in 0.3
        assert 1 not in keys
    else:
        with pytest.raises(TypeError):
            assert 1 in keys
    keys.close()


@pytest.mark.parametrize("db", BLOCKING + ASYNC, indirect=True)
def test_locks_do_not_count_towards_the_limit_of_a_typed_range(db):
    fill(db, KEYS[1:1100])
    view = Blocking(db.typed(), db._loop) if isinstance(db, Blocking) else db.typed()
    with db.lock("0000"):
        assert list(view.items(limit=1)) == [("0001", 1)]
        counts = [len(list(view.keys(limit=limit))) for limit in (0, 2, 1050, 2000)]
        assert counts == [0, 2, 1050, 1099]


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
def test_threads_that_share_an_iterator_get_each_item_once(db, request):
    fill(db, KEYS)
    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(1e-5)
    with ThreadPoolExecutor(4) as pool:
        for read in db.keys, db.typed().items:
            parts = pool.map(list, [iter(read())] * 4)
            assert sorted(each for part in parts for each in part) == list(read())


@pytest.fixture(params=["directory", "socket"])
def url(request, served):
    directory = served("Store-shared")
    with dengine.connect(directory) as store:
        store.delete_range(start=b"\0")
        fill(store, KEYS)
    return directory if request.param == "directory" else f"unix:{directory}/socket"


def test_tasks_that_share_an_iterator_get_each_item_once(url):
    async def read(keys):
        return [key async for key in keys]

    async def main():
        async with dengine.connect_async(url) as db:
            return await asyncio.gather(*map(read, [db.keys()] * 4))

    assert sorted(key for part in asyncio.run(main()) for key in part) == KEYS


@pytest.mark.parametrize("taken", [0, 1000])
def test_iterator_continues_after_a_cancelled_wait(url, taken):
    async def main():
        async with dengine.connect_async(url) as db:
            for steps in range(1, 4):
                keys = db.keys()
                found = [await anext(keys) for _ in range(taken)]
                waiting = asyncio.ensure_future(anext(keys))
                for _ in range(steps):
                    await asyncio.sleep(0)
                waiting.cancel()
                with suppress(asyncio.CancelledError):
                    found.append(await waiting)
                await db.count()  # the abandoned page arrives
                assert len(found + await keys) == len(KEYS)

    asyncio.run(main())


@pytest.mark.parametrize("db", ["Store-shared"], indirect=True)
def test_iterator_keeps_its_revision_in_another_process(db, tmp_path):
    fill(db, "ab")
    file = tmp_path / "pickle"
    in_fork(lambda: file.write_bytes(pickle.dumps((db, db.keys()))))
    other, old = pickle.loads(file.read_bytes())
    with other:
        other.put("c", "1")
        new = other.keys()
        assert (list(old), list(new)) == ([b"a", b"b"], [b"a", b"b", b"c"])


@pytest.mark.parametrize("db", ["Store"], indirect=True)
@pytest.mark.parametrize("typed", [False, True])
def test_popitem_does_not_call_a_busy_queue_empty(db, typed):
    queue = db.typed() if typed else db
    db["a"] = "1"

    def write_after_another_worker(*args, **named):
        delattr(db, write)
        db["b"] = "2"
        del db["a"]
        return getattr(db, write)(*args, **named)

    setattr(db, write := "_commit" if typed else "delete", write_after_another_worker)
    assert queue.popitem() in [(b"b", b"2"), ("b", 2)]


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
def test_in_does_not_consume_a_typed_range(db):
    view = db.typed("n/", int)
    view.update(a=1, b=2, c=3)
    for found, (a, b, c) in (
        (view.keys(end="c"), "abc"),
        (view.keys(limit=2), "abc"),
        (view.values(end="c"), (1, 2, 3)),
        (view.items(end="c"), (("a", 1), ("b", 2), ("c", 3))),
    ):
        assert [each in found for each in (c, None, b, a)] == [False, False, True, True]
        assert (list(found), a in found) == ([a, b], True)


@pytest.mark.parametrize("db", ["Store", "Store-shared"], indirect=True)
def test_set_operators_agree_with_in(db):
    db.update(a="1", b="2", old="3")
    with db.mirror() as mirror:
        for view in (db.keys(), mirror.keys()):
            files = {"a", b"b", "new"}
            assert (files - view, view - files, view & files) == ({"new"}, {b"old"}, {"a", b"b"})
            assert (view | files, view ^ files) == ({b"a", b"b", b"old", "new"}, {b"old", "new"})
            assert view == {"a", "b", "old"} == view == db.keys() >= {"a"}
            assert not view.isdisjoint(files)
        assert db.items() - {("a", "1"), ("b", "1")} == {(b"b", b"2"), (b"old", b"3")}


def test_a_limit_may_be_any_integer(db):
    db.put("a", "1")
    assert db.count(limit=numpy.int64(1)) == len(db.scan(limit=numpy.int64(1)).items) == 1


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
@pytest.mark.parametrize("last", ["c", "c" * 4094])
def test_a_limited_range_of_a_transaction_ignores_later_keys(db, last):
    def claim(t):
        del t["q/a"]
        runs.append([key for key, _ in t.items("q/", limit=1)])
        db.put(next(intruders), "")

    for key in ("a", last, "x"):
        db.put(f"q/{key}", "")
    runs, intruders = [], iter(["q/b", "q/y"])
    db.transact(claim)
    assert runs == [[f"q/{last}".encode()], [b"q/b"]]


@pytest.mark.long
@pytest.mark.parametrize("db", ASYNC, indirect=True)
@pytest.mark.parametrize("kind", ["range", "watch"])
def test_other_tasks_run_although_more_is_always_ready(db, kind):
    """Otherwise a long loop would keep the task that renews its lock from running."""

    async def longest_run(inner):
        since = await inner.put("x", "")
        for start in range(0, len(KEYS), 50):
            await asyncio.gather(*(inner.put(key, "") for key in KEYS[start : start + 50]))
        found = inner.keys() if kind == "range" else inner.watch(since=since, timeout=60)
        in_a_row = []
        longest = 0
        async with aclosing(found):
            for _ in KEYS:
                in_a_row.append(await anext(found))
                asyncio.get_running_loop().call_soon(in_a_row.clear)
                longest = max(longest, len(in_a_row))
        return longest

    assert run(db._loop, longest_run, db._inner) <= PAGE_ITEMS
