"""Batches of a Store and of an Engine: many changes, all of them or none, at one revision.

Against a dict, and after kill -9, they are tested in test_store.py, byte by byte in
core/test_codec.py, and as a part of what simulated clients write in core/test_cluster.py.
"""

import asyncio
import contextlib
import copy
import gc
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Engine, Store
from dengine._core.calls import engine as task
from dengine._core.calls import store as local
from dengine._core.node import status
from dengine.errors import (
    ClosedError,
    FatalError,
    ForkedError,
    OutcomeUnknownError,
    OutOfMemoryError,
    TooLargeError,
)
from tests.sim.store import limit_allocations
from tests.support.engines import others, run, three, until
from tests.support.processes import WAIT_S, in_fork

MAX_CHANGES = 10_000
MAX_BATCH = (16 << 20) + (128 << 10)


# -------------------------------------------------------------------------------------- what it is
def test_all_at_one_revision(store: Store, tmp_path: Path) -> None:
    store["old"], store["kept"] = "1", "2"
    before = store.items()
    with store.batch() as b:
        b["k"] = "first"
        b["schlüssel"] = bytearray(b"wert")
        b[memoryview(b"k")] = b"last"
        del b["old"]
        del b["none"]
        assert len(b) == 5
        assert b.revision == 0
        assert dict(store) == {b"old": b"1", b"kept": b"2"}     # nothing of it yet
    assert b.revision == store.revision == 3
    want = {b"k": b"last", b"kept": b"2", "schlüssel".encode(): b"wert"}
    assert dict(store) == want
    assert dict(before) == {b"old": b"1", b"kept": b"2"}
    assert store.put("k", "after") == 4
    store.close()
    with dengine.open(tmp_path / "s") as again:
        assert dict(again) == want | {b"k": b"after"}
        assert again.revision == 4
        assert [again.driver.core.kv.lookup(key)[1:] for key in (b"k", "schlüssel".encode())] == [
            (3, 4, 3), (3, 3, 1)]


def test_what_changes_nothing_takes_no_revision(store: Store) -> None:
    store["k"] = "v"
    last = status.report(store.driver)["last"]
    with store.batch() as b:
        pass
    assert (b.revision, status.report(store.driver)["last"]) == (0, last)
    with store.batch() as b:
        del b["none"]
    assert (b.revision, store.revision) == (1, 1)
    assert store.put("k", "w") == 2


def test_a_body_that_raises_writes_nothing(store: Store) -> None:
    with contextlib.suppress(ZeroDivisionError), store.batch() as b:
        b["k"] = "v"
        raise ZeroDivisionError
    assert (b.revision, store.revision, len(store)) == (0, 0, 0)


def test_one_sync_for_all(tmp_path: Path) -> None:
    """It returns when that is done, as a put does."""
    with dengine.open(tmp_path / "s") as store:
        before = status.report(store.driver)["counters"]["syncs"]
        for i in range(10):
            with store.batch() as b:
                for j in range(100):
                    b[f"{i}/{j}"] = "v"
            assert i < status.report(store.driver)["counters"]["syncs"] - before < 30


# ------------------------------------------------------------------------------------------ limits
def fill(b: Any, value: bytes) -> int:
    """Puts under "0", "1", ... until it takes no more; how many."""
    for i in range(MAX_CHANGES):
        try:
            b[b"%d" % i] = value
        except TooLargeError:
            return i
    raise AssertionError("it is never full")


def test_a_full_batch_says_so_and_can_be_written(store: Store) -> None:
    with store.batch() as b:
        for i in range(MAX_CHANGES):
            b[b"%d" % i] = b""
        for _ in range(2):
            with pytest.raises(TooLargeError, match=r"batch is full.*not added.*start another"):
                b["one more"] = ""
        with pytest.raises(TooLargeError):
            del b["0"]
    assert len(store) == MAX_CHANGES
    value = b"v" * 10_000
    with store.batch() as b:
        taken = fill(b, value)
        assert taken == (MAX_BATCH - 29) // (8 + 3 + 10_000)
        b["small"] = "fits"
    assert [store[b"%d" % i] for i in (0, taken - 1, taken)] == [value, value, b""]
    assert store["small"] == b"fits"


def test_the_largest_put_fits(store: Store) -> None:
    with store.batch() as b:
        b[b"k" * 4096] = b"v" * (16 << 20)
    assert store[b"k" * 4096] == b"v" * (16 << 20)


def test_what_is_refused_is_not_in_it(store: Store) -> None:
    with store.batch() as b:
        b["k"] = "v"
        bad: Any
        for bad in (None, 1, 1.5, (), ["k"], object()):
            for change, *what in ((b.__setitem__, bad, b""), (b.__setitem__, b"k", bad),
                                  (b.__delitem__, bad)):
                with pytest.raises(TypeError, match="keys and values must be bytes or str"):
                    change(*what)
        for key, value, text in ((b"", b"", "key must not be empty"), (b"k" * 4097, b"", "4097 bytes"),
                                 (b"k", b"v" * ((16 << 20) + 1), "16777217 bytes")):
            with pytest.raises(TooLargeError, match=text):
                b[key] = value
        with pytest.raises(UnicodeEncodeError):
            b["\ud800"] = ""
        assert len(b) == 1
    assert dict(store) == {b"k": b"v"}


# ------------------------------------------------------------------------------------------ misuse
def test_no_write_is_lost_in_silence(store: Store) -> None:
    """Before its `with`, after it, and in a second one a batch takes nothing, and says so."""
    def refused(b: Any) -> None:
        for change in (lambda: b.__setitem__("late", "v"), lambda: b.__delitem__("k")):
            with pytest.raises(RuntimeError, match="only inside its `with` block"):
                change()

    batch = store.batch()
    refused(batch)
    with batch as b:
        b["k"] = "v"
        with pytest.raises(RuntimeError, match="used only once"):
            batch.__enter__()
    refused(b)
    with pytest.raises(RuntimeError, match=r"used only once.*create another"), b:
        pass
    assert dict(store) == {b"k": b"v"}


class Ending(bytes):
    """A key that ends the batch which it is about to enter."""

    end: Callable[[], None]

    def __bytes__(self) -> bytes:
        self.end()
        return b"late"


def test_a_change_that_ends_the_batch_is_refused(store: Store) -> None:
    with store.batch() as b:
        b["k"] = "v"
        key = Ending()
        key.end = lambda: b.__exit__(None, None, None)
        with pytest.raises(RuntimeError, match="only inside its `with` block"):
            b[key] = "v"
    assert dict(store) == {b"k": b"v"}


def test_half_made_objects_are_harmless() -> None:
    for kind in (local.Batch, task.Batch):
        b: Any = kind.__new__(kind)
        assert len(b) == b.revision == 0
        with pytest.raises(RuntimeError):
            b["k"] = "v"
    half: Any = local.Batch.__new__(local.Batch)
    with pytest.raises(RuntimeError, match="used only once"), half:
        pass
    half.__exit__(None, None, None)


def test_no_copy_shares_what_it_holds(store: Store) -> None:
    with store.batch() as b:
        b["k"] = "v"
        for thing in (b, store.driver, store.driver.core.kv):
            with pytest.raises(TypeError, match="cannot pickle"):
                copy.copy(thing)


def test_nobody_reads_half_of_a_batch_where_memory_is_out(store: Store) -> None:
    store["k"] = "v"
    read: list[object] = []

    def look(_: BaseException) -> None:
        for call in (lambda: store["k"], lambda: len(store), lambda: store.get("0")):
            with pytest.raises(OutOfMemoryError):
                read.append(call())
        read.append("looked")

    store.driver.on_fatal = look
    b = store.batch().__enter__()
    for i in range(1000):
        b[f"{i}"] = "v"
    limit_allocations(500)
    with pytest.raises(OutcomeUnknownError):
        b.__exit__(None, None, None)
    limit_allocations()
    assert read == ["looked"]


def test_nor_while_the_error_is_on_its_way(store: Store) -> None:
    """Its traceback needs memory: that may collect garbage, which runs whatever code it likes."""
    seen: list[int] = []

    def look(phase: str, _: object) -> None:
        with contextlib.suppress(ClosedError, FatalError):
            seen.append(len(store))

    b = store.batch().__enter__()
    for i in range(1000):
        b[f"{i}"] = "v"
    before = gc.get_threshold()
    gc.callbacks.append(look)
    gc.set_threshold(1)
    limit_allocations(500)
    try:
        with pytest.raises(OutcomeUnknownError):
            b.__exit__(None, None, None)
    finally:
        limit_allocations()
        gc.set_threshold(*before)
        gc.callbacks.remove(look)
    assert set(seen) <= {0}


def test_threads_share_a_batch(store: Store) -> None:
    with store.batch() as b:
        def change(number: int) -> None:
            for i in range(1000):
                b[f"{number}/{i}"] = f"{i}"

        threads = [threading.Thread(target=change, args=(n,)) for n in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(WAIT_S)
    assert len(store) == len(b) == 8000
    assert all(store[f"{n}/{i}"] == b"%d" % i for n in range(8) for i in range(1000))


def test_threads_write_batches_and_see_whole_ones(store: Store) -> None:
    failed: list[BaseException] = []
    until_ = time.monotonic() + 1.0

    def write(number: int) -> None:
        n = 0
        try:
            while time.monotonic() < until_:
                n += 1
                with store.batch() as b:
                    for i in range(20):
                        b[b"%d/%d" % (number, i)] = b"%d" % n
                assert {store[b"%d/%d" % (number, i)] for i in range(20)} == {b"%d" % n}
                for other in range(4):
                    assert len(set(store.values(f"{other}/"))) <= 1
        except BaseException as error:
            failed.append(error)

    threads = [threading.Thread(target=write, args=(n,)) for n in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
    assert not failed


def test_a_store_that_is_closed_or_forked_in_the_body(store: Store) -> None:
    def use() -> None:
        with pytest.raises(ForkedError, match="nothing was changed"):
            b.__exit__(None, None, None)

    b = store.batch().__enter__()
    b["k"] = "v"
    in_fork(use)
    store.close()
    with pytest.raises(ClosedError, match="the store is closed"):
        b.__exit__(None, None, None)
    with pytest.raises(ClosedError):
        store.batch()


# ------------------------------------------------------------------------------------------ Engine
@pytest.mark.parametrize("loop", ["own", "current"])
def test_an_engine_alone(tmp_path: Path, loop: Any) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop) as e:
            await e.put("old", "1")
            async with e.batch(timeout=5) as b:
                b["k"] = "v"
                del b["old"]
                del b["none"]
            assert b.revision == 2
            assert (e.get_eventual("k"), e.get_eventual("old")) == (b"v", None)
            entry = await e.entry("k")
            assert entry is not None
            assert (entry.mod_revision, entry.revision) == (2, 2)
            with pytest.raises(RuntimeError, match="only inside its `with` block"):
                b["k"] = "late"
            with pytest.raises(ZeroDivisionError):
                async with e.batch() as b:
                    b["k"] = str(1 // 0)
            async with e.batch() as b:
                pass
            assert (b.revision, e.status()["revision"]) == (0, 2)
            with contextlib.suppress(asyncio.CancelledError):
                async with e.batch() as b:
                    b["k"] = "never"
                    raise asyncio.CancelledError
            assert await e.get("k") == b"v"
        with pytest.raises(ClosedError):
            e.batch()

    run(main())


def test_through_any_of_three_engines(tmp_path: Path) -> None:
    """Also the largest: it is one command on the wire, too."""
    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, followers = others(engines)
            for n, e in enumerate([leader, *followers], 1):
                async with e.batch() as b:
                    taken = fill(b, b"%d" % n * 2000)
                assert b.revision == n
                for other in engines:
                    await until("it is applied", lambda o=other, n=n: o.status()["revision"] == n)
                    assert {other.get_eventual(b"%d" % i) for i in range(taken)} == {
                        b"%d" % n * 2000}

    run(main())
