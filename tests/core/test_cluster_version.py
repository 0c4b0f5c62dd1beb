"""Raising the cluster version, and operations that require a higher version."""

from __future__ import annotations

import pytest

from tests.core.clusters import SECOND, converge, followers, wait_for, write

MS = 1000
OK, NOT_PROPOSED, NO_SPACE, NOT_UPGRADED = 0, 3, 7, 12


def restart(c, node, *, old=False):
    """Restart a node with the current version, or with an older release if `old` is true."""
    c.stop(node)
    c.nodes[node].old = old
    c.boot(node)
    assert c.run_until(c.settled, 10 * SECOND)


@pytest.fixture
def mixed(make):
    """Factory for three nodes, of which the given ones run an older release."""

    def build(*old, **options):
        c = make(settle=False, **options)
        for node in old:
            c.nodes[node].old = True
        c.start()
        assert c.run_until(c.settled, 5 * SECOND)
        return c

    return build


@pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])
def test_first_new_operation_raises_the_version(make, strategy):
    c = make(strategy=strategy)
    write(c, 5)
    assert [c.cluster_version(i) for i in range(3)] == [1] * 3
    requests = [c.rise(i) for i in range(3)]
    assert wait_for(c, *requests) == [OK] * 3
    assert max(x.ended_us - x.began_us for x in requests) < 150 * MS
    converge(c)
    assert [c.cluster_version(i) for i in range(3)] == [5] * 3
    assert c.counts["switch proposed"] == 1


def test_single_node_raises_the_version_immediately(make):
    c = make(nodes=1)
    assert wait_for(c, c.rise(0), within_us=100 * MS) == [OK]
    assert c.cluster_version(0) == 5


def test_older_node_blocks_the_upgrade_and_is_named(mixed):
    """This holds regardless of which node receives the request and which is the leader."""
    c = mixed(2)
    for new in (0, 2):
        if c.leader() != new:
            c.ask_hand_over(c.leader(), new + 1)
            assert c.run_until(lambda new=new: c.leader() == new and c.settled(), 5 * SECOND)
        for node in (0, 1):
            refused, put = c.rise(node), c.put(node, b"k", b"v%d%d" % (new, node))
            assert wait_for(c, refused, put) == [NOT_UPGRADED, OK]
            assert refused.ended_us - refused.began_us < 50 * MS
            assert c.lacking(node).endswith("node 3 runs an older version of dengine")
    assert "switch proposed" not in c.counts
    restart(c, 2)
    assert wait_for(c, c.rise(1), within_us=200 * MS) == [OK]
    converge(c)


def test_disconnected_node_blocks_the_upgrade(make):
    c = make()
    leader, (one, two) = c.leader(), followers(c)
    c.kill(two)
    assert c.run_until(lambda: two + 1 not in c.states()[leader]["connected"], SECOND)
    assert wait_for(c, c.rise(leader), c.rise(one)) == [NOT_UPGRADED] * 2
    for node in (leader, one):
        assert c.lacking(node).endswith(f"node {two + 1} is not connected")
    c.boot(two)
    assert c.run_until(c.settled, 5 * SECOND)
    assert wait_for(c, c.rise(one)) == [OK]


def test_older_learner_blocks_the_upgrade(make):
    c = make(spare=1)
    c.nodes[3].old = True
    c.boot(3)
    c.ask_change(c.leader(), "add", 3, promote=False)
    assert c.run_until(lambda: c.settled() and len(c.members(0)) == 4, 5 * SECOND)
    assert wait_for(c, c.rise(0)) == [NOT_UPGRADED]
    assert "node 4" in c.lacking(0)
    c.ask_change(c.leader(), "remove", 3)
    assert c.run_until(lambda: len(c.members(c.leader())) == 3 and c.settled(), 5 * SECOND)
    assert wait_for(c, c.rise(0)) == [OK]


def test_request_without_a_leader_fails_as_not_proposed(make):
    c = make()
    one, two = followers(c)
    c.kill(c.leader())
    c.kill(two)
    assert wait_for(c, c.rise(one, 300 * MS)) == [NOT_PROPOSED]


def test_version_can_be_raised_on_a_full_disk(make):
    """delete_range, which frees space, requires the higher version."""
    c = make(nodes=1, segment_bytes=16 << 10)
    c.fill(0, 0)
    assert c.run_until(lambda: wait_for(c, c.put(0, b"k", b"v" * 4000)) == [NO_SPACE], 5 * SECOND)
    assert wait_for(c, c.rise(0)) == [OK]


def test_older_nodes_are_rejected_after_the_upgrade(make):
    """This includes a node that was downgraded before the upgrade committed. Its data is
    unchanged."""
    c = make()
    leader, node = c.leader(), followers(c)[0]
    c.nodes[node].old = True  # the leader does not know yet
    assert wait_for(c, c.rise(leader)) == [OK]
    c.run_for(3 * SECOND)
    assert c.counts["older version refused"]
    assert c.counts["switch refused by an older version"]
    assert c.cluster_version(node) == 1
    assert c.items(node) == c.items(leader)
    restart(c, node)
    assert c.cluster_version(node) == 5
    converge(c)


def test_snapshots_preserve_the_version(make):
    """This holds both for an installed snapshot and for one loaded at startup."""
    c = make(snapshot_entries=10, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    node = followers(c)[0]
    assert wait_for(c, c.rise(node)) == [OK]
    c.kill(node)
    write(c, 60, node=c.leader(), size=2000)
    before = c.counts.get("snapshot installed", 0)
    c.boot(node)
    converge(c)
    assert c.counts["snapshot installed"] > before
    assert c.cluster_version(node) == 5
    for i in range(3):
        c.stop(i)
        c.boot(i)
        assert c.cluster_version(i) == 5
    converge(c)


def test_snapshot_format_follows_the_cluster_version(make):
    """Until the upgrade, older releases must be able to read snapshots."""
    c = make(nodes=1, snapshot_entries=5)
    for level in (1, 5):
        write(c, 12)
        c.run_for(SECOND)
        newest = c.nodes[0].disk.read(f"/node/snapshot/{c.snapshots(0)[-1]}")
        assert int.from_bytes(newest[8:12], "little") == level
        assert wait_for(c, c.rise(0)) == [OK]


def test_node_can_be_downgraded_until_the_upgrade(mixed):
    """Only the version from a node's most recent handshake counts."""
    c = mixed()
    restart(c, 2, old=True)
    assert wait_for(c, c.rise(0)) == [NOT_UPGRADED]
    assert "node 3 runs an older version" in c.lacking(0)
    restart(c, 2)
    assert wait_for(c, c.rise(0)) == [OK]


def test_only_values_above_1_mib_require_version_3(make):
    c = make(settle=False)
    c.nodes[2].old, c.nodes[2].old_version = True, 2
    c.start()
    assert c.run_until(c.settled, 5 * SECOND)
    largest = bytes(1 << 20)
    puts = c.put(0, b"k", largest), c.put(1, b"k", largest + b"!")
    assert wait_for(c, *puts) == [OK, NOT_UPGRADED]
    restart(c, 2)
    assert wait_for(c, c.put(1, b"k", largest + b"?")) == [OK]
    converge(c)
    assert [c.cluster_version(i) for i in range(3)] == [3] * 3
