"""Only the growth of the log, a lack of disk space and `dengine compact` shorten the past."""

import errno
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

import dengine
from dengine._core.base.interfaces import Status
from dengine._core.calls.machines import get_machine_log
from dengine._core.node import control
from dengine._core.node.replay import position
from dengine.errors import CompactedError
from tests.cli.invoke import dengine as cli
from tests.core import conftest
from tests.core.clusters import SECOND, converge, wait_for, write
from tests.core.transfers import MS, SNAPSHOTS
from tests.support.cluster import Cluster, request
from tests.support.engines import others, run, three, until

KIB, MIB = 1 << 10, 1 << 20
INTERVAL = 50  # entries
OPTIONS = {"segment_bytes": 16 * KIB, "snapshot_keep_bytes": 0, "snapshot_entries": INTERVAL}
SECRET = Random(0).randbytes(16).hex()

stage = conftest.stage


def indexes(c, node=0):
    return [int(name[:16], 16) for name in c.snapshots(node)]


def write_until(c, index):
    while c.states()[0]["last"] < index:
        write(c, 1)
    c.run_for(100 * MS)


def back_up(c, node=0):
    control.request_snapshot(c.nodes[node].driver)
    c.run_for(100 * MS)


def delete_much(c):
    assert wait_for(c, c.put(0, b"large", bytes(100 * KIB))) == [0]
    assert wait_for(c, c.delete(0, b"large")) == [0]
    c.run_for(100 * MS)


def restart(c):
    c.stop(0), c.boot(0)
    assert c.run_until(c.settled, 5 * SECOND)


def back_up_and_restart(c):
    back_up(c), restart(c)


# --------------------------------------------------------------------------------- other snapshots
@pytest.mark.parametrize("reflex", [back_up, delete_much, back_up_and_restart])
def test_other_snapshots_change_neither_the_reach_nor_the_regular_ones(stage, reflex):
    c = stage(1, shrink_bytes=50 * KIB, shrink_us=MS, **OPTIONS)
    for turn in range(4):
        regular = [n * INTERVAL for n in (turn - 1, turn) if n > 0]
        for part in (10, 25, 40):
            write_until(c, turn * INTERVAL + part)
            reflex(c)
            *older, newest = indexes(c)
            assert older == regular
            assert newest >= turn * INTERVAL + part
            assert c.first(0) <= max(turn - 1, 0) * INTERVAL + 1
        write_until(c, (turn + 1) * INTERVAL)
        assert indexes(c) == [*regular[-1:], (turn + 1) * INTERVAL]
    assert c.first(0) > 2 * INTERVAL


def test_crash_at_any_step_of_a_backup_keeps_the_reach(stage):
    c = stage(1, **OPTIONS | {"snapshot_entries": 2 * INTERVAL})
    write_until(c, 4 * INTERVAL)
    write(c, 1)
    back_up(c)
    has_ended = False
    for steps in range(15):
        write(c, 1)
        c.run_for(100 * MS)
        control.request_snapshot(c.nodes[0].driver)
        for _ in range(steps):
            c.step()
        has_ended |= indexes(c)[-1] == c.states()[0]["applied"]
        c.kill(0, power=True), c.boot(0)
        assert c.run_until(c.settled, 5 * SECOND)
        assert indexes(c)[:2] == [2 * INTERVAL, 4 * INTERVAL]
        assert len(indexes(c)) <= 3
        assert c.first(0) <= 2 * INTERVAL + 1
    assert has_ended


def test_start_recognizes_a_regular_snapshot_that_came_early(stage):
    """Entries that are written but not yet applied count as growth, but are not in the snapshot."""
    c = stage(3, segment_bytes=MIB, snapshot_bytes=100 * KIB)
    while not indexes(c):
        write(c, 1, size=KIB)
    write(c, 65, size=KIB)
    wait_for(c, c.put(0, b"large", bytes(40 * KIB)))
    c.run_for(100 * MS)
    before = indexes(c)
    assert before[1] < c.states()[0]["applied"]
    write(c, 1)
    back_up_and_restart(c)
    c.run_for(SECOND)
    assert indexes(c)[:-1] == before


def test_directory_stays_bounded_with_a_backup_after_every_few_writes(stage):
    c = stage(1, segment_bytes=16 * KIB, snapshot_bytes=64 * KIB)
    for turn in range(100):
        write(c, 5, size=2 * KIB)
        back_up(c) if turn % 10 else back_up_and_restart(c)
        files = c.nodes[0].disk.files()
        assert len(c.nodes[0].disk.names(SNAPSHOTS)) <= 3
        assert sum(".seg" in name for name in files) <= 2 * 32 + 5  # each holds one or two entries


class Counter(dengine.Machine):
    n = 0

    @dengine.command
    def add(self) -> int:
        self.n += 1
        return self.n


def counter():
    return {"counter": Counter()}


def reopened(engine):
    return dengine.Engine.open(engine.config, loop="current", machines=counter())


@pytest.mark.long
def test_stops_with_state_machines_keep_the_past(tmp_path):
    async def main():
        async with three(tmp_path, "current", machines=counter, raft__snapshot__keep_bytes=0) as es:
            for _ in range(3):
                await es[0].put("filler", bytes(200 * KIB))  # ends a segment
                await es[0].machine("counter").add()
                await es[0].close()
                es[0] = reopened(es[0])
                await es[0].start()
                node = position(es[0]._node.driver)
                assert node["snapshot"] > 0
                assert (node["first"], node["keep"]) == (1, 0)

    run(main())


@pytest.mark.long
def test_stop_saves_the_state_machines_although_a_snapshot_is_under_way(tmp_path):
    async def main():
        async with three(tmp_path, "current", machines=counter) as engines:
            engine = others(engines)[1][0]
            await engine.machine("counter").add()
            await until("it is final", lambda: engine._runner.runner.settled == commands(engine))
            node, held = engine._node, []
            snapshots, take_last = node.driver.snapshots, node.take_last_snapshot
            start = snapshots.on_snapshot
            snapshots.on_snapshot = held.append
            control.request_snapshot(node.driver)
            await until("it has begun", lambda: held)

            async def take_last_snapshot():
                snapshots.on_snapshot = start
                while held:
                    start(held.pop())
                await take_last()

            node.take_last_snapshot = take_last_snapshot
            saved = commands(engine)
            await engine.close()
        async with reopened(engine) as again:
            assert get_machine_log(again._node.driver).state_number == saved

    def commands(engine):
        return get_machine_log(engine._node.driver).count

    run(main())


@pytest.mark.long
def test_download_of_a_backup_survives_the_next_one(tmp_path):
    def back_up_often(_):
        for _ in range(8):
            assert cluster.put(1, "key", "value").status == 200
            assert request(port, "POST", "/admin/snapshot").status == 200
            for _ in range(5):
                assert request(port, "GET", "/admin/snapshot").status == 200

    with Cluster(tmp_path, 1) as cluster, ThreadPoolExecutor(4) as pool:
        port = cluster.nodes[1].health
        [*pool.map(back_up_often, range(4))]


# -------------------------------------------------------------------------------------- disk space
def large_value(n):
    return b"%020d" % n + Random(n).randbytes(500 * KIB)


def with_deleted_data(stage, nodes=1):
    """Return a cluster whose past takes 8 MiB, and that has just taken a backup."""
    c = stage(nodes, segment_bytes=64 * KIB, snapshot_keep_bytes=0)
    for n in range(16):
        assert wait_for(c, c.put(0, b"old", large_value(n))) == [0]
    assert wait_for(c, c.delete(0, b"old")) == [0]
    c.run_for(100 * MS)
    for node in range(nodes):
        back_up(c, node)
        assert c.first(node) == 1
    return c


@pytest.mark.long
def test_filling_disk_drops_the_past_before_it_refuses_a_write(stage):
    c = with_deleted_data(stage)
    c.fill(0, 6 * MIB)
    for n in range(200):
        assert wait_for(c, c.put(0, b"key", b"%d" % n + bytes(40 * KIB))) == [0]
    assert c.first(0) > 16


@pytest.mark.parametrize("free", [0, 1500 * KIB], ids=["full", "too small for the value"])
def test_refused_write_drops_the_past(stage, free):
    c = with_deleted_data(stage)
    c.fill(0, free)
    assert wait_for(c, c.put(0, b"large", bytes(1500 * KIB))) == [Status.NO_SPACE]
    c.run_for(3 * SECOND)
    assert wait_for(c, c.put(0, b"large", bytes(1500 * KIB))) == [0]


@pytest.mark.long
def test_follower_drops_its_past_to_receive_a_snapshot(stage):
    c = with_deleted_data(stage, 3)
    c.kill(2)
    for n in range(4):
        assert wait_for(c, c.put(0, b"%d" % n, large_value(100 + n))) == [0]
    for node in (0, 1):
        back_up(c, node)
        c.run_for(SECOND)
        control.drop_past(c.nodes[node].driver, 0)
    c.fill(2, MIB)
    c.boot(2)
    converge(c)
    assert c.counts["snapshot installed"] == 1


def test_lack_of_descriptors_keeps_the_past(stage):
    c = with_deleted_data(stage)
    for _ in range(20):
        c.nodes[0].disk.fail("open", 1, errno.EMFILE)
        wait_for(c, c.put(0, b"key", bytes(20 * KIB)))
    c.run_for(3 * SECOND)
    assert c.states()[0]["counters"]["log_disk_full"]
    assert c.first(0) == 1


def test_past_stays_if_the_newest_snapshot_has_vanished(stage):
    c = with_deleted_data(stage)
    c.nodes[0].disk.remove(f"{SNAPSHOTS}/{c.snapshots(0)[-1]}")
    assert not control.drop_past(c.nodes[0].driver, 1)
    c.run_for(SECOND)
    restart(c)


# ------------------------------------------------------------------------------- dengine compact
def leak(db, snapshot):
    """Get a secret into a snapshot and the log, and delete it. Return a revision that has it."""
    revision = db.put("secret", SECRET)
    db.put("kept", "value")
    snapshot()
    db.put("overwritten", SECRET)
    db.put("overwritten", "harmless")
    db.delete("secret")
    return revision


def files_with_secret(path):
    files = [each for each in path.rglob("*") if each.is_file()]
    return [each.name for each in files if SECRET.encode() in each.read_bytes()]


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True], ids=["closed", "shared"])
def test_compact_leaves_no_trace_in_a_directory(tmp_path, shared):
    with dengine.open(tmp_path, shared=shared, strategy="MemFirst") as db:
        revision = leak(db, db.snapshot)
        newest = db.put("last", "value")
        if not shared:
            db.close()
        assert len(files_with_secret(tmp_path)) == 2
        cli("compact", "--dir", tmp_path, "--yes", status=0)
        assert files_with_secret(tmp_path) == []
    with pytest.raises(CompactedError, match=f"oldest revision is {newest}"):
        dengine.open(tmp_path, readonly=True, at=revision)
    with dengine.open(tmp_path, readonly=True, at=newest) as past:
        assert set(past) == {b"kept", b"overwritten", b"last"}


@pytest.mark.long
def test_compact_leaves_no_trace_in_a_cluster(tmp_path):
    def snapshot():
        for node in cluster.nodes.values():
            assert request(node.health, "POST", "/admin/snapshot").status == 200

    with Cluster(tmp_path) as cluster, dengine.Client(f"127.0.0.1:{cluster.nodes[1].http}") as db:
        health = ",".join(f"127.0.0.1:{node.health}" for node in cluster.nodes.values())
        get = "get", "secret", "--health", health, "--at", str(leak(db, snapshot))
        newest = db.put("last", "value")
        assert SECRET in cli(*get, status=0).stdout
        cli("compact", "--health", health, "--yes", status=0)
        assert files_with_secret(tmp_path) == []
        refused = cli(*get)
        assert refused.exit_code
        assert f"oldest revision is {newest}" in refused.stderr
        assert db.get("kept") == b"value"
