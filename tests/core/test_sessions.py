"""Sessions: a write accepted by a surviving node is applied exactly once and gets a response."""

from __future__ import annotations

import struct

import pytest

from tests.core.clusters import converge, followers, wait_for
from tests.sim.views import build_frame, decode_command

MS, SECOND = 1000, 1_000_000
OK, MISSING, NOT_PROPOSED, UNKNOWN = 0, 1, 3, 4
FORWARD, REFUSED = 7, 8
STAMP = 1  # offset of session, sequence and floor within a command
STRATEGIES = pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])


@STRATEGIES
def test_leader_crash_is_transparent(make, strategy):
    """The leader is killed at every point of a write that a follower forwarded."""
    copies = 0
    for at_us in range(0, 12 * MS, 400):
        c = make(strategy=strategy, seed=at_us + 1)
        leader, node = c.leader(), followers(c)[0]
        writes = [c.put(node, b"k%d" % n, b"v%d.%d" % (at_us, n), 5 * SECOND) for n in range(3)]
        c.run_for(at_us)
        c.kill(leader)
        assert wait_for(c, *writes) == [OK] * 3
        c.boot(leader)
        copies += converge(c).copies
    assert copies  # some writes committed before the kill


@STRATEGIES
def test_deposed_leader_forwards_its_pending_writes(make, strategy):
    c = make(strategy=strategy)
    old = c.leader()
    c.cut(old, (old + 1) % 3)
    c.cut(old, (old + 2) % 3)
    write = c.put(old, b"k", b"v", 8 * SECOND)
    c.run_for(3 * SECOND)
    assert write.status < 0
    assert c.leader() != old
    c.heal()
    assert wait_for(c, write) == [OK]
    converge(c)


def test_broken_connection_is_transparent(make):
    c = make()
    leader, node = c.leader(), followers(c)[0]
    writes = []
    for i in range(30):
        writes.append(c.put(node, b"k", b"v%d" % i, 5 * SECOND))
        c.run_for(300)
        if i % 3 == 0:
            c.disconnect(leader, node)
    assert set(wait_for(c, *writes)) == {OK}
    assert converge(c).copies


def test_pending_write_is_completed_from_a_snapshot(make):
    """A partitioned follower learns the result of its own write from a snapshot."""
    c = make(snapshot_entries=5, snapshot_keep_bytes=0, segment_bytes=16 << 10)
    leader, node = c.leader(), followers(c)[0]
    c.cut(leader, node, both=False)
    write = c.put(node, b"k", b"v", 9 * SECOND)
    assert c.run_until(lambda: any(p and decode_command(p)[1] for _, p in c.commands()), SECOND)
    c.cut(leader, node)
    for i in followers(c)[1:]:
        c.cut(i, node)
    assert write.status < 0
    for i in range(60):
        wait_for(c, c.put(leader, b"more", b"%d" % i * 1000))
    c.disconnect(leader, node)  # drops the frames in flight
    before = c.counts.get("snapshot installed", 0)
    c.heal()
    assert wait_for(c, write) == [OK]
    assert c.counts["snapshot installed"] > before
    converge(c)


def forwarded(c, node, sequence, floor):
    """Forward the last session write to the leader again, with a new sequence number and floor."""
    payload = next(p for _, p in reversed(c.commands()) if decode_command(p)[1])
    session = struct.unpack_from("<Q", payload, STAMP)[0]
    command = (
        payload[:STAMP] + struct.pack("<QQQ", session, sequence, floor) + payload[STAMP + 24 :]
    )
    body = struct.pack("<II", 1, len(command)) + command
    return c.receive(
        c.leader(), node, build_frame(FORWARD, 0, c.states()[c.leader()]["term"], body)
    )


def test_duplicate_write_changes_nothing(make):
    c = make()
    node = followers(c)[0]
    assert wait_for(c, *[c.put(node, b"k", b"v%d" % i) for i in range(5)]) == [OK] * 5
    revision = c.states()[0]["revision"]
    sequence, floor = decode_command(c.commands()[-1][1])[2:4]
    for copy in ((sequence, floor), (sequence - 1, floor)):
        assert forwarded(c, node, *copy) is None
    assert c.run_until(c.settled, SECOND)
    assert {s["revision"] for s in c.states()} == {revision}
    assert forwarded(c, node, sequence + 1, sequence + 1) is None  # a new write is applied
    assert c.run_until(c.settled, SECOND)
    assert {s["revision"] for s in c.states()} == {revision + 1}
    assert forwarded(c, node, sequence + 9, sequence + 9) is None  # abandons all earlier ones
    assert c.run_until(c.settled, SECOND)
    assert forwarded(c, node, sequence + 5, floor) is None
    assert c.run_until(c.settled, SECOND)
    assert {s["revision"] for s in c.states()} == {revision + 2}


def test_invalid_sequence_numbers_are_rejected(make):
    c = make()
    node = followers(c)[0]
    wait_for(c, c.put(node, b"k", b"v"))
    c.strict = False
    for sequence, floor in ((1, 2), (5000, 1), (0, 1)):
        assert "not a valid command" in forwarded(c, node, sequence, floor)


def test_not_proposed_and_unknown(make):
    """A write that reached no leader is not proposed. One that may have has an unknown outcome."""
    c = make()
    leader = c.leader()
    one, two = followers(c)
    sent = c.put(one, b"k", b"sent", 2 * SECOND)
    c.run_for(200)  # the write is in flight
    c.kill(leader)
    c.kill(two)
    c.run_for(MS)
    never = c.put(one, b"k", b"never", 2 * SECOND)
    assert wait_for(c, sent, never) == [UNKNOWN, NOT_PROPOSED]
    c.boot(leader)
    c.boot(two)
    converge(c)


def test_only_rejected_writes_are_resent(make):
    c = make()
    node = followers(c)[0]
    leader = c.leader()
    c.cut(leader, node, False)  # it sees no commit, so all writes stay pending
    writes = [c.put(node, b"k", b"v%d" % i) for i in range(20)]
    c.run_for(100 * MS)
    sequence = decode_command(c.commands()[-20][1])[2]  # of the first write
    refusal = struct.pack("<IQ", 1, sequence)
    assert (
        c.receive(node, leader, build_frame(REFUSED, 0, c.states()[leader]["term"], refusal))
        is None
    )
    c.run_for(100 * MS)
    copies = [decode_command(p)[2] for _, p in c.commands() if p and decode_command(p)[1]]
    assert len(copies) == 21
    assert copies.count(sequence) == 2
    c.heal()
    assert wait_for(c, *writes) == [OK] * 20


def test_node_with_blocked_writes_does_not_busy_loop(make):
    c = make()
    leader = c.leader()
    for node in followers(c):
        c.cut(leader, node)
    for i in range(5000):  # more than a session allows in flight
        c.put(leader, b"k%d" % i, b"v")
    c.run_for(50 * MS)
    before = c.states()[leader]["counters"]["turns"]
    c.run_for(200 * MS)
    assert c.states()[leader]["counters"]["turns"] - before < 100


def test_reads_waiting_for_a_leader_are_batched(make):
    c = make()
    nodes = followers(c)
    c.kill(c.leader())
    reads = []
    for _ in range(100):
        reads += [c.get(node, b"k", 0) for node in nodes]
        c.run_for(MS)
    assert wait_for(c, *reads) == [MISSING] * 200
    assert 0 < c.cover()["frame: read"] < 10
