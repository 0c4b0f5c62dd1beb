"""Short runs of the life cycle campaigns."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.campaigns.chaos.ground import missing
from tests.campaigns.operations import (
    bad_deploy,
    closing,
    follow,
    handover,
    locks,
    memory,
    once,
    outcomes,
    soak,
)
from tests.campaigns.operations.bursts import campaign as bursts
from tests.campaigns.operations.bursts import table as burst_table
from tests.campaigns.operations.steady import campaign as steady
from tests.support.cluster import ROOT, Cluster, eventually

pytestmark = pytest.mark.long


@pytest.mark.parametrize("nginx", [False, True], ids=["followers", "nginx"])
def test_once(tmp_path: Path, nginx: bool) -> None:
    result = asyncio.run(once.campaign(tmp_path, "MemFirst", 200, 2, nginx))
    assert result["violations"] == []
    assert result["leaders killed"] >= 2
    assert result["acknowledged"] >= 200


@pytest.mark.parametrize("how", ["SIGTERM", "kill -9"])
def test_handover(tmp_path: Path, how: str) -> None:
    result = asyncio.run(handover.campaign(tmp_path, "DiskFirst", how, 1))
    assert result["violations"] == []
    assert result["writes"]


def test_bad_deploy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bad_deploy, "BACKUPS", 4)
    bad_deploy.run(tmp_path, scale=0.2)


def test_closing(tmp_path: Path) -> None:
    result = closing.campaign(tmp_path, writers=2, revoked=1)
    assert result["violations"] == []
    assert result["requests"]


def test_locks(tmp_path: Path) -> None:
    result = locks.campaign(tmp_path, times=2, seed=116, contenders=2)
    assert result["violations"] == []
    assert result["faults"] == {"holder pauses": 1, "holder dies": 1}
    assert result["tokens"] >= 2
    assert result["writes"]


def test_follow(tmp_path: Path) -> None:
    result = follow.campaign(tmp_path, kills=2)
    assert result["violations"] == []
    assert result["which told it"]
    assert result["acknowledged"]


def test_outcomes(tmp_path: Path) -> None:
    result = outcomes.campaign(tmp_path, faults=4, seed=1)
    assert result["violations"] == []
    assert result["refused"]
    assert result["queries"]


@pytest.mark.timing
def test_memory(tmp_path: Path) -> None:
    result = memory.campaign(tmp_path, 384 << 20, [1_000_000, 20_000])
    assert result["violations"] == []
    assert "6 transfer" in result


def test_soak(tmp_path: Path) -> None:
    """It is too short for anything to level off."""
    result = soak.campaign(tmp_path, 3)
    assert all([*result["cluster"].values(), *result["shared"].values()])
    assert all(max(result[f"{name} memory MiB"]) for name in ("node 1", "helper", "nginx"))
    peaks = {("a", "descriptors"): [20, 40, 60], ("b", "descriptors"): [20, 40, 41]}
    assert soak.growing(peaks) == ["a: descriptors grew from 40 to 60"]
    memory = {("a", "memory MiB"): [117, 117, 135], ("a", "lowest MiB"): [24, 70, 82]}
    assert soak.growing(memory) == [
        "a: memory MiB grew from 117 to 135",
        "a: lowest MiB grew from 70 to 82",
    ]


def test_users_of_leases_locks_and_watches(tmp_path: Path) -> None:
    """Run the workload of chaos/users.py, with its own checks, while a leader is killed."""
    spec, used = tmp_path / "spec", tmp_path / "used"
    with Cluster(tmp_path / "nodes") as cluster:
        leader = cluster.wait_leader()
        spec.write_text(
            json.dumps(
                {
                    "seed": 1,
                    "used": str(used),
                    "nodes": {i: ("127.0.0.1", node.http) for i, node in cluster.nodes.items()},
                }
            )
        )
        users = subprocess.Popen(
            [sys.executable, "-m", "tests.campaigns.chaos.users", str(spec)], cwd=ROOT
        )
        try:
            eventually(
                "the lock is held", lambda: cluster.get(leader, "user/held").status == 200, 15
            )
            cluster.kill(leader)
            cluster.wait_leader(other_than=[leader])
            cluster.start(leader)
            cluster.wait_caught_up(leader)
            users.terminate()
            assert users.wait(60) == 0
        finally:
            users.kill()
            users.wait()
    found = json.loads(used.read_text())
    assert found["violations"] == found["late"] == []
    assert found["whole"]
    for name in (
        "watch events",
        "last states compared",
        "keys that ended",
        "lock holders",
        "looks at a held lease",
        "late writes refused",
    ):
        assert found["count"][name]


@pytest.mark.needs(missing())
def test_isolate() -> None:
    """Use a subprocess, because the campaign enters new namespaces."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.campaigns.operations.isolate", "--times", "1"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "violations               []" in done.stdout


@pytest.mark.timing
def test_bursts(tmp_path: Path) -> None:
    chosen = ("GET /kv, 10,000 keys", "GET /kv/{key}, 57 kB", "scan", "Txn")
    with bursts.target(tmp_path, tls=False) as cluster:
        for burst in (each for each in burst_table.bursts() if each.name in chosen):
            result = cluster.run(burst._replace(connections=500))
            assert (result.statuses, result.elections) == ({"200": 500}, 0), burst.name
            assert not result.waits["locks lost"]


@pytest.mark.timing
@pytest.mark.parametrize(
    ("tls", "ports"), [(True, ["HTTP"]), (False, ["etcd", "socket"])], ids=["TLS", "plain"]
)
def test_steady_load(tmp_path: Path, tls: bool, ports: list[str]) -> None:
    chosen = ("GET /kv, page", "GET /metrics", "Txn", "scan")
    with bursts.target(tmp_path, tls) as cluster:
        for port in ports:
            *rows, renewals, connections, events = steady.kinds(port)
            kinds = [*(each for each in rows if each.name in chosen), renewals, connections, events]
            assert list(steady.run(cluster, port, kinds, 0.5).failures()) == []
