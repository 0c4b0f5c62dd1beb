"""Stores data with a released version, in those of its two archives that do not exist yet.

    python -m tests.released.make RELEASE

data-RELEASE.tar.xz has stores and a cluster with plain keys, and `content.json` describes them.
features-RELEASE.tar.xz has what the programs in stored/ and the clusters in clusters.py write, with
backups and an export. Its `features.json` has the content that the release acknowledged.
Create an archive once, with that version, and never regenerate it with a later one.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from tests.released import versions
from tests.released.clusters import CLUSTERS
from tests.shared.processes import has_exited, node_pid
from tests.support.cluster import eventually, kv_path, request

CONTENT = Path(__file__).with_name("content.py")
ALONE = {
    "disk-closed": ("DiskFirst", "closed"),
    "disk-killed": ("DiskFirst", "killed"),
    "mem-closed": ("MemFirst", "closed"),
    "mem-killed": ("MemFirst", "killed"),
}
KEYS = 40
# The programs in stored/, and the first release that runs each.
PROGRAMS = {
    "keys": "0.1",
    **dict.fromkeys(("locks", "ledger"), "0.2"),
    **dict.fromkeys(("states", "taxes", "values", "caches", "queues"), "0.3"),
}
SHARED = {"taxes": "shared", "caches": "", "queues": ""}  # where a program starts a helper


def archive(kind: str, release: str) -> Path:
    return Path(__file__).with_name(f"{kind}-{release}.tar.xz")


def unpacked(release: str, where: Path, *names: str) -> Path:
    """Extract the named entries of a released version's archives into `where`."""
    missing = set(names)
    for kind, description in (("data", "content.json"), ("features", "features.json")):
        with tarfile.open(archive(kind, release)) as packed:
            packed.extraction_filter = lambda member, _: member  # Python 3.11.2 has no `filter=`
            wanted = (each for each in packed if each.name.split("/")[0] in (description, *names))
            packed.extractall(where, wanted)
            missing -= {*packed.getnames()}
        if not missing:
            return where
    raise FileNotFoundError(f"the archives of {release} lack {min(missing)}")


def output(tree: Path, *words: str | Path) -> str:
    done = versions.run(tree, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_program(tree: Path, name: str, what: str, directory: Path, release: str) -> Any:
    """Run a program in stored/, and wait for the end of its helper."""
    printed = output(tree, CONTENT.with_name("stored"), name, what, directory, release)
    if name in SHARED:
        eventually("the helper exits", lambda: has_exited(node_pid(directory / SHARED[name])), 60)
    return json.loads(printed)


def fill(tree: Path, directory: Path, strategy: str, how: str) -> dict[str, object]:
    """Fill a directory with the version in `tree`, and return the summary of its content."""
    done = versions.run(tree, CONTENT, "fill", directory, strategy, how)
    if done.returncode != (0 if how == "closed" else -9):
        raise AssertionError(done.stderr)
    summary: dict[str, object] = json.loads(done.stdout)
    return summary


def fill_cluster(cluster: versions.Mixed) -> dict[str, object]:
    """Fill a cluster over HTTP. Return the revisions of the writes that had an Idempotency-Key."""
    leader = cluster.wait_leader()
    for n in range(KEYS):
        answer = cluster.put(1 + n % 3, f"k{n}", f"v{n}")
        assert answer.status == 200, answer
    response = request(cluster.nodes[leader].health, "POST", "/admin/snapshot")
    assert response.status == 200, response
    assert cluster.delete(leader, "k0").status == 200
    results = {}
    for n in range(5):
        answer = request(
            cluster.nodes[leader].http,
            "PUT",
            kv_path("once"),
            b"%d" % n,
            {"Idempotency-Key": f"write-{n}"},
        )
        assert answer.status == 200, answer
        results[f"write-{n}"] = answer.json["revision"]
    for node in (1, 2, 3):
        cluster.wait_caught_up(node)
    return {"results": results}


def write_data(release: str, where: Path) -> None:
    released, level = versions.RELEASED[release], versions.LEVELS[release]
    content = {name: fill(released, where / name, *how) for name, how in ALONE.items()}
    with versions.Mixed(where / "run", dict.fromkeys((1, 2, 3), released)) as cluster:
        content["cluster"] = fill_cluster(cluster)
    for node in cluster.nodes.values():
        node.data.rename(where / f"n{node.id}")
    (where / "content.json").write_text(json.dumps(content, indent=1))
    output(released, CONTENT.with_stem("level3"), "fill", where / f"level{level}")


def write_features(release: str, where: Path) -> None:
    tree = versions.RELEASED[release]
    content = {
        name: run_program(tree, name, "write", where / name, release)
        or run_program(tree, name, "read", where / name, release)
        for name, first in PROGRAMS.items()
        if release in versions.since(first)
    }
    output(tree, "-m", "dengine", "backup", where / "keys", where / "keys.backup")
    if release in versions.since("0.6"):
        exported = output(tree, "-m", "dengine", "export", "--dir", where / "keys")
        (where / "keys.jsonl").write_text(exported)
    if "locks" in content:  # again, in a store that begins at cluster version 1, after a jump
        backup = unpacked("0.1", where / "run", "keys.backup") / "keys.backup"
        output(tree, "-m", "dengine", "restore", backup, where / "risen")
        content["risen"] = run_program(tree, "locks", "write", where / "risen", release)
    for name, kind in CLUSTERS.items():
        if release in versions.since(kind.first):
            with kind(where / "run" / name, dict.fromkeys((1, 2, 3), tree)) as cluster:
                content[name] = cluster.write()
                cluster.kill(*cluster.nodes)  # the copies have no snapshot
                for i, node in cluster.nodes.items():
                    shutil.copytree(node.data, where / name / f"n{i}", ignore=without_sockets)
                cluster.start(*cluster.nodes)
                (where / f"{name}.backup").write_bytes(cluster.backup())
    content["python"] = sys.version_info[:2]
    (where / "features.json").write_text(json.dumps(content))


def without_sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]


def main(release: str) -> None:
    versions.build(release)
    for kind, write in (("data", write_data), ("features", write_features)):
        if not archive(kind, release).exists():
            with tempfile.TemporaryDirectory() as scratch:
                write(release, where := Path(scratch))
                names = sorted(each.name for each in where.iterdir() if each.name != "run")
                options = ["--owner=0", "--group=0", "--exclude=node.log"]
                command = ["tar", "-cJf", archive(kind, release), *options, *names]
                subprocess.run(command, cwd=where, check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
