"""Whatever any release has stored is read whole. These tests need only the archives of make.py."""

from __future__ import annotations

import itertools
import json
import sys
from pathlib import Path
from typing import Any

import pytest

import dengine
from tests.released.checks import agree, summary_of
from tests.released.clusters import CLUSTERS
from tests.released.make import ALONE, PROGRAMS, fill, run_program, unpacked
from tests.released.versions import LEVELS, PREVIOUS, THIS, output, since

DIRECTORIES = PROGRAMS | {"risen": PROGRAMS["locks"]}
# Results that later releases compute once more, as the changelog says.
RECOMPUTED = {"0.3": ["point", "capturing"]}


# ----------------------------------------------------------------------------- data-RELEASE.tar.xz
@pytest.mark.parametrize(
    ("release", "name"),
    [
        pytest.param(*each, marks=[pytest.mark.long] * (each != (PREVIOUS, "mem-killed")))
        for each in itertools.product(LEVELS, ALONE)
    ],
)
def test_directory_opens(release: str, tmp_path: Path, name: str) -> None:
    content = json.loads((unpacked(release, tmp_path, name) / "content.json").read_text())[name]
    directory = tmp_path / name
    strategy = ALONE[name][0]
    found, changed = summary_of(THIS, directory, strategy)
    assert agree(found, content), found
    assert changed == [760, 860, 912, 911]
    after = fill(THIS, directory, strategy, "closed")  # it also accepts writes
    assert summary_of(THIS, directory, strategy)[0] == after


def test_directory_with_the_features_of_cluster_version_2_opens(tmp_path: Path) -> None:
    with dengine.open(unpacked("0.2", tmp_path, "level2") / "level2") as store:
        assert dict(store) == {
            f"{prefix}/{key}".encode(): value
            for prefix in ("snapshot", "log")
            for key, value in (("ttl", b"v"), ("counter", b"42"), ("large", bytes(1 << 20)))
        }


class Total(dengine.Machine):
    sum = 0

    @dengine.command
    def add_inverse(self, n: int) -> None:
        self.sum += 100
        self.sum += 60 // n  # a failure is recorded, and undoes the line above

    def save(self) -> bytes:
        return b"%d" % self.sum

    def load(self, data: bytes) -> None:
        self.sum = int(data)


@pytest.mark.parametrize("release", ["0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9"])
def test_directory_with_the_features_of_cluster_version_3_opens(tmp_path, release):
    name = f"level{LEVELS[release]}"
    stop_clocks(unpacked(release, tmp_path, name))
    with dengine.open(tmp_path / name, machines={"total": (total := Total())}) as store:
        assert (store["shared"], total.sum) == (b"v", 500)
        for prefix in ("snapshot", "log"):
            assert store[f"{prefix}/large"] == bytes(2 << 20)
            assert 0 < store.item(f"{prefix}/touched").remaining <= 86_400
            assert dengine.Cache(store).get(prefix) == {"list": [1, "two"]}


@pytest.mark.long
def test_directory_with_an_oversized_entry_opens(tmp_path: Path) -> None:
    """Version 0.2 could never open it again."""
    directory = unpacked("0.2", tmp_path, "poisoned") / "poisoned"
    for _ in range(2):
        with dengine.open(directory) as store:
            assert (store["kept"], store["a"]) == (b"before", b"x" * 600_000)
            store["later"] = "v"
    output(THIS, "-m", "dengine", "check", directory)


# ------------------------------------------------------------------------- features-RELEASE.tar.xz
def features(release: str, where: Path, name: str) -> dict[str, Any]:
    """Extract one entry, and return what the release has acknowledged for each."""
    written: dict[str, Any] = json.loads(
        (unpacked(release, where, name) / "features.json").read_text()
    )
    stop_clocks(where)
    return written


def stop_clocks(where: Path) -> None:
    """Keep TTLs from counting the age of the archive."""
    for clock in where.rglob("clock"):
        clock.unlink()


def check_directory(where: Path, name: str, release: str) -> None:
    written = features(release, where, name)
    found = run_program(THIS, "locks" if name == "risen" else name, "read", where / name, release)
    if name == "caches":
        is_same_python = written["python"] == [*sys.version_info[:2]]  # keys depend on bytecode
        written[name]["misses"] = RECOMPUTED.get(release, []) if is_same_python else found["misses"]
    assert found == written[name]


@pytest.mark.long
@pytest.mark.parametrize(("name", "release"), DIRECTORIES.items())
def test_data_of_the_first_release_with_a_feature(tmp_path: Path, name: str, release: str) -> None:
    check_directory(tmp_path, name, release)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "release"),
    [(name, release) for name, first in DIRECTORIES.items() for release in since(first)[1:]],
)
def test_data_of_the_later_releases(tmp_path: Path, name: str, release: str) -> None:
    check_directory(tmp_path, name, release)


@pytest.mark.long
@pytest.mark.parametrize("release", since("0.1")[::-1])
def test_backup_is_restored(tmp_path: Path, release: str) -> None:
    written = features(release, tmp_path, "keys.backup")["keys"]
    output(THIS, "-m", "dengine", "restore", tmp_path / "keys.backup", tmp_path / "db")
    stop_clocks(tmp_path)
    assert run_program(THIS, "keys", "read", tmp_path / "db", release) == written


@pytest.mark.long
@pytest.mark.parametrize("release", since("0.6")[::-1])
def test_export_is_imported(tmp_path: Path, release: str) -> None:
    written = features(release, tmp_path, "keys.jsonl")["keys"]
    output(THIS, "-m", "dengine", "import", tmp_path / "keys.jsonl", "--dir", tmp_path / "db")
    assert run_program(THIS, "keys", "read", tmp_path / "db", release) == written


# The oldest release comes last, and so is in the sample.
each_cluster = pytest.mark.parametrize(
    ("name", "release"),
    [(name, release) for name, kind in CLUSTERS.items() for release in since(kind.first)[::-1]],
)


@pytest.mark.long
@each_cluster
def test_cluster_replays_its_log(tmp_path: Path, name: str, release: str) -> None:
    written = features(release, tmp_path, name)[name]
    cluster = CLUSTERS[name](tmp_path)
    for i, node in cluster.nodes.items():
        (tmp_path / name / f"n{i}").rename(node.data)
    with cluster:
        cluster.check_content(written)


@pytest.mark.long
@each_cluster
def test_backup_of_a_cluster_is_restored(tmp_path: Path, name: str, release: str) -> None:
    written = features(release, tmp_path, f"{name}.backup")[name]
    cluster = CLUSTERS[name](tmp_path, n=1)
    output(THIS, "-m", "dengine", "restore", tmp_path / f"{name}.backup", cluster.nodes[1].data)
    stop_clocks(tmp_path)
    with cluster:
        cluster.check_content(written)


def test_log_of_cluster_version_3_has_votes_and_state_transfers(tmp_path: Path) -> None:
    """No later version writes them, so only this log tests their replay."""
    files = (unpacked("0.3", tmp_path, "journal") / "journal" / "n3").rglob("*.seg")
    log = b"".join(path.read_bytes() for path in files)
    assert all(key in log for key in (b"@vote", b"@request", b"@piece"))
