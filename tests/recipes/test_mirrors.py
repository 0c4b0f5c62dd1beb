"""Mirrors of a Store and of an Engine: what they show, what they tell of, and how they heal."""
from __future__ import annotations

import asyncio
import gc
import threading
from pathlib import Path

import pytest

import dengine
from dengine import Change, Engine, Event
from dengine._core.node import status
from dengine.errors import ClosedError
from tests.support.engines import run

SMALL = {"watch.history_bytes": 64 << 10}


def test_a_mirror_follows_its_prefix(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s", strategy="MemFirst") as s:
        s.update({"a/1": "x", "b": "-"})
        told: list[Event] = []
        with s.mirror("a/", on_change=told.append) as mirror:
            assert dict(mirror) == {b"a/1": b"x"}
            assert mirror["a/1"] == mirror[b"a/1"] == b"x"
            with s.batch() as batch:
                batch["a/2"] = "y"
                batch["b"] = "+"
                del batch["a/1"]
            mirror.wait(s.revision, 10)
            assert list(mirror.items()) == [(b"a/2", b"y")]
            assert (len(mirror), list(mirror), list(mirror.keys()), list(mirror.values())) == (
                1, [b"a/2"], [b"a/2"], [b"y"])
            assert "a/1" not in mirror
            mirror.wait(s.put("b", "other"), 10)
            with pytest.raises(TimeoutError, match="revision 4; the mirror is at revision 3"):
                mirror.wait(4, 0)
        assert told == [Event(2, (Change(b"a/2", b"y", 2, None), Change(b"a/1", None, 2, b"x")))]
        with pytest.raises(ClosedError):
            mirror["a/2"]


def test_a_mirror_that_was_left_behind_tells_what_differs(tmp_path: Path) -> None:
    """While its user is busy with one event, the history passes it by."""
    async def main() -> None:
        async with Engine.open(tmp_path / "e", overrides=SMALL) as e:
            told: list[Event] = []
            busy, go_on = asyncio.Event(), asyncio.Event()

            async def on_change(event: Event) -> None:
                told.append(event)
                busy.set()
                await go_on.wait()
                if len(told) == 1:
                    raise ValueError("the mirror logs it and goes on")

            await e.put("gone", "1")
            async with e.mirror(on_change=on_change) as mirror:
                await e.put("first", "1")
                await busy.wait()
                await e.delete("gone")
                for n in range(30):
                    last = await e.put("k", b"%d" % n + b"v" * 10_000)
                await e.delete("k")
                last = await e.put("new", "1")
                go_on.set()
                await mirror.wait(last)
                assert dict(mirror) == {b"first": b"1", b"new": b"1"}
            assert told[1:] == [Event(last, (Change(b"gone", None, last, b"1"),
                                             Change(b"new", b"1", last, None)))]

    run(main())


def test_a_mirror_ends_with_its_store(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as s:
        mirror = s.mirror()
        forgotten = s.mirror()
        thread = forgotten._thread
        del forgotten
        gc.collect()
        s.put("k", "v")
        thread.join(10)
        assert not thread.is_alive()
        assert status.report(s.driver)["counters"]["watches"] == 1
    mirror._thread.join(10)
    with pytest.raises(ClosedError, match="the store is closed"):
        len(mirror)
    assert not [t for t in threading.enumerate() if t.name == "dengine-mirror"]
