"""Black-box tests of the guarantees of a three-process cluster, including under kill -9.

DENGINE_CRASH_CYCLES (default 3) and DENGINE_SEED set how often and when all nodes are killed at
once under load.
"""

import os
import random
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.support.cluster import STOP_S, Answer, Cluster, eventually, put, request
from tests.support.load import Load

IDS = (1, 2, 3)
FAILOVER_S = 2.0
DEADLINE_MS = 1000  # request timeout in tests that wait for it to expire
CYCLES = int(os.environ.get("DENGINE_CRASH_CYCLES", "3"))
SEED = int(os.environ.get("DENGINE_SEED", "1"))
WRITERS = 6


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path) as started:
        yield started
        started.print_logs()  # captured: shown only if the test failed


def code(response: Answer) -> str:
    assert response.headers["Content-Type"] == "application/problem+json", response
    return str(response.json["code"])


def put_until(cluster: Cluster, i: int, key: str, value: str, seconds: float) -> None:
    """Retry a put at node i until it is acknowledged.

    A write in flight when the leader dies may block until its deadline, so each attempt times out
    after half a second.
    """
    eventually(
        f"a write at node {i}", lambda: cluster.put(i, key, value, 0.5).status == 200, seconds
    )


def settle(cluster: Cluster) -> int:
    """Wait until one node is primary and all others are replicas, and return the primary."""
    leader = cluster.wait_leader()
    others = [i for i in IDS if i != leader]

    def followed() -> bool:
        return all(cluster.check(i, "/replica") == 200 for i in others)

    eventually(f"nodes {others} follow {leader}", followed, 3.0)
    return leader


@pytest.mark.long
def test_range_reads_are_consistent_on_every_node(cluster: Cluster) -> None:
    settle(cluster)
    for number in range(30):
        assert cluster.put(number % 3 + 1, f"k/{number:02}", "v").status == 200
        for i in IDS:
            for policy in ("linearizable", "lease"):
                query = f"/kv?prefix=k/&reverse=1&limit=1&consistency={policy}"
                page = request(cluster.nodes[i].http, "GET", query).json
                assert page["items"][0]["key"] == f"k/{number:02}", (i, policy)


@pytest.mark.long
def test_one_primary_and_two_replicas(cluster: Cluster) -> None:
    leader = settle(cluster)
    for i in IDS:
        assert (cluster.check(i, "/primary") == 200) == (i == leader)
        assert (cluster.check(i, "/replica") == 200) == (i != leader)
        assert cluster.check(i, "/ready") == 200
        health = cluster.health(i)
        assert health is not None
        assert health["leader"] == leader


def test_write_to_any_node_is_immediately_visible_on_all(cluster: Cluster) -> None:
    revisions = []
    for i in IDS:
        response = cluster.put(i, f"key{i}", f"value{i}")
        assert response.status == 200
        revisions.append(response.json["revision"])
        for j in IDS:
            for consistency in (None, "linearizable", "lease"):
                read = cluster.get(j, f"key{i}", consistency)
                assert (read.status, read.json) == (200, {"value": f"value{i}"})
                assert read.headers["ETag"] == f'"{revisions[-1]}"'
                assert int(read.headers["Dengine-Revision"]) >= revisions[-1]
        assert cluster.get(i, f"key{i}", "eventual").json == {"value": f"value{i}"}
    assert revisions == sorted(set(revisions))
    for i in IDS:
        deleted = cluster.delete(i, f"key{i}")
        assert (deleted.status, deleted.json["deleted"]) == (200, 1)
        assert {cluster.get(j, f"key{i}").status for j in IDS} == {404}


def test_writes_continue_after_the_leader_is_killed(cluster: Cluster) -> None:
    leader = settle(cluster)
    assert cluster.put(leader, "before", "1").status == 200
    cluster.kill(leader)
    others = cluster.alive()
    with ThreadPoolExecutor() as pool:
        for done in [
            pool.submit(put_until, cluster, i, f"after{i}", "2", FAILOVER_S) for i in others
        ]:
            done.result()
    assert cluster.wait_leader() != leader
    for i in others:
        assert cluster.get(i, "before").json == {"value": "1"}

    cluster.restart(leader)
    cluster.wait_caught_up(leader)
    for key in ("before", *(f"after{i}" for i in others)):
        assert cluster.get(leader, key, "eventual").status == 200
    assert cluster.put(leader, "back", "3").status == 200


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.timing
def test_node_without_a_quorum_serves_only_eventual_reads(role: str, tmp_path: Path) -> None:
    with Cluster(tmp_path, settings={"http.request_timeout_ms": DEADLINE_MS}) as cluster:
        leader = settle(cluster)
        survivor = leader if role == "leader" else leader % 3 + 1
        dead = [i for i in IDS if i != survivor]
        assert cluster.put(survivor, "k", "v").status == 200
        cluster.kill(*dead)
        eventually("no primary", lambda: cluster.check(survivor, "/primary") == 503, 3.0)

        begin = time.monotonic()
        refused = cluster.put(survivor, "k", "lost")
        assert (refused.status, code(refused)) == (503, "not_proposed")
        assert "Retry-After" in refused.headers
        assert 0.9 * DEADLINE_MS / 1000 <= time.monotonic() - begin <= 2.0 * DEADLINE_MS / 1000
        assert cluster.get(survivor, "k", "linearizable").status == 503
        assert cluster.get(survivor, "k", "eventual").json == {"value": "v"}
        assert cluster.check(survivor, "/health") == 200

        cluster.restart(*dead)
        cluster.wait_leader()
        assert cluster.get(survivor, "k").json == {"value": "v"}


# ---------------------------------------------------------------- kill -9 of all, under load
@contextmanager
def writing(cluster: Cluster, prefix: str, at_least: int) -> Iterator[dict[str, int]]:
    """Put new keys on all nodes, using the key as the value. Begin the block after `at_least`.

    Yield a dict that maps each key that got a 200 response to its revision.
    """
    acknowledged: dict[str, int] = {}

    def write(writer: int, n: int) -> None:
        key = f"{prefix}-{writer}-{n}"
        response = cluster.put(writer % 3 + 1, key, key, 1.0)
        if response.status == 200:
            acknowledged[key] = response.json["revision"]

    with Load(*(partial(write, writer) for writer in range(WRITERS))):
        eventually(f"{at_least} writes", lambda: len(acknowledged) >= at_least, 60.0)
        yield acknowledged


def lost(cluster: Cluster, written: dict[str, int]) -> list[str]:
    """Return the keys whose value or revision differs from what was acknowledged."""

    def read(n: int, key: str, revision: int) -> bool:
        response = cluster.get(n % 3 + 1, key)
        return (
            response.status == 200
            and response.json == {"value": key}
            and response.headers["ETag"] == f'"{revision}"'
        )

    with ThreadPoolExecutor(WRITERS) as pool:
        kept = pool.map(read, range(len(written)), written.keys(), written.values())
        return [key for key, found in zip(written, kept, strict=True) if not found]


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["MemFirst", "DiskFirst"])
def test_no_acknowledged_write_is_lost_when_all_nodes_are_killed(
    strategy: str, tmp_path: Path
) -> None:
    seeded = random.Random(SEED)
    everything: dict[str, int] = {}
    small = {
        "raft.snapshot.entries": 300,
        "raft.snapshot.keep_bytes": 0,
        "log.segment_bytes": 1 << 20,
    }
    with Cluster(tmp_path, strategy=strategy, settings=small) as cluster:
        for cycle in range(CYCLES):
            with writing(cluster, f"c{cycle}", seeded.randrange(20, 800)) as acknowledged:
                cluster.kill(*seeded.sample(IDS, 3))
            cluster.restart(*IDS)
            settle(cluster)
            assert lost(cluster, acknowledged) == [], f"cycle {cycle}, seed {SEED}"
            everything |= acknowledged
        assert lost(cluster, everything) == []
        assert len(set(everything.values())) == len(everything), "a revision was used twice"


# ---------------------------------------------------------------- starting and stopping
@pytest.mark.long
def test_sigterm_stops_each_node_cleanly(cluster: Cluster) -> None:
    assert cluster.put(1, "k", "v").status == 200
    assert [cluster.terminate(i) for i in IDS] == [0, 0, 0]
    cluster.restart(*IDS)
    cluster.wait_leader()
    assert cluster.get(1, "k").json == {"value": "v"}


def refused(cluster: Cluster, i: int) -> str:
    """Start a second process for node i, assert that it fails, and return its output."""
    node = cluster.nodes[i]
    start = node.log.stat().st_size
    process = cluster.spawn(i)
    try:
        assert process.wait(STOP_S) not in (0, -signal.SIGKILL)
    finally:
        process.kill()
        process.wait()
    with node.log.open("rb") as log:
        log.seek(start)
        return log.read().decode()


@pytest.mark.long
def test_second_process_on_a_directory_is_refused(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    free = Cluster(node.directory / "other").nodes[1]  # other ports, the same directory
    node.config.write_text(
        node.config.read_text()
        .replace(str(node.http), str(free.http))
        .replace(str(node.health), str(free.health))
        .replace(str(node.raft), str(free.raft))
        .replace("cluster = { ", "cluster = { lock_timeout_ms = 0, ")
    )
    output = refused(cluster, 1)
    assert str(node.data) in output
    assert "Traceback" not in output
    assert cluster.put(1, "k", "v").status == 200


@pytest.mark.long
def test_port_in_use_is_reported(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    node.config.write_text(
        node.config.read_text().replace(str(node.data), str(node.directory / "other"))
    )
    output = refused(cluster, 1)
    assert any(str(port) in output for port in (node.http, node.health, node.raft))
    assert "Traceback" not in output
    assert put(node.http, "k", "v").status == 200
