"""A node of another cluster with the same cluster ID and node ID gets nothing, and changes nothing.

Nodes are indexes here, so node 0 has the ID 1. It leads in both clusters.
"""

import struct

import pytest

from dengine._core.node import status
from tests.sim import history
from tests.sim.neighbor import Neighbors
from tests.sim.views import build_frame

SECOND = 1_000_000
HELLO, FORWARD, REFUSED, READ, GRANTED, PING, BYE, NAMED = 1, 7, 8, 9, 10, 11, 12, 17
REMOVED = 2
LINEARIZABLE = 0


@pytest.fixture
def pair(make):
    clusters = [make(seed=seed, cluster=7, spare=1) for seed in (1, 2)]
    for c in clusters:
        lead(c, 0)
    return Neighbors(*clusters)


def lead(c, node):
    c.hand_over(c.leader(), node + 1)
    assert c.run_until(lambda: c.leader() == node and c.settled(), 5 * SECOND)


def change(c, what, node):
    c.ask_change(c.leader(), what, node)
    c.run_for(3 * SECOND)


def frames(data):
    while data:
        size = 4 + int.from_bytes(data[:4], "little")
        yield data[:size]
        data = data[size:]


def kinds(end):
    return {frame[8] for frame in frames(end.sent)} - {PING}


def meet(pair, ours, theirs):
    """Connect two nodes, each of which has lost the namesake of the other."""
    pair.first.kill(theirs)
    pair.second.kill(ours)
    pair.first.run_for(20_000)
    there, back = pair.dial(pair.first, ours, theirs)
    pair.first.run_for(20_000)
    assert (there.peer.up, back.peer.up) == (True, True)
    return there, back


def test_removal_is_only_logged(pair):
    there, back = meet(pair, 1, 2)
    back.write(build_frame(BYE, REMOVED, 0, struct.pack("<Q", 99)))
    pair.first.run_for(SECOND)
    assert pair.first.nodes[1].alive
    [reason] = there.reasons
    assert "may belong to another cluster" in reason
    assert "delete" not in reason


def test_follower_sends_no_request_to_the_namesake_of_its_leader(pair):
    there, _ = meet(pair, 1, 0)
    pair.first.kill(2)
    pair.first.put(1, b"k", b"v")
    pair.first.get(1, b"k", LINEARIZABLE)
    pair.first.run_for(3 * SECOND)  # it campaigns too
    assert kinds(there) == {HELLO, NAMED}


def test_leader_sends_no_entries_to_a_peer_that_claims_a_newer_configuration(pair):
    pair.second.boot(3)
    change(pair.second, "add", 3)
    there, back = pair.dial(pair.second, 3, 0)
    there.receive_from = lambda _: None  # it would report a removal, and hang up
    pair.first.run_for(SECOND)
    assert back.peer.up
    assert kinds(back) == {HELLO, NAMED}


def test_leader_serves_no_stranger(pair):
    """Release 0.7 forwards to whoever has its leader's ID."""
    sent = []
    pair.second.spy = lambda sender, _, data: sender == 1 and sent.extend(frames(data))
    pair.second.put(1, b"k", b"v")
    pair.second.get(1, b"k", LINEARIZABLE)
    pair.first.run_for(SECOND)
    there, back = meet(pair, 0, 1)
    last = pair.first.states()[0]["last"]
    back.write(b"".join(frame for frame in sent if frame[8] in (FORWARD, READ)))
    pair.first.run_for(SECOND)
    assert pair.first.states()[0]["last"] == last
    assert REFUSED in kinds(there)
    assert [frame[-8:] for frame in frames(there.sent) if frame[8] == GRANTED] == [bytes(8)]


def test_follower_takes_no_read_index_from_a_stranger(pair):
    c, sent = pair.first, []
    _, back = meet(pair, 1, 2)
    c.pause(0, SECOND)
    c.spy = lambda sender, _, data: sender == 1 and sent.extend(frames(data))
    read = c.get(1, b"k", LINEARIZABLE)
    c.run_for(20_000)
    [ticket] = [frame[-8:] for frame in sent if frame[8] == READ]
    back.write(build_frame(GRANTED, 0, 1, ticket + struct.pack("<Q", 1)))
    c.run_for(100_000)
    assert read.status < 0


def test_learner_with_foreign_data_is_not_bound(pair):
    c = pair.first
    change(c, "remove", 2)
    change(c, "add", 2)
    pair.second.kill(0)
    c.run_for(20_000)
    there, _ = pair.dial(c, 0, 2)
    c.run_for(SECOND)
    assert 3 not in status.report(c.nodes[0].driver)["incarnations"]
    assert kinds(there) == {HELLO, NAMED}
    assert "first check its address" in c.nodes[0].driver.core.warnings[-1]


def test_former_member_is_added_again_with_its_data(pair):
    c = pair.first
    c.stop(2)
    change(c, "remove", 2)
    change(c, "add", 2)
    c.boot(2)
    write = c.put(0, b"k", b"v")
    assert c.run_until(c.settled, 5 * SECOND)
    assert (write.status, c.members(0)[2], c.items(2)) == (history.OK, "voter", c.items(0))
