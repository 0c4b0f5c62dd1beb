"""Creates `data-RELEASE.tar.xz`, an archive of data directories written by a released version.

    python -m tests.released.make RELEASE

`content.json` in the archive holds the output of content.py for each directory. Create an archive
once, with that version, and never regenerate it with a later one.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.released import versions
from tests.support.cluster import eventually, kv_path, request

CONTENT = Path(__file__).with_name("content.py")
ALONE = {
    "disk-closed": ("DiskFirst", "closed"),
    "disk-killed": ("DiskFirst", "killed"),
    "mem-closed": ("MemFirst", "closed"),
    "mem-killed": ("MemFirst", "killed"),
}
KEYS = 40


def archive(release: str) -> Path:
    return Path(__file__).with_name(f"data-{release}.tar.xz")


def unpacked(release: str, where: Path, *names: str) -> Path:
    """Extract the named directories of a released version's archive into `where`."""
    with tarfile.open(archive(release)) as packed:
        packed.extraction_filter = lambda member, _: member  # Python 3.11.2 has no `filter=`
        wanted = (each for each in packed if each.name.split("/")[0] in ("content.json", *names))
        packed.extractall(where, wanted)
    return where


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


def poison(where: Path, released: Path) -> None:
    """Crash version 0.2 with a transaction that its Idempotency-Key makes too large."""

    def send(size: int, **headers: str) -> int:
        steps = [
            {"put": {"key": "a", "value": "x" * 600_000}},
            {"put": {"key": "b", "value": "y" * size}},
        ]
        return request(
            node.http, "POST", "/txn", json.dumps({"then": steps}).encode(), headers
        ).status

    with versions.Mixed(where / "poison", {1: released}, n=1, strategy="DiskFirst") as cluster:
        node = cluster.nodes[1]
        assert cluster.put(1, "kept", "before").status == 200
        size = 452_900
        while send(size) != 200:
            size -= 1
        assert send(size, **{"Idempotency-Key": "once"}) != 200
        eventually("the node stops", lambda: not node.alive, 10)
    node.data.rename(where / "poisoned")


def main(release: str) -> None:
    versions.build(release)
    released, level = versions.RELEASED[release], versions.LEVELS[release]
    with tempfile.TemporaryDirectory() as scratch:
        where = Path(scratch)
        content = {name: fill(released, where / name, *how) for name, how in ALONE.items()}
        cluster = versions.Mixed(where / "run", dict.fromkeys((1, 2, 3), released))
        with cluster:
            if level > 1:
                assert request(cluster.nodes[1].health, "POST", "/admin/upgrade").status == 200
            content["cluster"] = fill_cluster(cluster)
        for node in cluster.nodes.values():
            node.data.rename(where / f"n{node.id}")
        (where / "content.json").write_text(json.dumps(content, indent=1))
        names = ["content.json", *ALONE, "n1", "n2", "n3"]
        if level == 2:
            poison(where, released)
            names.append("poisoned")
        if level > 1:
            name = f"level{level}"
            program = CONTENT.with_stem(f"level{min(level, 3)}")  # later versions add no calls
            done = versions.run(released, program, "fill", where / name)
            assert done.returncode == 0, done.stderr
            names.append(name)
        subprocess.run(
            ["tar", "-cJf", archive(release), "--owner=0", "--group=0", *names],
            cwd=where,
            check=True,
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
