"""The history of a store: reads at earlier revisions, and how far back they can go."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from dengine import Engine
from dengine._core.calls import history
from dengine._core.store.scan import Part
from dengine._server.etcd.ranges import Bounds, View
from dengine.errors import CompactedError
from tests.cli.invoke import dengine as cli
from tests.support.engines import run

KEYS = [b"a", b"b", b"b/1", b"b/2", b"c"]
DONE, ALREADY_COMPACTED, FUTURE_REVISION = range(3)  # 0, or a CompactRefusal of store/state.pxd


class Position(NamedTuple):
    revision: int
    term: int
    after_compacted: int  # the last compacted revision + 1, or 0
    oldest: int


def position(engine: Engine) -> Position:
    return Position(*history.position(engine))


def test_every_past_state_can_be_rebuilt_from_the_newest(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e") as engine:
            await engine.wait_leader(timeout=10)
            states: list[dict[bytes, Any]] = [{}]
            rng = Random(1)
            while len(states) < 100:
                before = position(engine).revision
                if rng.random() < 0.3:
                    await engine.delete_range("b")
                else:
                    async with engine.batch() as batch:
                        for key in rng.sample(KEYS, 2):
                            batch[key] = rng.randbytes(4)
                pin = await engine._pin()
                if pin.revision > before:
                    states.append({row[0]: row for row in pin.scan(part=Part.ROWS)})
            for revision, state in enumerate(states):
                for low, high in ((b"", None), (b"b", b"c")):
                    view = View(pin, Bounds(low, high))
                    await view.rewind(engine, revision, None)
                    expected = [
                        row
                        for key, row in state.items()
                        if low <= key and (high is None or key < high)
                    ]
                    assert (list(view.rows(2)), view.count()) == (expected, len(expected))

    run(main())


def test_compaction_is_durable_and_takes_no_revision(tmp_path: Path) -> None:
    newest = 3

    async def compact(where: str, *revisions: int) -> tuple[list[int], int]:
        """Return the result of compacting at each revision, and the last one that was accepted."""
        async with Engine.open(tmp_path / where, loop="current") as engine:
            await engine.wait_leader(timeout=10)
            if not position(engine).revision:
                for value in range(newest):
                    await engine.put("k", str(value))
            results = [await history.compact(engine, revision) for revision in revisions]
            assert position(engine).revision == newest or where != "e"
            assert engine._node is not None
            await engine._node.take_snapshot()
            return results, position(engine).after_compacted - 1

    results, compacted = run(compact("e", 2, 2, 1, newest + 1, newest))
    assert results == [DONE, ALREADY_COMPACTED, ALREADY_COMPACTED, FUTURE_REVISION, DONE]
    assert compacted == newest
    # after a restart from a snapshot
    assert run(compact("e", newest)) == ([ALREADY_COMPACTED], newest)
    cli("recover", tmp_path / "e", tmp_path / "r", "--yes", status=0)
    assert run(compact("r", newest)) == ([ALREADY_COMPACTED], newest)


def test_revisions_older_than_the_history_are_rejected(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", overrides={"watch.history_bytes": 8192}) as engine:
            await engine.wait_leader(timeout=10)
            for i in range(500):
                await engine.put("k", str(i))
            oldest = position(engine).oldest
            assert 0 < oldest < 500
            (row,) = history.Rewind(engine, oldest, 500, b"", None, None).replaced()
            assert row[1] == str(oldest - 1).encode()
            with pytest.raises(CompactedError) as caught:
                history.Rewind(engine, oldest - 1, 500, b"", None, None).replaced()
            assert caught.value.revision == oldest

    run(main())
