"""What the released versions promised: their programs work, their directories open, and each runs
beside this version. `make released` runs all of it; without it what needs their code is left out.

    DENGINE_TREE=/another/checkout python -m pytest tests/released/test_released.py
"""
from __future__ import annotations

import json
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine.client import Client
from dengine.errors import BatchFullError
from tests.released import versions
from tests.released.make import ALONE, CONTENT, KEYS, archive, fill, fill_cluster
from tests.support.cluster import Answer, eventually, kv_path, request
from tests.torture.directories import contents

JUMP = 1_000_000_000
HERE = Path(__file__).parent
# What may stand in a place of another name: a policy there is still taken (tests/client/test_client.py).
RENAMED = {("Client.get", "default"): "consistency"}
SURFACES = {"e12d8fd": HERE / "surface.json", "72aac04": HERE / "surface-0.2.json"}
MIB = 1 << 20
Known = dict[str, Any]


@pytest.fixture(params=versions.LEVELS)
def commit(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def released(commit: str) -> Path:
    if not versions.is_built(commit):
        pytest.skip("`make released` builds that version")
    return versions.RELEASED[commit]


def unpacked(commit: str, where: Path, *names: str) -> Path:
    """Unpacks these of the directories that a released version left."""
    subprocess.run(["tar", "-xf", archive(commit), "content.json", *names], cwd=where, check=True)
    return where


def shown(tree: Path, directory: Path, strategy: str) -> tuple[Known, list[int]]:
    """What that version says of a directory, and when some of its keys were changed."""
    done = versions.run(tree, CONTENT, "show", directory, strategy)
    assert done.returncode == 0, done.stderr
    content, changed = map(json.loads, done.stdout.splitlines())
    return content, changed


def agree(found: Known, left: Known) -> bool:
    """Where the page cache may be lost, the revision says so."""
    return found | {"revision": found["revision"] % JUMP} == left | {
        "revision": left["revision"] % JUMP}


# ------------------------------------------------------------------------------ in every run
def test_every_name_is_still_there(commit: str) -> None:
    """Settings, commands, options, functions, errors: more may come, none may go."""
    before = json.loads(SURFACES[commit].read_text())
    done = versions.run(versions.THIS, HERE / "surface.py")
    assert done.returncode == 0, done.stderr
    now = json.loads(done.stdout)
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
        assert not any(required for required, _ in found["arguments"][len(command["arguments"]):])
        for option, (flag, required, several) in command["options"].items():
            assert found["options"][option] in (    # one that was required may be left out now
                [flag, required, several], [flag, False, several]), (name, option)
    for name, parameters in before["functions"].items():
        found = now["functions"][name]
        by_position = [RENAMED.get((name, p[0]), p[0]) for p in found
                       if p[1] == "POSITIONAL_OR_KEYWORD"]
        was_by_position = [RENAMED.get((name, p[0]), p[0]) for p in parameters
                           if p[1] == "POSITIONAL_OR_KEYWORD"]
        assert by_position[:len(was_by_position)] == was_by_position, name
        assert {p[0] for p in parameters} <= {p[0] for p in found}, name
        optional = {p[0] for p in parameters if p[2]}
        assert all(p[2] or p[0] not in optional for p in found), name
        assert all(p[2] for p in found if p[0] not in {q[0] for q in parameters}), name


@pytest.mark.long
def test_a_program_of_the_released_version_runs(tmp_path: Path) -> None:
    done = versions.run(versions.THIS, HERE / "uses.py", tmp_path)
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("all of it works\n")


@pytest.mark.long
@pytest.mark.parametrize("name", ALONE)
def test_a_directory_of_the_released_version_opens(commit: str, tmp_path: Path, name: str) -> None:
    content = json.loads((unpacked(commit, tmp_path, name) / "content.json").read_text())[name]
    directory = tmp_path / name
    strategy = ALONE[name][0]
    found, changed = shown(versions.THIS, directory, strategy)
    assert agree(found, content), found
    assert changed == [760, 860, 912, 911]
    after = fill(versions.THIS, directory, strategy, "closed")      # and it is gone on with
    assert shown(versions.THIS, directory, strategy)[0] == after


def test_a_store_of_level_2_stays_there_until_it_is_upgraded(tmp_path: Path) -> None:
    directory = unpacked("72aac04", tmp_path, "level2") / "level2"
    done = versions.run(versions.THIS, HERE / "level2.py", "check", directory)
    assert done.returncode == 0, done.stderr

    def batch_of_two_mib() -> None:
        with dengine.open(directory) as store, store.batch() as batch:
            batch["a"] = batch["b"] = bytes(MIB)

    with pytest.raises(BatchFullError):
        batch_of_two_mib()
    done = versions.run(versions.THIS, "-m", "dengine", "upgrade", directory)
    assert (done.returncode, done.stdout) == (0, "the store has level 3\n"), done.stderr
    batch_of_two_mib()


def test_a_directory_that_an_oversized_entry_stopped_opens(tmp_path: Path) -> None:
    """Version 0.2 could never open it again."""
    directory = unpacked("72aac04", tmp_path, "poisoned") / "poisoned"
    for _ in range(2):
        with dengine.open(directory) as store:
            assert (store["kept"], store["a"]) == (b"before", b"x" * 600_000)
            store["later"] = "v"
    assert versions.run(versions.THIS, "-m", "dengine", "check", directory).returncode == 0


def laid_out(kept: Path, cluster: versions.Mixed) -> None:
    for i, node in cluster.nodes.items():
        shutil.copytree(kept / f"n{i}", node.data)


def holds_all(cluster: versions.Mixed, node: int, results: dict[str, int]) -> None:
    """Also what was said to writes that may be sent again."""
    for n in range(1, KEYS):
        assert cluster.get(node, f"k{n}").json == {"value": f"v{n}"}
    assert cluster.get(node, "k0").status == 404
    for key, revision in results.items():
        again = request(cluster.nodes[node].http, "PUT", kv_path("once"), key[-1:].encode(),
                        {"Idempotency-Key": key})
        assert again.json["revision"] == revision, (key, again)
    assert cluster.get(node, "once").json == {"value": "4"}


def test_a_cluster_of_the_released_version_goes_on(commit: str, tmp_path: Path) -> None:
    (tmp_path / "kept").mkdir()
    kept = unpacked(commit, tmp_path / "kept", "n1", "n2", "n3")
    results = json.loads((kept / "content.json").read_text())["cluster"]["results"]
    cluster = versions.Mixed(tmp_path)
    laid_out(kept, cluster)
    with cluster:
        for node in (1, 2, 3):
            holds_all(cluster, node, results)
        assert cluster.put(1, "new", "v").status == 200


# ------------------------------------------------------------------- beside the released version
@pytest.mark.long
def test_the_program_is_one_of_the_released_version(tmp_path: Path, commit: str,
                                                    released: Path) -> None:
    done = versions.run(released, HERE / "uses.py", tmp_path)
    assert done.returncode == 0, done.stderr
    assert versions.run(released, HERE / "surface.py").stdout == SURFACES[commit].read_text()


@pytest.mark.long
@pytest.mark.parametrize("how", ["closed", "killed"])
@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_each_version_opens_what_the_other_used(tmp_path: Path, released: Path, strategy: str,
                                                how: str) -> None:
    """Up, down and up again, in one directory; the revision does not jump without a reason."""
    directory = tmp_path / "db"
    for version, other in [(released, versions.THIS), (versions.THIS, released)] * 2:
        content = fill(version, directory, strategy, how)
        assert shown(other, directory, strategy)[0] == content, version


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.parametrize("majority", ["released", "this"])
def test_both_in_one_cluster(tmp_path: Path, released: Path, majority: str, strategy: str) -> None:
    """Each of the three leads once; one that was away gets a snapshot from the other version."""
    two, one = (released, versions.THIS) if majority == "released" else (versions.THIS, released)
    with versions.Mixed(tmp_path, {1: two, 2: one, 3: two}, strategy=strategy,
                        settings={"raft.snapshot.keep_bytes": 0}) as cluster:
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
            for _ in range(2):          # the log before the older one goes
                assert request(cluster.nodes[to].health, "POST", "/admin/snapshot").status == 200
                assert cluster.put(to, "between", "v").status == 200
            cluster.trees[away] = one if cluster.trees[away] == two else two
            cluster.start(away)         # as the other version, now
            cluster.wait_caught_up(away)
            holds_all(cluster, away, results)
            assert cluster.get(away, f"{to}/29", "eventual").status == 200
            installed += cluster.metrics(away)["snapshots_installed"]
    assert installed, "no snapshot went from one version to the other"


class Load:
    """Writers at all nodes, each with its own keys: every request must succeed."""

    def __init__(self, cluster: versions.Mixed, writers: int = 2) -> None:
        self.urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        self.stopping = threading.Event()
        self.pool = ThreadPoolExecutor(writers)
        self.writers = [self.pool.submit(self.write, n) for n in range(writers)]

    def write(self, writer: int) -> int:
        """Returns how many keys it has written."""
        n = 0
        with Client(self.urls[writer:] + self.urls[:writer], timeout=15) as client:
            while not self.stopping.is_set():
                client.put(f"{writer}/{n}", b"%d" % n)
                assert client.get(f"{writer}/{n}") == b"%d" % n
                n += 1
        return n

    def stop(self) -> None:
        """All that was written is there, and nothing else."""
        self.stopping.set()
        written = [writer.result(30) for writer in self.writers]
        self.pool.shutdown()
        with Client(self.urls) as client:
            for writer, count in enumerate(written):
                assert count
                assert dict(client.items(f"{writer}/")) == {
                    f"{writer}/{n}".encode(): b"%d" % n for n in range(count)}


def renew(cluster: versions.Mixed, node: int, tree: Path) -> None:
    assert cluster.terminate(node) == 0
    cluster.trees[node] = tree
    cluster.start(node)
    cluster.wait_caught_up(node)
    eventually("it is ready", lambda: cluster.check(node, "/ready") == 200, 10)


def finish(cluster: versions.Mixed, node: int) -> Answer:
    return request(cluster.nodes[node].health, "POST", "/admin/upgrade")


@pytest.mark.long
def test_a_cluster_is_upgraded_and_taken_back_while_it_serves(tmp_path: Path, commit: str,
                                                              released: Path) -> None:
    """Node by node: up, back to the released version, and up again. A new operation is refused
    while an older node is there, and works as soon as the last one is upgraded."""
    cluster = versions.Mixed(tmp_path, dict.fromkeys((1, 2, 3), released))
    level = versions.LEVELS[commit]
    with cluster:
        assert level == 1 or finish(cluster, 1).status == 200
        load = Load(cluster)
        for tree in (versions.THIS, released, versions.THIS):
            for node in (1, 2, 3):
                if tree == versions.THIS and node > 1:
                    refused = finish(cluster, node - 1)
                    assert (refused.status, refused.json["code"]) == (501, "not_upgraded")
                    assert "node 3 runs an older version of dengine" in refused.json["detail"]
                renew(cluster, node, tree)
        assert {cluster.metrics(node)["level"] for node in (1, 2, 3)} == {level}
        done = finish(cluster, 2)
        assert (done.status, done.json["level"], done.json["level_kept_by"]) == (200, 3, [])
        load.stop()


@pytest.mark.long
def test_an_older_version_stays_out_after_the_switch(tmp_path: Path, released: Path) -> None:
    """On its directory of before, which it leaves as it is; and on an empty one, where the others
    say why."""
    cluster = versions.Mixed(tmp_path)
    with cluster:
        assert cluster.put(1, "k", "v").status == 200
        assert finish(cluster, cluster.wait_leader()).status == 200
        cluster.wait_caught_up(3)
        assert cluster.terminate(3) == 0
        node, cluster.trees[3] = cluster.nodes[3], released
        for taken in range(2):
            files = contents(node.data)
            node.process = cluster.spawn(3)
            assert node.process.wait(15) == 1
            assert "does not know: nothing was changed" in node.log.read_text().splitlines()[-1]
            assert contents(node.data) == files
            if not taken:                   # the log goes on behind it
                assert cluster.put(1, "k", "w").status == 200
        node.data.rename(tmp_path / "aside")
        node.process = cluster.spawn(3)
        eventually("it is told", lambda: "it said: node 3 runs an older version of dengine"
                   in node.log.read_text(), 15)
        assert cluster.terminate(3) == 0
        shutil.rmtree(node.data)
        (tmp_path / "aside").rename(node.data)
        del cluster.trees[3]
        cluster.start(3)
        cluster.wait_caught_up(3)
        assert cluster.get(3, "k").json == {"value": "w"}


def test_a_backup_of_level_3_is_refused(tmp_path: Path, released: Path) -> None:
    with dengine.open(tmp_path / "db") as store:
        store["k"] = "v"
    saved = tmp_path / "saved"
    done = versions.run(versions.THIS, "-m", "dengine", "backup", tmp_path / "db", saved)
    assert done.returncode == 0, done
    done = versions.run(released, "-m", "dengine", "restore", saved, tmp_path / "old")
    assert done.returncode == 1
    assert "newer format, it has format 3: nothing was changed" in done.stderr
