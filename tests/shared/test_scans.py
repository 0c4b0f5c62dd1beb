"""A long scan reads its later pages from the node's memory, and still sees exactly one revision."""

import asyncio
import os
import random
import signal
from itertools import islice

import pytest
from msgspec import msgpack

import dengine
from dengine._core.store.scan import Part
from dengine._shared.handshake import MAPPED_PIN
from dengine.errors import ClosedError
from tests.shared.processes import WAIT_S, helpers, kill, node_pid, paused
from tests.shared.wire import Wire, call
from tests.support.cluster import eventually
from tests.support.engines import run
from tests.support.features import needs_direct_reads
from tests.support.processes import child, finish, in_fork

ROWS = [(b"k/%04d" % i, b"old %04d" % i) for i in range(4500)]
ALL = (b"", b"", b"", None, False)
BEGUN = 150  # rows that take a scan past the page that came with its pin


@pytest.fixture
def store(path):
    with dengine.open(path, shared=True, strategy="MemFirst") as opened:
        opened.update(ROWS)
        yield opened


def replace_everything(db):
    """Overwrite, delete and add keys, so that the node reuses all memory that no pin holds."""
    db.update({key: b"new" + value[3:] for key, value in ROWS})
    db.delete_range("k/2")
    db.update({key + b"+": b"added" for key, _ in ROWS})


def begin_scan(db):
    items = db.items(timeout=WAIT_S)
    assert [*islice(items, BEGUN)] == ROWS[:BEGUN]
    return iter(items)


def published_tree(wire, id):
    response = wire.ask(call("first_page", id | MAPPED_PIN, ALL, 0, 1, 1))
    _, _, (_, _, _, tree) = msgpack.decode(response.body)
    return tree


@needs_direct_reads
def test_any_range_needs_only_its_first_page_from_the_node(store, path):
    rng = random.Random(0)
    rows = dict(ROWS) | {key: rng.randbytes(200_000) for key, _ in rng.sample(ROWS, 8)}
    store.update(rows)
    for _ in range(60):
        start = rng.choice([b"", b"k/0500", b"k/0500?"])
        end = rng.choice([None, b"k/2100", b"k/4000?"])
        limit = rng.choice([None, 1002, 1099, 1100, 1101, 2100, 10_000])
        reverse = rng.random() < 0.5
        expected = [row for row in rows.items() if start <= row[0] < (end or b"l")]
        items, keys, values = (
            iter(read("k/", start, end=end, limit=limit, reverse=reverse, timeout=WAIT_S))
            for read in (store.items, store.keys, store.values)
        )
        with paused(node_pid(path)):
            assert (
                [*items]
                == [*zip(keys, values, strict=True)]
                == sorted(expected, reverse=reverse)[:limit]
            )


@needs_direct_reads
def test_writes_change_nothing(store, path):
    rest = begin_scan(store)
    replace_everything(store)
    with paused(node_pid(path)):
        assert [*rest] == ROWS[BEGUN:]


@pytest.mark.long
def test_key_that_expires_during_the_scan_is_returned(store, path):
    store.put(*ROWS[-1], ttl=1)
    rest = begin_scan(store)
    eventually("the key expires", lambda: ROWS[-1][0] not in store, WAIT_S)
    with paused(node_pid(path)):
        assert [*rest] == ROWS[BEGUN:]


@pytest.mark.long
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM])
def test_helper_ends(store, path, how):
    rest = begin_scan(store)
    os.kill(node_pid(path), how)
    eventually("the helper exits", lambda: not helpers(path), WAIT_S)
    with dengine.connect(path) as other:
        replace_everything(other)
        found = [*islice(rest, 1500)]
        with paused(node_pid(path)):  # the successor has said where its copy of the pin is
            assert [*found, *rest] == ROWS[BEGUN:]


def test_connection_is_lost(store, path):
    with dengine.connect(path) as reader:
        rest = begin_scan(reader)
        for link in reader._attachment.links:
            link.shutdown()  # the node drops the handle's pins
        replace_everything(store)
        assert [*rest] == ROWS[BEGUN:]


def test_forked_child_goes_on_after_the_pin_is_dropped(store, path):
    def in_child():
        reader.get("k/0000")  # maps the same node again
        with Wire(path, handle) as parent:
            parent.ask(call("unpin", pin))
        replace_everything(reader)
        assert [*items] == ROWS[BEGUN:]

    with dengine.connect(path) as reader:
        items = reader.items()
        assert len([*islice(items, BEGUN)]) == BEGUN
        handle = reader._attachment.handle
        pin = items._range._pin.id
        in_fork(in_child)
        assert [*items] == ROWS[BEGUN:]


def test_closed_handle_reads_no_further_page(store, path):
    with dengine.connect(path) as reader:
        rest = begin_scan(reader)
    with pytest.raises(ClosedError):
        list(rest)


@needs_direct_reads
def test_only_a_pin_that_the_node_holds_is_read(store, path):
    def read(tree):
        return store._direct_page(tree, (*ALL, False), Part.PAIRS, 2, 1000)

    page = (ROWS[:2], ROWS[2][0], False)
    with Wire(path) as wire:
        dropped = published_tree(wire, 1)
        kept = published_tree(wire, 2)
        assert read(dropped) == page
        wire.ask(call("unpin", 1 | MAPPED_PIN))
        assert (read(dropped), read(kept)) == (None, page)
        kill(node_pid(path))
        assert read(kept) is None


def test_more_scans_than_the_table_has_slots(store):
    scans = [begin_scan(store) for _ in range(300)]
    replace_everything(store)
    for rest in (scans[0], scans[256], scans[-1]):
        assert [*rest] == ROWS[BEGUN:]


@needs_direct_reads
def test_other_tasks_run_between_pages(store, path):
    def count_turns():
        turns.append(asyncio.get_running_loop().call_soon(count_turns))

    async def main():
        async with dengine.connect_async(path) as db:
            items = db.items()
            await anext(items)
            with paused(node_pid(path)):
                count_turns()
                assert await items == ROWS[1:]
                turns[-1].cancel()
            assert len(turns) > len(ROWS) // 1000
            assert await db.transact(lambda t: t.items()) == ROWS

    turns = []
    run(main())


@pytest.mark.long
def test_other_greenlets_run_between_pages(store, path):
    code = """if True:
        from gevent import monkey, spawn; monkey.patch_all()
        import sys, dengine
        with dengine.connect(sys.argv[1]) as db:
            keys = db.keys()
            other = spawn(int)
            print(any(other.dead for _ in keys))"""
    assert finish(child(code, path)) == (0, "True\n", "")
