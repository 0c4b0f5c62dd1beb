"""A cluster member with a damaged log, using real processes and files.

The node starts with the intact part and fetches the rest from the leader. Until then, its vote
does not count towards a quorum.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dengine._core.inspect.reader import SEGMENT_DATA
from dengine.cli.fsck.scan import scan_directory
from tests.support.cluster import Cluster, eventually

KEYS = 60
SETTLE_S = 5.0
ELECTION_S = 3.0  # more than twice the maximum election timeout
Damage = Callable[[Path, int], None]


@pytest.fixture(params=["MemFirst", "DiskFirst"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    persistence = {"raft.persistence.strategy": request.param}
    if request.param == "DiskFirst":
        persistence["raft.persistence.flush_policy"] = "Immediate"
    with Cluster(tmp_path, settings=persistence) as started:
        yield started
        started.print_logs()


def record_of(directory: Path, index: int) -> tuple[Path, int]:
    """Return the file and offset of an entry."""
    found = scan_directory(str(directory))
    for segment in found.live:
        if segment.first <= index <= segment.kept:
            for record in found.records(segment, index, index):
                if record["type"] == "record":
                    return directory / segment.name, int(record["offset"])
    raise AssertionError(f"entry {index} is not in {directory}")


def flipped(directory: Path, index: int) -> None:
    file, offset = record_of(directory, index)
    data = bytearray(file.read_bytes())
    data[offset + 33] ^= 1
    file.write_bytes(data)


def cut_short(directory: Path, index: int) -> None:
    file, offset = record_of(directory, index)
    file.write_bytes(file.read_bytes()[:offset])


def beginning_gone(directory: Path, _: int) -> None:
    """Zero the header and first record of each segment, since either one identifies it."""
    for file in (directory / "log").glob("*.seg"):
        data = file.read_bytes()
        file.write_bytes(
            bytes(512) + data[512:SEGMENT_DATA] + bytes(512) + data[SEGMENT_DATA + 512 :]
        )


def log_gone(directory: Path, _: int) -> None:
    shutil.rmtree(directory / "log")


def write(cluster: Cluster, node: int, first: int, count: int) -> None:
    for n in range(first, first + count):
        assert cluster.put(node, f"k{n}", f"v{n}").status == 200


def holds_all(cluster: Cluster, node: int, count: int) -> bool:
    return all(cluster.get(node, f"k{n}", "eventual").status == 200 for n in range(count))


def has_recovered(cluster: Cluster, node: int) -> bool:
    health = cluster.health(node)
    return health is not None and not health["recovering"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("damage", "share"),
    [
        *((damage, share) for damage in (flipped, cut_short) for share in (0.0, 0.5, 1.0)),
        (beginning_gone, 0.0),
        (log_gone, 0.0),
    ],
)
def test_damaged_node_refetches_its_log(cluster: Cluster, damage: Damage, share: float) -> None:
    """`share` is the position of the damage in the log. It is unused if all of it is damaged."""
    leader = cluster.wait_leader()
    victim = next(i for i in (1, 2, 3) if i != leader)
    write(cluster, leader, 0, KEYS)
    cluster.wait_caught_up(victim)
    assert cluster.terminate(victim) == 0
    last = scan_directory(str(cluster.nodes[victim].data)).mark["index"]
    damage(cluster.nodes[victim].data, 1 + round(share * (last - 1)))
    write(cluster, leader, KEYS, 5)
    cluster.start(victim)
    cluster.wait_caught_up(victim)
    eventually("it recovers", lambda: has_recovered(cluster, victim), SETTLE_S)
    assert holds_all(cluster, victim, KEYS + 5)
    assert "will be fetched from the leader" in cluster.nodes[victim].log.read_text()
    kept = list((cluster.nodes[victim].data / "log").glob("*.seg.corrupt"))
    assert bool(kept) == (damage is beginning_gone), "only unreadable segments are set aside"
    cluster.kill(leader)  # its vote counts again towards the quorum
    write(cluster, cluster.wait_leader(other_than=[leader]), 0, 3)
    cluster.start(leader)
    cluster.wait_caught_up(leader)
    assert cluster.terminate(victim) == 0  # and it restarts normally
    assert not scan_directory(str(cluster.nodes[victim].data)).verdict
    cluster.start(victim)
    cluster.wait_caught_up(victim)
    assert holds_all(cluster, victim, KEYS + 5)


@pytest.mark.long
def test_damaged_follower_cannot_elect_a_leader_that_lacks_a_write(cluster: Cluster) -> None:
    """The leader and one follower have a write. Only that follower and the third node restart."""
    leader = cluster.wait_leader()
    holder, third = (i for i in (1, 2, 3) if i != leader)
    write(cluster, leader, 0, KEYS)
    cluster.wait_caught_up(third)
    cluster.kill(third)
    write(cluster, leader, KEYS, 5)
    cluster.wait_caught_up(holder)
    assert cluster.terminate(holder) == 0
    cluster.kill(leader)
    data = cluster.nodes[holder].data
    flipped(data, scan_directory(str(data)).mark["index"] - 3)
    cluster.start(holder, third)
    with pytest.raises(AssertionError, match="a leader that lacks the write"):
        eventually("a leader that lacks the write", cluster.leader, ELECTION_S)
    cluster.start(leader)
    cluster.wait_leader()
    for node in (1, 2, 3):
        cluster.wait_caught_up(node)
        assert holds_all(cluster, node, KEYS + 5)
    eventually("it recovers", lambda: has_recovered(cluster, holder), SETTLE_S)
