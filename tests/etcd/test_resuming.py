"""Watches that start before the history: they continue if they have missed nothing."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from dengine import Engine
from dengine._server.etcd.deletions import MAX_SPANS, Deletions
from dengine._server.etcd.ranges import Bounds, bounds
from tests.etcd.clients.gateways import Gateways
from tests.etcd.harness import WITHIN_S, Stream, b64, call
from tests.support.cluster import eventually, request
from tests.support.engines import run

pytestmark = pytest.mark.long

PREFIXES = ("quiet", "empty", "written", "deleted", "transient")


def test_only_watches_that_missed_nothing_survive_restarts(tmp_path: Path) -> None:
    def change(path: str, key: str) -> int:
        return int(call(port, f"kv/{path}", key=b64(key)).json["header"]["revision"])

    def start() -> None:
        cluster.start(1)
        eventually("it serves", lambda: request(port, "GET", "/health").status == 200, WITHIN_S)

    def first_event(prefix: str, since: int) -> int | None:
        with closing(
            Stream(
                port, key=b64(f"{prefix}/"), range_end=b64(f"{prefix}0"), start_revision=since + 1
            )
        ) as stream:
            found = stream.next()
        return (
            None if "compact_revision" in found else int(found["events"][0]["kv"]["mod_revision"])
        )

    with Gateways(tmp_path, 1, "DiskFirst") as cluster:
        port, file = cluster.ports[1], cluster.nodes[1].data / "deletions"
        for key in ("quiet/k", "quiet/old", "written/k", "deleted/k"):
            change("put", key)
        seen = change("deleterange", "quiet/old")
        for path, key in (
            ("put", "written/k"),
            ("put", "emptied/k"),
            ("put", "transient/k"),
            ("deleterange", "transient/k"),
            ("deleterange", "deleted/k"),
        ):
            change(path, key)
        assert request(cluster.nodes[1].health, "POST", "/admin/snapshot").status == 200
        expected = [change("deleterange", "quiet/k"), change("put", "empty/k"), None, None, None]
        change("deleterange", "emptied/k")
        for prefix in PREFIXES:
            change("put", f"{prefix}/k")
        eventually(
            "it is saved", lambda: file.exists() and b"deleted/k" in file.read_bytes(), WITHIN_S
        )
        for stop in (cluster.kill, cluster.terminate):
            stop(1)
            start()
            assert [first_event(prefix, seen) for prefix in PREFIXES] == expected
            assert first_event("quiet", seen - 1) is None
            assert first_event("emptied", seen) is None
        lost = [{"request_range": {"key": b64("quiet/k"), "revision": seen}}]
        assert call(port, "kv/txn", success=lost).json["code"] == 11
        assert call(port, "kv/txn", failure=lost).status == 200  # the branch is not taken
        assert call(port, "kv/compaction", revision=seen + 2).status == 200
        assert [first_event("quiet", since) for since in (seen, seen + 1)] == [None, expected[0]]
        cluster.terminate(1)
        file.write_bytes(file.read_bytes().replace(b"deleted/", b"damaged/"))
        start()
        assert first_event("deleted", seen + 1) is None
        cluster.terminate(1)
        file.write_text("another program's")
        start()
        assert (cluster.terminate(1), file.read_text()) == (0, "another program's")


def test_summary_is_bounded_and_hides_no_deletion(tmp_path: Path) -> None:
    async def test() -> None:
        async with Engine.open(tmp_path, loop="current") as engine:
            rng, deletions, deleted = random.Random(1), Deletions(engine), []
            for _ in range(15):
                keys = [
                    rng.choice([b"app/jobs/", b"s/", b"x" * 200]) + rng.randbytes(4)
                    for _ in range(2000)
                ] + [b"app/cache", b"app/db"]
                async with engine.batch() as batch:
                    for key in keys:
                        batch[key] = b""
                await engine.delete_range(start=b"a")
                while deletions.advance():
                    pass
                assert len(deletions.spans) <= MAX_SPANS
                deleted += [(key, deletions.end) for key in keys[-40:]]
            assert all(
                deletions.may_have(bounds(key, b""), revision - 1, revision)
                for key, revision in deleted
            )
            quiet = Bounds(b"app/config/", b"app/config0")
            assert not deletions.may_have(quiet, 0, deletions.end)
            for _ in range(20):  # the history moves on, unseen
                revision = await engine.put("large", bytes(1 << 20))
            assert deletions.may_have(quiet, 0, revision)
            deletions.advance()
            assert deletions.may_have(quiet, 0, revision)

    run(test())
