"""Compatibility with the released versions: their programs, their data and mixed clusters.

`make released` builds those versions and runs all tests. Without it, tests that need them skip.

    DENGINE_TREE=/another/checkout python -m pytest tests/released/test_released.py
"""

from __future__ import annotations

import itertools
import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine.errors import BatchFullError
from tests.released import versions
from tests.released.load import Load
from tests.released.make import ALONE, CONTENT, KEYS, fill, fill_cluster, unpacked
from tests.support.cluster import Answer, eventually, kv_path, request
from tests.support.requirements import program
from tests.torture.directories import contents

JUMP = 1_000_000_000
HERE = Path(__file__).parent
# Renamed positional parameters. `default` still accepts a read policy; see tests/client.
RENAMED = {("Client.get", "default"): "consistency"}
SURFACES = {release: HERE / f"surface-{release}.json" for release in versions.RELEASED}
MIB = 1 << 20
Known = dict[str, Any]


@pytest.fixture(params=versions.LEVELS)
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(params=versions.releases())
def released(request: pytest.FixtureRequest) -> Path:
    return versions.RELEASED[request.param]


@pytest.fixture(params=versions.releases(until=versions.LEVEL - 1))
def older(request: pytest.FixtureRequest) -> Path:
    return versions.RELEASED[request.param]


def summary_of(tree: Path, directory: Path, strategy: str) -> tuple[Known, list[int]]:
    """Return a directory's summary and sample mod_revisions, as read by the version in `tree`."""
    done = versions.run(tree, CONTENT, "show", directory, strategy)
    assert done.returncode == 0, done.stderr
    content, changed = map(json.loads, done.stdout.splitlines())
    return content, changed


def agree(found: Known, left: Known) -> bool:
    """Compare two summaries, ignoring revision jumps after a possible loss of the page cache."""
    return found | {"revision": found["revision"] % JUMP} == left | {
        "revision": left["revision"] % JUMP
    }


# ------------------------------------------------------------------------------ always run
@pytest.fixture(scope="module")
def current_surface() -> str:
    done = versions.run(versions.THIS, HERE / "surface.py")
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_public_surface_is_preserved(release: str, current_surface: str) -> None:
    """Settings, commands, options, functions and errors may be added, but never removed."""
    before = json.loads(SURFACES[release].read_text())
    now = json.loads(current_surface)
    assert set(before["names"]) <= set(now["names"])
    for name, kinds in before["errors"].items():
        assert set(kinds) <= set(now["errors"][name]), name
    for key, was in before["settings"].items():
        found = now["settings"][key]
        assert was["from"] is None or found["from"] <= was["from"], key
        assert was["to"] is None or found["to"] >= was["to"], key
    for name, command in before["commands"].items():
        found = now["commands"][name]
        assert len(found["arguments"]) >= len(command["arguments"]), name
        assert not any(required for required, _ in found["arguments"][len(command["arguments"]) :])
        for option, (flag, required, several) in command["options"].items():
            assert found["options"][option] in (  # a required option may become optional
                [flag, required, several],
                [flag, False, several],
            ), (name, option)
    for name, parameters in before["functions"].items():
        found = now["functions"][name]
        by_position = [
            RENAMED.get((name, p[0]), p[0]) for p in found if p[1] == "POSITIONAL_OR_KEYWORD"
        ]
        was_by_position = [
            RENAMED.get((name, p[0]), p[0]) for p in parameters if p[1] == "POSITIONAL_OR_KEYWORD"
        ]
        assert by_position[: len(was_by_position)] == was_by_position, name
        assert {p[0] for p in parameters} <= {p[0] for p in found}, name
        optional = {p[0] for p in parameters if p[2]}
        assert all(p[2] or p[0] not in optional for p in found), name
        assert all(p[2] for p in found if p[0] not in {q[0] for q in parameters}), name


@pytest.mark.long
def test_program_for_the_released_version_runs(tmp_path: Path) -> None:
    done = versions.run(versions.THIS, HERE / "uses.py", tmp_path)
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("all of it works\n")


@pytest.mark.parametrize(
    ("release", "name"),
    [
        pytest.param(*each, marks=[pytest.mark.long] * (each != (versions.PREVIOUS, "mem-killed")))
        for each in itertools.product(versions.LEVELS, ALONE)
    ],
)
def test_directory_of_the_released_version_opens(release: str, tmp_path: Path, name: str) -> None:
    content = json.loads((unpacked(release, tmp_path, name) / "content.json").read_text())[name]
    directory = tmp_path / name
    strategy = ALONE[name][0]
    found, changed = summary_of(versions.THIS, directory, strategy)
    assert agree(found, content), found
    assert changed == [760, 860, 912, 911]
    after = fill(versions.THIS, directory, strategy, "closed")  # it also accepts writes
    assert summary_of(versions.THIS, directory, strategy)[0] == after


@pytest.mark.long
def test_store_stays_at_cluster_version_2_until_upgraded(tmp_path: Path) -> None:
    directory = unpacked("0.2", tmp_path, "level2") / "level2"
    done = versions.run(versions.THIS, HERE / "level2.py", "check", directory)
    assert done.returncode == 0, done.stderr

    def batch_of_two_mib() -> None:
        with dengine.open(directory) as store, store.batch() as batch:
            batch["a"] = batch["b"] = bytes(MIB)

    with pytest.raises(BatchFullError):
        batch_of_two_mib()
    done = versions.run(versions.THIS, "-m", "dengine", "upgrade", directory)
    expected = f"the store has cluster version {versions.LEVEL}\n"
    assert (done.returncode, done.stdout) == (0, expected), done
    batch_of_two_mib()


@pytest.mark.parametrize("release", [each for each, level in versions.LEVELS.items() if level >= 3])
def test_directory_with_the_features_of_cluster_version_3_opens(
    tmp_path: Path, release: str
) -> None:
    name = f"level{versions.LEVELS[release]}"
    directory = unpacked(release, tmp_path, name) / name
    (directory / "clock").unlink(missing_ok=True)  # or its TTLs would count the age of the archive
    done = versions.run(versions.THIS, HERE / "level3.py", "check", directory)
    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_directory_with_an_oversized_entry_opens(tmp_path: Path) -> None:
    """Version 0.2 could never open it again."""
    directory = unpacked("0.2", tmp_path, "poisoned") / "poisoned"
    for _ in range(2):
        with dengine.open(directory) as store:
            assert (store["kept"], store["a"]) == (b"before", b"x" * 600_000)
            store["later"] = "v"
    assert versions.run(versions.THIS, "-m", "dengine", "check", directory).returncode == 0


def copy_directories(kept: Path, cluster: versions.Mixed) -> None:
    for i, node in cluster.nodes.items():
        shutil.copytree(kept / f"n{i}", node.data)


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


@pytest.mark.long
def test_cluster_starts_from_released_directories(release: str, tmp_path: Path) -> None:
    (tmp_path / "kept").mkdir()
    kept = unpacked(release, tmp_path / "kept", "n1", "n2", "n3")
    results = json.loads((kept / "content.json").read_text())["cluster"]["results"]
    cluster = versions.Mixed(tmp_path)
    copy_directories(kept, cluster)
    with cluster:
        for node in (1, 2, 3):
            check_contents(cluster, node, results)
        assert cluster.put(1, "new", "v").status == 200


# ------------------------------------------------------------------- need the released builds
def test_program_and_surface_match_the_released_version(tmp_path: Path, released: Path) -> None:
    done = versions.run(released, HERE / "uses.py", tmp_path)
    assert done.returncode == 0, done.stderr
    assert versions.run(released, HERE / "surface.py").stdout == SURFACES[released.name].read_text()


@pytest.mark.parametrize("how", ["closed", "killed"])
@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_versions_open_each_others_directories(
    tmp_path: Path, released: Path, strategy: str, how: str
) -> None:
    """Upgrade and downgrade one directory repeatedly, without a spurious revision jump."""
    directory = tmp_path / "db"
    for version, other in [(released, versions.THIS), (versions.THIS, released)] * 2:
        content = fill(version, directory, strategy, how)
        assert summary_of(other, directory, strategy)[0] == content, version


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.parametrize("majority", ["released", "this"])
def test_mixed_cluster(tmp_path: Path, released: Path, majority: str, strategy: str) -> None:
    """Each node leads once, and a lagging node installs a snapshot from the other version."""
    two, one = (released, versions.THIS) if majority == "released" else (versions.THIS, released)
    with versions.Mixed(
        tmp_path,
        {1: two, 2: one, 3: two},
        strategy=strategy,
        settings={"raft.snapshot.keep_bytes": 0},
    ) as cluster:
        results = fill_cluster(cluster)["results"]
        assert isinstance(results, dict)
        installed = 0.0
        for to in (1, 2, 3):
            leader = cluster.wait_leader()
            if leader != to:
                request(cluster.nodes[leader].health, "POST", f"/admin/transfer?to={to}")
                eventually(f"node {to} leads", lambda to=to: cluster.leader() == to, 10)
            away = 1 + to % 3
            cluster.kill(away)
            for n in range(30):
                assert cluster.put(to, f"{to}/{n}", "x" * 50_000).status == 200
            for _ in range(2):  # compacts the log up to the older snapshot
                assert request(cluster.nodes[to].health, "POST", "/admin/snapshot").status == 200
                assert cluster.put(to, "between", "v").status == 200
            cluster.trees[away] = one if cluster.trees[away] == two else two
            cluster.start(away)  # now as the other version
            cluster.wait_caught_up(away)
            check_contents(cluster, away, results)
            assert cluster.get(away, f"{to}/29", "eventual").status == 200
            installed += cluster.metrics(away)["snapshots_installed"]
    assert installed, "no snapshot was transferred between the versions"


def restart_as(cluster: versions.Mixed, node: int, tree: Path) -> None:
    assert cluster.terminate(node) == 0
    cluster.trees[node] = tree
    cluster.start(node)
    cluster.wait_caught_up(node)
    eventually("the node is ready", lambda: cluster.check(node, "/ready") == 200, 10)


def raise_cluster_version(cluster: versions.Mixed, node: int) -> Answer:
    return request(cluster.nodes[node].health, "POST", "/admin/upgrade")


def test_rolling_upgrade_and_rollback_under_load(tmp_path: Path, released: Path) -> None:
    """Upgrade, roll back and upgrade again, node by node. Raising the cluster version is refused
    while an older node remains, and succeeds once the last one is upgraded."""
    cluster = versions.Mixed(tmp_path, dict.fromkeys((1, 2, 3), released))
    level = versions.LEVELS[released.name]
    with cluster:
        assert level == 1 or raise_cluster_version(cluster, 1).status == 200
        load = Load(cluster)
        for tree in (versions.THIS, released, versions.THIS):
            for node in (1, 2, 3):
                if tree == versions.THIS and node > 1 and level < versions.LEVEL:
                    refused = raise_cluster_version(cluster, node - 1)
                    assert (refused.status, refused.json["code"]) == (501, "not_upgraded")
                    assert "node 3 runs an older version of dengine" in refused.json["detail"]
                restart_as(cluster, node, tree)
        assert {cluster.metrics(node)["level"] for node in (1, 2, 3)} == {level}
        done = raise_cluster_version(cluster, 2)
        assert (done.status, done.json["level"], done.json["level_kept_by"]) == (
            200,
            versions.LEVEL,
            [],
        )
        load.stop()


@pytest.mark.released("0.5")
def test_one_lock_for_all_clients_through_upgrade_and_rollback(tmp_path: Path) -> None:
    """curl holds the lock only while some node has its route."""
    program("curl")
    old, this = versions.RELEASED["0.5"], versions.THIS
    with versions.Mixed(tmp_path, dict.fromkeys((1, 2, 3), old)) as cluster, ExitStack() as stack:
        urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        client = stack.enter_context(dengine.Client(urls, timeout=20))
        client.put("counter", "[0, 0]")

        def contend(tree: Path, kind: str) -> subprocess.Popen[bytes]:
            command = [sys.executable, HERE / "contender.py", kind, *urls]
            pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            process = subprocess.Popen(command, env=versions.environment(tree), cwd="/", **pipes)
            return stack.enter_context(process)

        def count() -> int:
            return int(json.loads(client.get("counter", consistency="linearizable") or b"")[0])

        def wait_for_turns() -> None:
            goal = count() + 20
            eventually("the lock changes hands", lambda: count() >= goal, 60)

        load = Load(cluster)
        contenders = [contend(old, "client"), contend(this, "client"), contend(this, "curl")]
        for tree in (this, old, this):
            for node in (1, 2, 3):
                restart_as(cluster, node, tree)
                wait_for_turns()
        assert {cluster.metrics(node)["level"] for node in (1, 2, 3)} == {4}
        assert raise_cluster_version(cluster, 2).json["level"] == 5
        contenders.append(contend(this, "client"))  # the first may not have noticed yet
        eventually(
            "it takes part",
            lambda: any(key < b"counter/lock@001" for key in client.keys("counter/")),
            60,
        )
        wait_for_turns()
        turns = [int(each.communicate(timeout=60)[0]) for each in contenders]
        assert min(turns) > 0
        assert sum(turns) == count()
        load.stop()


def test_older_version_cannot_rejoin_after_the_upgrade(tmp_path: Path, older: Path) -> None:
    """It exits without changing its existing directory. With an empty directory, the other nodes
    reject it and give the reason."""
    cluster = versions.Mixed(tmp_path)
    with cluster:
        assert cluster.put(1, "k", "v").status == 200
        assert raise_cluster_version(cluster, cluster.wait_leader()).status == 200
        cluster.wait_caught_up(3)
        assert cluster.terminate(3) == 0
        node, cluster.trees[3] = cluster.nodes[3], older
        for taken in range(2):
            files = contents(node.data)
            node.process = cluster.spawn(3)
            assert node.process.wait(15) == 1
            assert re.search(
                "(does not know:|unknown to this version;) nothing was changed",
                node.log.read_text().splitlines()[-1],
            )
            assert contents(node.data) == files
            if not taken:  # advance the log while it is down
                assert cluster.put(1, "k", "w").status == 200
        node.data.rename(tmp_path / "aside")
        node.process = cluster.spawn(3)
        eventually(
            "it is rejected",
            lambda: ": node 3 runs an older version of dengine" in node.log.read_text(),
            15,
        )
        assert cluster.terminate(3) == 0
        shutil.rmtree(node.data)
        (tmp_path / "aside").rename(node.data)
        del cluster.trees[3]
        cluster.start(3)
        cluster.wait_caught_up(3)
        assert cluster.get(3, "k").json == {"value": "w"}


def test_older_version_rejects_a_backup_of_a_newer_cluster_version(
    tmp_path: Path, older: Path
) -> None:
    with dengine.open(tmp_path / "db") as store:
        store["k"] = "v"
    saved = tmp_path / "saved"
    done = versions.run(versions.THIS, "-m", "dengine", "backup", tmp_path / "db", saved)
    assert done.returncode == 0, done
    done = versions.run(older, "-m", "dengine", "restore", saved, tmp_path / "old")
    assert done.returncode == 1
    assert re.search(rf"newer format.*format {versions.LEVEL}\W+nothing was changed", done.stderr)
