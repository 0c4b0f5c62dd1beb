"""A read takes one round trip and leaves no pin, yet iterators and `transact` see one revision."""

import asyncio
import pickle
from unittest.mock import patch

import pytest
from msgspec import msgpack

import dengine
from dengine._shared import machine_code
from tests.shared.ledger import Ledger
from tests.shared.wire import READ, Wire, call, frame
from tests.support.engines import run

DATA = {b"k/%04d" % i: b"%d" % i for i in range(2500)}
WHOLE = [b"k/000", b"", b"", None, False]


@pytest.fixture
def store(path):
    with dengine.open(path, shared=True, strategy="MemFirst") as opened:
        opened.update(DATA)
        yield opened


def test_pin_is_kept_only_if_more_may_follow(path):
    def is_pinned(id):  # without a history, the node cannot rebuild it
        return wire.ask(call("pinned_entry", id, revision, b"k/0000")).error is None

    async def main():
        nonlocal wire, revision
        async with dengine.Engine.open(
            path, shared=True, overrides={"watch.history_bytes": 0}
        ) as db:
            for key in [*DATA][:10]:
                revision = await db.put(key, "v")
            with Wire(path) as wire:
                for id, limit in ((1, 10), (2, 9)):
                    found = msgpack.decode(
                        wire.ask(call("first_page", id, WHOLE, 0, limit, 999)).body
                    )
                    assert (len(found[2][0]), found[2][2]) == (limit, limit == 10)
                wire.ask(frame(READ, b"k/0001", session=3))
                wire.ask(frame(READ, b"k/0001", session=4))
                wire.ask(call("unpin", 4))
                await db.put("k/0000", "changed")
                assert [*map(is_pinned, (1, 2, 3, 4))] == [False, True, True, False]

    wire = revision = None
    run(main())


@pytest.mark.parametrize(
    "prefix",
    [b"k/", *(pytest.param(each, marks=pytest.mark.long) for each in (b"k/000", b"k/0", b"none"))],
)
@pytest.mark.parametrize("reverse", [False, True])
def test_iterator_has_the_revision_of_its_call(store, prefix, reverse):
    expected = sorted(((k, v) for k, v in DATA.items() if k.startswith(prefix)), reverse=reverse)
    items, keys, values = (
        read(prefix, reverse=reverse) for read in (store.items, store.keys, store.values)
    )
    store.update(dict.fromkeys([*DATA, prefix + b"new"], "changed"))
    assert list(pickle.loads(pickle.dumps(items))) == expected
    assert [*items] == [*zip(keys, values, strict=True)] == expected
    assert len(items) == len(keys) == len(expected)
    assert prefix + b"new" not in keys
    for key, value in expected[-1:]:
        assert (key, value) in items
        assert key.decode() in keys
        assert value in values


def test_transact_reads_one_revision(store):
    def read(t):
        first = t["k/0000"]
        store.txn(then=[{"delete": {"key": "k/0001"}}, {"put": {"key": "new", "value": "v"}}])
        store["k/0002"] = "changed"
        rest = [t.get(key) for key in ("k/0001", "k/0002", "k/0003", "new")]
        return first, rest, len([*t.items("k/")])

    assert store.transact(read) == (b"0", [b"1", b"2", b"3", None], len(DATA))
    assert [*store.transact(lambda t: (t[key] for key in ["new"]))] == [b"v"]


def test_concurrent_first_reads_of_a_transaction(store, path):
    async def read(t):
        first = asyncio.ensure_future(t.get("a"))
        await asyncio.sleep(0)
        written = db.txn(then=[{"add": {"key": "a"}}, {"add": {"key": "b"}}])
        found = await asyncio.gather(first, t.get("b"), written)
        return found[0] == found[1]

    async def main():
        nonlocal db
        async with dengine.connect_async(path) as db:
            assert all([await db.transact(read) for _ in range(20)])
            items = db.items("k/")
            await db.put("k/2499", "changed")
            assert await items == [*DATA.items()]

    db = None
    run(main())


def test_get_many_and_bad_calls(store, path):
    keys = [*DATA, b"missing", bytes(5000)]
    assert store.get_many(keys) == [*DATA.values(), None, None]
    with Wire(path) as wire:
        for name, *args in (["get_many", [1]], ["first_page", 1], ["unpin"], ["scan", None], [5]):
            assert wire.ask(call(name, *args)).error is not None
        assert wire.ask(call("state")).error is None


def test_rebuilt_pin_outlives_a_newer_one(store, path):
    revision = store.put("k/0000", "old")
    store["k/2499"] = "newer"
    with Wire(path) as wire:
        wire.ask(call("pin", 1))
        before = wire.ask(call("pinned_entry", 2, revision, b"k/0000")).body
        wire.ask(call("unpin", 1))
        store["k/0000"] = "new"
        assert wire.ask(call("pinned_entry", 2, revision, b"k/0000")).body == before
        assert msgpack.decode(before)[1] == b"old"


def test_code_of_a_machine_is_compared_once_for_all_proxies(path):
    """Comparing it takes twenty times as long as a command."""
    with (
        dengine.open(path, shared=True, machines={"ledger": Ledger}) as store,
        patch.object(machine_code, "refusals", wraps=machine_code.refusals) as compared,
    ):
        assert [store.machine("ledger").pay(1) for _ in range(3)] == [1, 2, 3]
    assert compared.call_count == 1
