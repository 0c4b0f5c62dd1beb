"""Mirrors of Store and Engine: their content, their callbacks, and how they resynchronize."""

from __future__ import annotations

import asyncio
import gc
import re
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

import pytest

import dengine
from dengine import Change, Engine, Event, errors
from dengine._api import feeds, mirrors
from dengine._core.node import status
from dengine.errors import ClosedError
from tests.support.cluster import eventually
from tests.support.engines import run
from tests.support.leaks import new_threads

SMALL = {"watch.history_bytes": 64 << 10}


def test_mirror_follows_its_prefix(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s", strategy="MemFirst") as s:
        s.update({"a/1": "x", "b": "-"})
        events: list[Event] = []
        with s.mirror("a/", on_change=events.append) as mirror:
            assert dict(mirror) == {b"a/1": b"x"}
            assert mirror["a/1"] == mirror[b"a/1"] == b"x"
            with s.batch() as batch:
                batch["a/2"] = "y"
                batch["b"] = "+"
                del batch["a/1"]
            mirror.wait(s.revision, 10)
            assert list(mirror.items()) == [(b"a/2", b"y")]
            assert (len(mirror), list(mirror), list(mirror.keys()), list(mirror.values())) == (
                1,
                [b"a/2"],
                [b"a/2"],
                [b"y"],
            )
            assert "a/1" not in mirror
            mirror.wait(s.put("b", "other"), 10)
            with pytest.raises(TimeoutError, match="revision 4; the mirror is at revision 3"):
                mirror.wait(4, 0)
        assert events == [Event(2, (Change(b"a/2", b"y", 2, None), Change(b"a/1", None, 2, b"x")))]
        with pytest.raises(ClosedError):
            mirror["a/2"]


def test_wait_asks_again_if_an_event_arrives_during_its_request(store, monkeypatch):
    ask, asked = feeds.Feed.unchanged_until, []

    async def overtaken(feed, revision, count, seconds):
        asked.append(revision)
        if revision == first:
            store.put("a/2", "y")
            eventually("the event arrives", lambda: mirror.revision > first, 10)
            store.put("b", "z")
        return await ask(feed, revision, count, seconds)

    monkeypatch.setattr(feeds.Feed, "unchanged_until", overtaken)
    monkeypatch.setattr(mirrors, "IDLE_CHECK_S", 1000)
    first = store.put("a/1", "x")
    with store.mirror("a/") as mirror:
        mirror.wait(first + 2, 10)
    assert asked == [first, first + 1]


def test_mirror_that_falls_behind_reports_the_difference(tmp_path: Path) -> None:
    """While the callback is busy with one event, the history drops the following ones."""

    async def main() -> None:
        async with Engine.open(tmp_path / "e", overrides=SMALL) as e:
            events: list[Event] = []
            busy, resume = asyncio.Event(), asyncio.Event()

            async def on_change(event: Event) -> None:
                events.append(event)
                busy.set()
                await resume.wait()
                if len(events) == 1:
                    raise ValueError("the mirror must log this and continue")

            await e.put("gone", "1")
            async with e.mirror(on_change=on_change) as mirror:
                await e.put("first", "1")
                await busy.wait()
                await e.delete("gone")
                for n in range(30):
                    last = await e.put("k", b"%d" % n + b"v" * 10_000)
                await e.delete("k")
                last = await e.put("new", "1")
                resume.set()
                await mirror.wait(last)
                assert dict(mirror) == {b"first": b"1", b"new": b"1"}
            assert events[1:] == [
                Event(last, (Change(b"gone", None, last, b"1"), Change(b"new", b"1", last, None)))
            ]

    run(main())


def test_typed_mirror_keeps_good_values_when_it_reloads(tmp_path: Path, caplog) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", overrides=SMALL) as e:
            events, busy, resume = [], asyncio.Event(), asyncio.Event()

            async def on_change(event) -> None:
                events.append((event.values, event.deleted))
                busy.set()
                await resume.wait()

            await e.put("n/old", "bad")
            async with e.typed("n/", int).mirror(on_change=on_change) as mirror:
                await e.put("n/kept", "1")
                await busy.wait()
                await e.update({"n/kept": "bad", "n/new": "bad", "n/good": "2"})
                for n in range(30):
                    last = await e.put("n/large", f"{n:10000}")
                resume.set()
                await mirror.wait(last)
                assert dict(mirror) == {"kept": 1, "good": 2, "large": 29}
                assert mirror.error.key == "n/kept"
            assert events == [({"kept": 1}, []), ({"good": 2, "large": 29}, [])]

    run(main())
    assert re.findall("stored value of (.*?):", caplog.text) == ["a key", "2 keys"]


def test_typed_mirror_drops_a_value_that_stops_to_fit_later(store) -> None:
    expired = set()

    @dataclass
    class Ticket:
        number: int

        def __post_init__(self) -> None:
            if self.number in expired:
                raise ValueError("it has expired")

    tickets = store.typed("t/", Ticket)
    tickets.update({str(n): Ticket(n) for n in range(3)})
    with tickets.mirror() as mirror:
        expired |= {0, 1}
        assert (mirror.get("1"), mirror.error.key) == (None, "t/1")
        assert (dict(mirror.items()), [*mirror]) == ({"2": Ticket(2)}, ["2"])


@pytest.mark.long
def test_mirror_stops_when_unreferenced_or_its_store_closes(tmp_path: Path) -> None:
    threads = new_threads()
    with dengine.open(tmp_path / "s") as s:
        mirror = s.mirror()
        unreferenced = s.mirror()
        thread = unreferenced._thread
        del unreferenced
        gc.collect()
        s.put("k", "v")
        thread.join(10)
        assert not thread.is_alive()
        assert status.report(s._driver)["counters"]["watches"] == 1
    mirror._thread.join(10)
    with pytest.raises(ClosedError, match="the store is closed"):
        len(mirror)
    assert "dengine-mirror" not in threads()


def test_async_mirror_is_awaited_and_closed_from_another_loop(tmp_path: Path) -> None:
    """That loop has no timer, so only the mirror can wake it."""
    waiting, done = threading.Event(), threading.Event()

    async def elsewhere(mirror: dengine.AsyncMirror) -> None:
        asyncio.get_running_loop().call_soon(waiting.set)
        await mirror.wait(1)
        await mirror.aclose()
        done.set()

    async def main() -> None:
        async with Engine.open(tmp_path / "e") as e, e.mirror() as mirror:
            thread = threading.Thread(target=asyncio.run, args=(elsewhere(mirror),), daemon=True)
            thread.start()
            await asyncio.to_thread(waiting.wait, 10)
            await e.put("k", "v")
            assert await asyncio.to_thread(done.wait, 10)
            await asyncio.to_thread(thread.join)
            with pytest.raises(ClosedError):
                len(mirror)

    run(main())


@pytest.mark.long
def test_callbacks_of_a_blocking_mirror(store):
    async def awaited(event):
        """A blocking mirror cannot await this."""

    def changed(event):
        try:
            mirrors[0].wait(event.revision + 1)
        except RuntimeError as error:
            seen.append(str(error))

    with pytest.raises(errors.RequestError, match="on_change is async"):
        store.mirror(on_change=awaited)
    seen = []
    mirrors = [store.mirror(on_change=changed)]
    store.mirror(on_change=lambda _: seen.append("nobody refers to this mirror"))
    gc.collect()
    store["k"] = "v"
    eventually("both callbacks run", lambda: len(seen) == 2, 20)
    assert "wait() inside on_change would never return" in max(seen)


def test_async_mirror_closes_its_watch_even_if_its_task_never_ran(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path) as db:
            async with db.mirror() as mirror:
                assert len(mirror) == 0
                assert db.status()["counters"]["watches"] == 1
            assert db.status()["counters"]["watches"] == 0

    run(main())


def test_async_mirror_stops_when_its_callback_closes_it(tmp_path: Path) -> None:
    async def main() -> None:
        seen = []

        async def on_change(event: Event) -> None:
            seen.append(event.revision)
            await mirror.aclose()

        async with Engine.open(tmp_path) as db, db.mirror(on_change=on_change) as mirror:
            await asyncio.gather(db.put("a", "1"), db.put("a", "2"))
            await asyncio.wait([mirror._task], timeout=10)
            assert seen == [1]

    run(main())


@pytest.mark.parametrize(
    ("read", "expected"), [(len, 2), (lambda mirror: mirror.get("b"), b"1")], ids=["len", "get"]
)
@pytest.mark.long
def test_thread_never_reads_half_of_an_event(tmp_path: Path, read, expected) -> None:
    reads = []

    class Interrupted(dict):
        def __setitem__(self, key, value):
            super().__setitem__(key, value)
            reads.append(pool.submit(read, mirror))
            wait(reads, 0.1)

    with ThreadPoolExecutor() as pool, dengine.open(tmp_path / "s") as s, s.mirror() as mirror:
        mirror._items = Interrupted()
        s.update({"a": "1", "b": "1"})
        mirror.wait(s.revision, 10)
        assert [each.result() for each in reads] == [expected] * 2
