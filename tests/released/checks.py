"""Checks that directories and clusters hold the same data under two versions."""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path
from typing import Any

from tests.released import versions
from tests.released.make import CONTENT, KEYS, fill_cluster
from tests.released.versions import THIS
from tests.support.cluster import eventually, kv_path, request

JUMP = 1_000_000_000
Known = dict[str, Any]


def check_mixed_cluster(tmp_path: Path, released: Path, majority: str, strategy: str) -> None:
    """Each node leads once, and a lagging node installs a snapshot from the other version."""
    two, one = (released, THIS) if majority == "released" else (THIS, released)
    with versions.Mixed(
        tmp_path,
        {1: two, 2: one, 3: two},
        strategy=strategy,
        settings={"raft.snapshot.keep_bytes": 0},
    ) as cluster:
        results = fill_cluster(cluster)["results"]
        assert isinstance(results, dict)
        installed: defaultdict[Path, float] = defaultdict(float)
        for to in (1, 2, 3):
            leader = cluster.wait_leader()
            if leader != to:
                request(cluster.nodes[leader].health, "POST", f"/admin/transfer?to={to}")
                eventually(f"node {to} leads", lambda to=to: cluster.leader() == to, 10)
            away = 1 + to % 3
            cluster.kill(away)
            for n in range(30):
                assert cluster.put(to, f"{to}/{n}", "x" * 50_000).status == 200
            if cluster.trees[to] != versions.OLD:
                cluster.compact(to)
            for _ in range(2):  # 0.10 compacts the log up to the older snapshot
                assert request(cluster.nodes[to].health, "POST", "/admin/snapshot").status == 200
                assert cluster.put(to, "between", "v").status == 200
            cluster.trees[away] = one if cluster.trees[away] == two else two
            cluster.start(away)  # now as the other version
            cluster.wait_caught_up(away)
            check_contents(cluster, away, results)
            assert cluster.get(away, f"{to}/29", "eventual").status == 200
            installed[cluster.trees[to]] += cluster.metrics(away)["snapshots_installed"]
    assert installed[two], "the version that led first has sent no snapshot"


def summary_of(tree: Path, directory: Path, strategy: str) -> tuple[Known, list[int]]:
    """Return a directory's summary and sample mod_revisions, as read by the version in `tree`."""
    printed = versions.output(tree, CONTENT, "show", directory, strategy)
    content, changed = map(json.loads, printed.splitlines())
    return content, changed


def agree(found: Known, left: Known) -> bool:
    """Compare two summaries, ignoring revision jumps after a possible loss of the page cache."""
    return found | {"revision": found["revision"] % JUMP} == left | {
        "revision": left["revision"] % JUMP
    }


def check_contents(cluster: versions.Mixed, node: int, results: dict[str, int]) -> None:
    """Check the node's keys, and that retries of idempotent writes return the original results."""
    for n in range(1, KEYS):
        assert cluster.get(node, f"k{n}").json == {"value": f"v{n}"}
    assert cluster.get(node, "k0").status == 404
    for key, revision in results.items():
        again = request(
            cluster.nodes[node].http,
            "PUT",
            kv_path("once"),
            key[-1:].encode(),
            {"Idempotency-Key": key},
        )
        assert again.json["revision"] == revision, (key, again)
    assert cluster.get(node, "once").json == {"value": "4"}
