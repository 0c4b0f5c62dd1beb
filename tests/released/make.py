"""Stores data with the previous release, in those of its two archives that do not exist yet.

    python -m tests.released.make

data-RELEASE.tar.xz has stores and a cluster with plain keys, and `content.json` describes them.
features-RELEASE.tar.xz has what the programs in stored/ and the clusters in clusters.py write, with
backups and an export. Its `features.json` has the content that the release acknowledged.
Create an archive once, with that version, and never regenerate it with a later one.

The entries of the second archive, with the first release that has each:

- `keys` (0.1): a small store and its backup. From 0.6 also its export, keys.jsonl.
- `locks`, `risen` (0.2): leases, held locks, and writes whose outcome depends on the cluster
  version. `risen` began as a restored backup of 0.1.
- `ledger` (0.2): a state machine with its own `save`, and commands that fail or refuse after a
  change.
- `tokens` (0.2): three nodes with access control, a token limited to a prefix, and a backup.
- `journal` (0.3): three nodes whose programs disagreed, and a backup. It has failures, state
  transfers and, in 0.3, votes.
- `states`, `taxes` (0.3): an automatically saved state, from 0.8 with a cycle; logs that ran in a
  changed decimal context.
- `values` (0.3): 1,000 generated values in views, caches and `once`, half of them also as arguments
  of logged commands.
- `caches`, `queues` (0.3): entries of the cache backends, rate limits and memoized results; huey's
  tasks with a half-finished chord, and APScheduler's jobs.

The tests delete the `clock` files, and the programs in stored/ fix `time.time`, so that nothing
expires with the age of an archive. To cover a new kind of data, add a program there and list it in
`PROGRAMS`.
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
from tests.released.versions import OLD, PREVIOUS, output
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
# The programs in stored/, and the first release whose archive has the data of each.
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


def write_data(where: Path) -> None:
    content = {name: fill(OLD, where / name, *how) for name, how in ALONE.items()}
    with versions.Mixed(where / "run", dict.fromkeys((1, 2, 3), OLD)) as cluster:
        content["cluster"] = fill_cluster(cluster)
    for node in cluster.nodes.values():
        node.data.rename(where / f"n{node.id}")
    (where / "content.json").write_text(json.dumps(content, indent=1))


def write_features(where: Path) -> None:
    content = {
        name: run_program(OLD, name, "write", where / name, PREVIOUS)
        or run_program(OLD, name, "read", where / name, PREVIOUS)
        for name in PROGRAMS
    }
    output(OLD, "-m", "dengine", "backup", where / "keys", where / "keys.backup")
    (where / "keys.jsonl").write_text(
        output(OLD, "-m", "dengine", "export", "--dir", where / "keys")
    )
    # `risen` is like `locks`, but begins at cluster version 1, after a jump of the revision.
    backup = unpacked("0.1", where / "run", "keys.backup") / "keys.backup"
    output(OLD, "-m", "dengine", "restore", backup, where / "risen")
    content["risen"] = run_program(OLD, "locks", "write", where / "risen", PREVIOUS)
    for name, kind in CLUSTERS.items():
        with kind(where / "run" / name, dict.fromkeys((1, 2, 3), OLD)) as cluster:
            content[name] = cluster.write()
            cluster.kill(*cluster.nodes)
            for i, node in cluster.nodes.items():  # before the backup, which takes a snapshot
                shutil.copytree(node.data, where / name / f"n{i}", ignore=sockets)
            cluster.start(*cluster.nodes)
            (where / f"{name}.backup").write_bytes(cluster.backup())
    content["python"] = sys.version_info[:2]
    (where / "features.json").write_text(json.dumps(content))


def sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]


def main() -> None:
    versions.build()
    for kind, write in (("data", write_data), ("features", write_features)):
        if not archive(kind, PREVIOUS).exists():
            with tempfile.TemporaryDirectory() as scratch:
                write(where := Path(scratch))
                names = sorted(each.name for each in where.iterdir() if each.name != "run")
                options = ["--owner=0", "--group=0", "--exclude=node.log"]
                command = ["tar", "-cJf", archive(kind, PREVIOUS), *options, *names]
                subprocess.run(command, cwd=where, check=True)


if __name__ == "__main__":
    main()
