"""Batches of Store and Engine: many changes that are applied atomically at one revision.

test_store.py compares batches with a dict and tests them after kill -9, core/test_codec.py tests
their encoding, and the simulated clients of core/test_cluster.py write them too.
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
from dengine._core.calls import writes
from dengine._core.node import status
from dengine.errors import (
    ClosedError,
    FatalError,
    ForkedError,
    OutcomeUnknownError,
    OutOfMemoryError,
    TooLargeError,
)
from tests.sim.store import limit_allocations, lookup
from tests.support.engines import others, run, three, until
from tests.support.processes import WAIT_S, in_fork

MAX_CHANGES = 10_000
MAX_BATCH = (16 << 20) + (128 << 10)


# ------------------------------------------------------------------------------------------ basics
def test_all_changes_share_one_revision(store: Store, tmp_path: Path) -> None:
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
        assert dict(store) == {b"old": b"1", b"kept": b"2"}  # nothing is applied yet
    assert b.revision == store.revision == 3
    want = {b"k": b"last", b"kept": b"2", "schlüssel".encode(): b"wert"}
    assert dict(store) == want
    assert dict(before) == {b"old": b"1", b"kept": b"2"}
    assert store.put("k", "after") == 4
    store.close()
    with dengine.open(tmp_path / "s") as again:
        assert dict(again) == want | {b"k": b"after"}
        assert again.revision == 4
        assert [lookup(again._driver.core.kv, key)[1:] for key in (b"k", "schlüssel".encode())] == [
            (3, 4, 3),
            (3, 3, 1),
        ]


def test_batch_without_effect_takes_no_revision(store: Store) -> None:
    store["k"] = "v"
    last = status.report(store._driver)["last"]
    with store.batch() as b:
        pass
    assert (b.revision, status.report(store._driver)["last"]) == (0, last)
    with store.batch() as b:
        del b["none"]
    assert (b.revision, store.revision) == (1, 1)
    assert store.put("k", "w") == 2


def test_exception_in_the_body_discards_the_batch(store: Store) -> None:
    with contextlib.suppress(ZeroDivisionError), store.batch() as b:
        b["k"] = "v"
        raise ZeroDivisionError
    assert (b.revision, store.revision, len(store)) == (0, 0, 0)


def test_batch_needs_one_fsync(tmp_path: Path) -> None:
    """Like a put, a batch returns only after the fsync."""
    with dengine.open(tmp_path / "s") as store:
        before = status.report(store._driver)["counters"]["syncs"]
        for i in range(10):
            with store.batch() as b:
                for j in range(100):
                    b[f"{i}/{j}"] = "v"
            assert i < status.report(store._driver)["counters"]["syncs"] - before < 30


# ------------------------------------------------------------------------------------------ limits
def fill(b: Any, value: bytes) -> int:
    """Put the keys "0", "1", ... until the batch is full, and return how many fit."""
    for i in range(MAX_CHANGES):
        try:
            b[b"%d" % i] = value
        except TooLargeError:
            return i
    raise AssertionError("the batch never became full")


def test_full_batch_rejects_changes_but_can_be_written(store: Store) -> None:
    with store.batch() as b:
        for i in range(MAX_CHANGES):
            b[b"%d" % i] = b""
        for _ in range(2):
            with pytest.raises(TooLargeError, match=r"batch is full"):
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


def test_largest_put_fits(store: Store) -> None:
    with store.batch() as b:
        b[b"k" * 4096] = b"v" * (16 << 20)
    assert store[b"k" * 4096] == b"v" * (16 << 20)


def test_rejected_changes_are_not_added(store: Store) -> None:
    with store.batch() as b:
        b["k"] = "v"
        bad: Any
        for bad in (None, 1, 1.5, (), ["k"], object()):
            for change, *what in (
                (b.__setitem__, bad, b""),
                (b.__setitem__, b"k", bad),
                (b.__delitem__, bad),
            ):
                with pytest.raises(TypeError, match="bytes or str"):
                    change(*what)
        for key, value, text in (
            (b"", b"", "must not be empty"),
            (b"k" * 4097, b"", "4097 bytes"),
            (b"k", b"v" * ((16 << 20) + 1), "16777217 bytes"),
        ):
            with pytest.raises(TooLargeError, match=text):
                b[key] = value
        with pytest.raises(UnicodeEncodeError):
            b["\ud800"] = ""
        assert len(b) == 1
    assert dict(store) == {b"k": b"v"}


# ------------------------------------------------------------------------------------------ misuse
def test_batch_rejects_changes_outside_its_with_block(store: Store) -> None:
    """Otherwise changes before the block, after it or in a second block would be silently lost."""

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
    with pytest.raises(RuntimeError, match="used only once"), b:
        pass
    assert dict(store) == {b"k": b"v"}


class ExitingKey(bytes):
    """A key whose conversion to bytes exits the batch that it is being added to."""

    end: Callable[[], None]

    def __bytes__(self) -> bytes:
        self.end()
        return b"late"


def test_key_that_exits_the_batch_is_rejected(store: Store) -> None:
    with store.batch() as b:
        b["k"] = "v"
        key = ExitingKey()
        key.end = lambda: b.__exit__(None, None, None)
        with pytest.raises(RuntimeError, match="only inside its `with` block"):
            b[key] = "v"
    assert dict(store) == {b"k": b"v"}


def test_uninitialized_batches_are_harmless() -> None:
    for kind in (writes.Batch, writes.AsyncBatch):
        b: Any = kind.__new__(kind)
        assert len(b) == b.revision == 0
        with pytest.raises(RuntimeError):
            b["k"] = "v"
    uninitialized: Any = writes.Batch.__new__(writes.Batch)
    with pytest.raises(RuntimeError, match="used only once"), uninitialized:
        pass
    uninitialized.__exit__(None, None, None)


def test_objects_that_own_native_memory_cannot_be_copied(store: Store) -> None:
    with store.batch() as b:
        b["k"] = "v"
        for thing in (b, store._driver, store._driver.core.kv):
            with pytest.raises(TypeError, match="cannot pickle"):
                copy.copy(thing)


def test_partial_batch_is_not_readable_after_running_out_of_memory(store: Store) -> None:
    store["k"] = "v"
    read: list[object] = []

    def try_reading(_: BaseException) -> None:
        for call in (lambda: store["k"], lambda: len(store), lambda: store.get("0")):
            with pytest.raises(OutOfMemoryError):
                read.append(call())
        read.append("checked")

    store._driver.on_fatal = try_reading
    b = store.batch().__enter__()
    for i in range(1000):
        b[f"{i}"] = "v"
    limit_allocations(500)
    with pytest.raises(OutcomeUnknownError):
        b.__exit__(None, None, None)
    limit_allocations()
    assert read == ["checked"]


def test_partial_batch_is_not_readable_while_the_error_propagates(store: Store) -> None:
    """Allocating the traceback may trigger garbage collection, which can run arbitrary code."""
    seen: list[int] = []

    def try_reading(phase: str, _: object) -> None:
        with contextlib.suppress(ClosedError, FatalError):
            seen.append(len(store))

    b = store.batch().__enter__()
    for i in range(1000):
        b[f"{i}"] = "v"
    before = gc.get_threshold()
    gc.callbacks.append(try_reading)
    gc.set_threshold(1)
    limit_allocations(500)
    try:
        with pytest.raises(OutcomeUnknownError):
            b.__exit__(None, None, None)
    finally:
        limit_allocations()
        gc.set_threshold(*before)
        gc.callbacks.remove(try_reading)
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


@pytest.mark.long
def test_concurrent_readers_see_only_whole_batches(store: Store) -> None:
    failed: list[BaseException] = []
    deadline = time.monotonic() + 1.0

    def write(number: int) -> None:
        n = 0
        try:
            while time.monotonic() < deadline:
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


def test_close_or_fork_inside_the_body(store: Store) -> None:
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
def test_batch_on_a_single_engine(tmp_path: Path, loop: Any) -> None:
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


@pytest.mark.long
def test_full_batch_through_each_node_of_a_cluster(tmp_path: Path) -> None:
    """Even the largest batch is replicated as a single command."""

    async def main() -> None:
        async with three(tmp_path) as engines:
            leader, followers = others(engines)
            for n, e in enumerate([leader, *followers], 1):
                async with e.batch() as b:
                    taken = fill(b, b"%d" % n * 2000)
                assert b.revision == n
                for other in engines:
                    await until(
                        "the batch is applied", lambda o=other, n=n: o.status()["revision"] == n
                    )
                    assert {other.get_eventual(b"%d" % i) for i in range(taken)} == {
                        b"%d" % n * 2000
                    }

    run(main())
