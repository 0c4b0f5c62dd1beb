"""Taking, loading, transferring and installing snapshots, including corrupt ones."""

from __future__ import annotations

import errno
import os
import struct
from contextlib import closing

import pytest

from dengine._core.node import control
from dengine._core.shared.table import NodeTable
from dengine.errors import CorruptionError
from tests.core.clusters import write
from tests.core.transfers import (
    MS,
    SECOND,
    SNAPSHOTS,
    converge,
    follower,
    miss_large_values,
    received,
)
from tests.sim import views
from tests.sim.nodes import PATH

STRATEGIES = pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
VOTE, OFFER = 2, 13
ROOTS_AT = 49 * 8  # in the table of store/published.pxd; they begin with the revision


@pytest.fixture
def make(make):
    """Cluster factory with small segments and frequent snapshots."""

    def build(nodes=3, **options):
        return make(
            nodes,
            **{
                "segment_bytes": 16 << 10,
                "snapshot_entries": 30,
                "snapshot_keep_bytes": 0,
                **options,
            },
        )

    return build


def lagging_follower(c):
    """Kill a follower and write until the entries it needs are compacted. Return its index."""
    node = follower(c)
    c.kill(node)
    write(c, 200, node=c.leader())
    return node


@STRATEGIES
def test_log_is_compacted_up_to_the_second_newest_snapshot(make, strategy):
    c = make(1, strategy=strategy)
    write(c, 200)
    c.run_for(SECOND)
    write(c, 1)
    assert len(c.snapshots(0)) == 2
    kept = [int(n[:16], 16) for n in c.snapshots(0)]
    assert 1 < c.first(0) <= kept[0] + 1
    c.run_for(SECOND)
    assert "0000000000000001.seg" not in c.nodes[0].disk.names(f"{PATH}/log")


def test_corrupt_entry_reaches_a_follower_by_snapshot(make):
    """The leader has already applied the entry. The follower would reject the record forever."""
    c = make(snapshot_entries=1 << 30)
    node = lagging_follower(c)
    leader = c.leader()
    c.nodes[leader].disk.flip(f"{PATH}/log/{2:016x}.seg", 8 * 13000)
    c.kill(3 - leader - node)
    c.boot(node)
    assert c.run_until(
        lambda: c.states()[node]["applied"] == c.states()[leader]["applied"], 15 * SECOND
    )
    assert c.counts["snapshot installed"] == 1
    write(c, 10, node=leader)


def test_installed_snapshot_is_published_to_direct_readers_in_the_same_step(make):
    """Otherwise they would read the freed store until the node applies another entry."""
    c = make()
    node = lagging_follower(c)
    c.boot(node)
    before = c.states()[node]["revision"]
    with closing(NodeTable(c.nodes[node].driver)) as table:
        assert c.run_until(lambda: c.states()[node]["revision"] > before, 15 * SECOND)
        assert c.counts["snapshot installed"] == 1
        [published] = struct.unpack("Q", os.pread(table.fds[0], 8, ROOTS_AT))
        assert published == c.states()[node]["revision"]


def test_compaction_during_a_catch_up_read(make):
    c = make(snapshot_entries=1 << 30)
    node = lagging_follower(c)
    leader = c.leader()
    for wait in range(0, 4 * MS, 100):  # at every point of the read
        control.request_snapshot(c.nodes[leader].driver)
        c.run_for(SECOND)
        first = c.first(leader)
        c.boot(node)
        c.run_for(wait)
        control.drop_past(c.nodes[leader].driver, 0)
        write(c, 10, node=leader)
        c.run_for(SECOND)
        assert c.states()[leader]["role"] == "leader"
        assert c.first(leader) > first
        c.kill(node)
        write(c, 40, node=leader)


def test_snapshot_that_would_fill_the_disk_is_not_fetched(make):
    c = make()
    node = lagging_follower(c)
    c.boot(node)
    c.nodes[node].driver.core.transfer.has_space = lambda size: size < 100
    c.run_for(SECOND)
    assert "snapshot installed" not in c.counts
    assert not [n for n in c.nodes[node].disk.names(SNAPSHOTS) if n.endswith(".part")]
    c.nodes[node].driver.core.transfer.has_space = None
    assert c.run_until(lambda: "snapshot installed" in c.counts, 2 * SECOND)
    converge(c)


@STRATEGIES
@pytest.mark.parametrize("power", [False, True], ids=["kill", "power"])
def test_restart_loads_the_newest_snapshot(make, strategy, power):
    c = make(1, strategy=strategy)
    write(c, 200)
    before, revision = c.items(0), c.states()[0]["revision"]
    c.run_for(SECOND)  # everything is synced
    c.kill(0, power)
    c.boot(0)
    assert c.first(0) > 1
    assert converge(c) == before
    assert c.states()[0]["revision"] % 10**9 == revision
    write(c, 1)


def test_restart_falls_back_to_the_previous_snapshot(make):
    c = make(1)
    write(c, 200)
    before = c.items(0)
    c.stop(0)
    newest = c.snapshots(0)[-1]
    c.nodes[0].disk.flip(f"{SNAPSHOTS}/{newest}", 8 * 4100)
    c.boot(0)
    assert converge(c) == before
    assert newest not in c.snapshots(0)
    assert newest + ".corrupt" in c.nodes[0].disk.names(SNAPSHOTS)
    write(c, 100)
    assert len(c.snapshots(0)) == 2


def test_third_newest_snapshot_is_kept_while_it_is_the_only_valid_one(make):
    """It can still exist if the process died before deleting it."""
    c = make(snapshot_keep_bytes=100 << 10)
    node = follower(c)
    disk, older = c.nodes[node].disk, {}
    for _ in range(40):
        write(c, 10)
        older |= {name: disk.read(f"{SNAPSHOTS}/{name}") for name in c.snapshots(node)}
    c.stop(node)
    third, *newest = sorted(older)[-3:]
    assert newest == c.snapshots(node)
    disk.put(f"{SNAPSHOTS}/{third}", older[third])
    for name in newest:
        disk.flip(f"{SNAPSHOTS}/{name}", 8 * 4100)
    for _ in range(2):
        c.boot(node)
        assert c.snapshots(node) == [third]
        assert not c.states()[node]["recovering"]
        c.kill(node)
    c.boot(node)
    converge(c)


@STRATEGIES
def test_snapshot_waits_until_its_term_is_persisted(make, strategy):
    """Otherwise a kill could leave a snapshot from a term whose vote was lost."""
    c = make(5, strategy=strategy)
    write(c, 1)
    slow = follower(c)
    while not c.snapshots(slow):  # the first one is taken at a random index
        write(c, 1)
        c.run_for(100 * MS)
    due = int(c.snapshots(slow)[0][:16], 16) + 30
    write(c, due - 2 - c.states()[c.leader()]["last"])
    c.run_for(SECOND)
    c.stall(slow, 60 * SECOND)
    write(c, 1, node=c.leader())
    c.run_for(100 * MS)  # a sync is in progress, which delays saving the next term
    before = c.snapshots(slow)
    c.kill(c.leader())
    assert c.run_until(lambda: c.leader() not in (-1, slow), 9 * SECOND)
    c.run_for(SECOND)
    assert c.states()[slow]["applied"] == due, "a snapshot in the next term should be due"
    assert c.states()[slow]["term"] == 1, "the next term should not be persisted yet"
    assert c.snapshots(slow) == before
    c.kill(slow)
    c.boot(slow)
    assert c.states()[slow]["term"] == 1


@pytest.mark.parametrize("nth", [2, 3, 4])
def test_unreadable_snapshot_is_skipped(make, nth):
    c = make(1)
    write(c, 200)
    before = c.items(0)
    c.stop(0)
    newest = c.snapshots(0)[-1]
    c.nodes[0].disk.fail("read", nth, errno.EIO)  # the first read is of `meta`
    c.boot(0)
    assert converge(c) == before
    assert newest not in c.snapshots(0)
    write(c, 100)


def test_single_node_without_a_valid_snapshot_does_not_start(make):
    c = make(1)
    write(c, 200)
    c.stop(0)
    names = c.nodes[0].disk.names(SNAPSHOTS)
    for name in names:
        c.nodes[0].disk.flip(f"{SNAPSHOTS}/{name}", 8 * 4100)
    with pytest.raises(CorruptionError, match="nothing was changed"):
        c.boot(0)
    assert c.nodes[0].disk.names(SNAPSHOTS) == names
    for name in names:  # undo the corruption
        c.nodes[0].disk.flip(f"{SNAPSHOTS}/{name}", 8 * 4100)
    c.boot(0)
    converge(c)


@pytest.mark.parametrize("lost", ["log", "snapshot"])
def test_missing_log_or_snapshots_are_detected(make, lost):
    """Neither the log nor the snapshots alone contain the full state."""
    c = make(1)
    write(c, 205)
    c.stop(0)
    for name in c.nodes[0].disk.names(f"{PATH}/{lost}"):
        c.nodes[0].disk.remove(f"{PATH}/{lost}/{name}")
    with pytest.raises(CorruptionError, match="nothing was changed"):
        c.boot(0)


@STRATEGIES
def test_follower_behind_the_compacted_log_gets_a_snapshot(make, strategy):
    c = make(strategy=strategy)
    node = lagging_follower(c)
    c.boot(node)
    converge(c)
    assert c.nodes[node].driver.core.transfer.installed >= 1
    assert c.first(node) > 1
    write(c, 10, node=node)
    c.kill(node)
    c.boot(node)  # from the installed snapshot
    converge(c)


def test_log_that_conflicts_with_the_snapshot_is_discarded(make):
    """The node died after renaming the snapshot, but before replacing its log, which is longer than
    the snapshot and from another term."""
    c = make()
    old = c.leader()
    for i in range(3):
        if i != old:
            c.cut(old, i)
    for i in range(300):
        c.put(old, b"never", b"%d" % i)
    assert c.run_until(lambda: c.leader() != old, 5 * SECOND)
    leader = c.leader()
    write(c, 70, node=leader)
    c.run_for(SECOND)
    term = c.states()[leader]["term"]
    request = views.build_frame(VOTE, 0, term, struct.pack("<QQ", 0, 0))
    assert c.receive(old, leader, request) is None  # makes it adopt the term
    c.run_for(SECOND)
    c.kill(old)
    name = c.snapshots(leader)[-1]
    assert int(name[:16], 16) < 300
    c.nodes[old].disk.put(f"{SNAPSHOTS}/{name}", c.nodes[leader].disk.read(f"{SNAPSHOTS}/{name}"))
    c.heal()
    c.boot(old)
    assert any(
        "does not lead to the snapshot" in note for note in c.nodes[old].driver.core.warnings
    )
    assert b"never" not in converge(c)


@pytest.mark.parametrize("who", ["follower", "leader"])
def test_snapshot_transfer_resumes_after_a_restart(make, who):
    c = make()
    node, leader = miss_large_values(c, 3)
    [third] = {0, 1, 2} - {node, leader}
    assert c.first(leader) > 10
    c.kill(third)  # so that no other node can become leader
    c.boot(node)
    got = 0
    for _ in range(3):
        had = received(c, node)
        assert c.run_until(lambda had=had: received(c, node) > had, 20 * SECOND)
        victim = node if who == "follower" else leader
        counted = got + received(c, node)
        c.kill(victim)
        if victim == node:
            disk = c.nodes[node].disk
            [part] = [name for name in disk.names(SNAPSHOTS) if name.endswith(".part")]
            got = len(disk.read(f"{SNAPSHOTS}/{part}"))
            assert got - counted in (0, 256 << 10)  # a piece may be written, but not yet counted
        c.boot(victim)
    assert c.run_until(lambda: c.nodes[node].driver.core.transfer.installed, 20 * SECOND)
    c.boot(third)
    converge(c)
    assert c.nodes[node].driver.core.transfer.installed == 1
    size = len(c.nodes[node].disk.read(f"{SNAPSHOTS}/{c.snapshots(node)[0]}"))
    assert size > 1_800_000
    assert got + received(c, node) == size


def test_transfer_completes_although_new_snapshots_outpace_it(make):
    """Otherwise a slow link would never deliver one. The log after the snapshot is retained."""
    c = make()
    node, leader = miss_large_values(c, 6)
    c.boot(node)
    assert c.run_until(lambda: received(c, node), 10 * SECOND)
    before, freed = c.nodes[leader].driver.core.checkpoint.taken, c.nodes[leader].disk.freed
    c.delay_us = 40 * MS
    for n in range(200):
        puts = [c.put(leader, b"k%d" % i, b"%d" % n) for i in range(40)]
        assert c.run_until(lambda puts=puts: all(p.status == 0 for p in puts), 10 * SECOND)
        if c.nodes[node].driver.core.transfer.installed:
            break
    assert c.nodes[leader].driver.core.checkpoint.taken > before + 2
    assert c.nodes[node].driver.core.transfer.installed == 1
    converge(c)
    assert c.nodes[node].driver.core.transfer.installed == 1
    assert received(c, node) < 1.1 * 6 * 600_000
    c.run_for(5 * SECOND)
    assert c.nodes[leader].disk.freed == freed, "a step must not block on freeing a large file"


def test_transfer_restarts_if_the_new_leader_has_a_different_snapshot(make):
    c = make()
    node, leader = miss_large_values(c, 3)
    c.boot(node)
    c.delay_us = 20 * MS
    assert c.run_until(lambda: received(c, node), 10 * SECOND)
    c.kill(leader)  # a transfer of leadership would take longer than the rest of the snapshot
    assert c.run_until(lambda: c.leader() >= 0, 10 * SECOND)
    c.boot(leader)
    converge(c)
    assert c.nodes[node].driver.core.transfer.installed == 1
    size = len(c.nodes[node].disk.read(f"{SNAPSHOTS}/{c.snapshots(node)[-1]}"))
    assert received(c, node) > size, "the first transfer was abandoned"


def test_stale_snapshot_offer_does_not_roll_back_a_node(make):
    """The complete snapshot is on disk, but the log has already advanced past it."""
    c = make()
    node, leader, offers = lagging_follower(c), c.leader(), []

    def spy(_, to, data):
        while data and to == node:
            _, kind, _, _, body, used = views.check_frame(data)
            if kind == OFFER:
                offers.append((data[:used], body))
            data = data[used:]

    c.spy = spy
    c.boot(node)
    assert c.run_until(lambda: offers, 10 * SECOND)
    offer, body = offers[0]
    index = struct.unpack_from("<Q", body)[0]
    file = c.nodes[leader].disk.read(f"{SNAPSHOTS}/{index:016x}.snap")
    converge(c)
    c.nodes[node].disk.leave(f"{SNAPSHOTS}/{index:016x}.snap.part", file)
    assert c.receive(node, leader, offer) is None
    c.run_for(SECOND)
    write(c, 20, node=leader)
    converge(c)
    assert c.nodes[node].driver.core.transfer.installed == 1


def test_partial_files_of_other_snapshots_are_deleted(make):
    c = make()
    node = follower(c)
    c.kill(node)
    for name in ("0000000000000003.snap.part", "00000000000003e8.snap.part"):
        c.nodes[node].disk.put(f"{SNAPSHOTS}/{name}", b"x" * 5000)
    write(c, 200, node=c.leader())
    c.boot(node)
    converge(c)
    assert not [n for n in c.nodes[node].disk.names(SNAPSHOTS) if n.endswith(".part")]


def test_chunks_are_throttled_during_writes():
    idle = [(us, 7) for us in (1000, 1100, 1200)]
    busy = [(1300, 8), (3600, 9), (3700, 10), (6190, 11), (6200, 12)]
    assert views.served(idle + busy) == [True, True, True, False, False, True, False, True]


def test_chunk_requests_back_off(tmp_path):
    """On a slow link, every repeated request would deliver a duplicate chunk."""
    times = [0, *range(0, 70 * SECOND, SECOND)]
    seconds = [n for n in range(70) if views.asked(bytes(tmp_path), times)[n + 1]]
    assert seconds == [1, 3, 7, 15, 31, 61]


def test_single_node_retains_no_log_for_followers(make):
    c = make(1, snapshot_keep_bytes=1 << 30)
    write(c, 200)
    c.run_for(SECOND)
    write(c, 1)
    assert c.first(0) > 1


def test_unsynced_partial_file_is_synced_before_install(make):
    """All bytes had arrived before the kill, so no further write triggers a sync."""
    c = make()
    node, leader = follower(c), c.leader()
    c.kill(node)
    write(c, 200, node=leader)
    c.run_for(SECOND)
    name = c.snapshots(leader)[-1]
    c.nodes[node].disk.leave(
        f"{SNAPSHOTS}/{name}.part", c.nodes[leader].disk.read(f"{SNAPSHOTS}/{name}")
    )
    c.boot(node)
    assert c.run_until(lambda: c.nodes[node].driver.core.transfer.installed, 20 * SECOND)
    assert c.nodes[node].driver.core.transfer.received == 0
    c.kill(node, True)
    c.boot(node)
    assert not c.states()[node]["recovering"]
    converge(c)


def test_failed_write_of_a_partial_file_is_logged_and_retried(make):
    c = make()
    node = lagging_follower(c)
    c.boot(node)
    c.fail(node, "open", 1)
    notes = c.nodes[node].driver.core.warnings
    assert c.run_until(lambda: any("could not be written" in n for n in notes), 5 * SECOND)
    converge(c)


def test_corrupt_partial_file_is_fetched_again(make):
    c = make()
    node = lagging_follower(c)
    c.run_for(SECOND)
    c.at(c.now_us + 1, lambda: c.boot(node))

    def part():
        return [n for n in c.nodes[node].disk.names(SNAPSHOTS) if n.endswith(".part")]

    assert c.run_until(lambda: part() and c.nodes[node].driver.core.transfer.received, 20 * SECOND)
    c.nodes[node].disk.flip(f"{SNAPSHOTS}/{part()[0]}", 8 * 4200)
    assert c.run_until(lambda: not part(), 5 * SECOND), "the corrupt file should be deleted"
    assert not c.nodes[node].driver.core.transfer.installed
    assert c.run_until(lambda: c.nodes[node].driver.core.transfer.installed, 60 * SECOND)
    size = len(c.nodes[node].disk.read(f"{SNAPSHOTS}/{c.snapshots(node)[0]}"))
    assert c.nodes[node].driver.core.transfer.received > 1.5 * size
    converge(c)


def test_unreadable_partial_file_is_fetched_again(make):
    c = make()
    node, leader = lagging_follower(c), c.leader()
    c.run_for(SECOND)
    name, disk = c.snapshots(leader)[-1], c.nodes[node].disk
    disk.leave(f"{SNAPSHOTS}/{name}.part", c.nodes[leader].disk.read(f"{SNAPSHOTS}/{name}"))
    c.boot(node)
    dropped = disk.calls("drop")
    assert c.run_until(lambda: disk.calls("drop") > dropped, 20 * SECOND), "header was not read"
    c.fail(node, "read")
    assert c.run_until(lambda: c.nodes[node].driver.core.transfer.installed, 60 * SECOND)
    assert c.nodes[node].driver.core.transfer.received
    converge(c)


def test_loss_of_an_installed_snapshot_is_detected(make):
    """Nothing was written after the install, so only the file name records that it happened."""
    c = make()
    node = follower(c)
    c.stop(node)  # the hard state records the old log
    write(c, 200, node=c.leader())
    c.boot(node)
    assert c.run_until(lambda: c.nodes[node].driver.core.transfer.installed, 20 * SECOND)
    c.kill(node)
    for name in c.snapshots(node):
        c.damage_snapshot(node, name, 8 * 4100, True)
    assert c.nodes[node].disk.names(f"{PATH}/log")  # the old log, with valid watermarks
    c.boot(node)
    assert c.states()[node]["recovering"]
    converge(c)


def test_node_that_lost_its_only_snapshot_recovers_from_the_leader(make):
    c = make()
    node = lagging_follower(c)
    c.boot(node)
    converge(c)
    c.stop(node)
    for name in c.snapshots(node):
        c.damage_snapshot(node, name, 8 * 4100, True)
    c.boot(node)
    assert c.states()[node]["recovering"]
    converge(c)
    assert c.run_until(lambda: not c.states()[node]["recovering"], 150 * MS)  # a heartbeat
