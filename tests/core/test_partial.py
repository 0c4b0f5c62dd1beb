"""Partial network partitions: which leave the cluster available, and which must not.

See also "There is no leader" in docs/troubleshooting.md.
"""

from __future__ import annotations

import itertools

import pytest

from tests.core.clusters import SECOND


def is_available(c, within_us=15 * SECOND):
    """Return whether some node acknowledges a write in time."""
    began = c.now_us
    while c.now_us < began + within_us:
        leader = c.leader()
        if leader >= 0:
            put = c.put(leader, b"k", b"v", SECOND)
            if c.run_until(lambda put=put: put.status >= 0, 2 * SECOND) and put.status == 0:
                return True
        c.run_for(SECOND // 5)
    return False


def is_stable(c):
    """Assert that the cluster is available, and return whether its leader then stays the same."""
    assert is_available(c)
    leader, term = c.leader(), c.states()[c.leader()]["term"]
    c.run_for(10 * SECOND)
    return is_available(c) and (c.leader(), c.states()[c.leader()]["term"]) == (leader, term)


def connect_only(c, pairs):
    """Cut all links except these, in both directions."""
    for a, b in itertools.combinations(range(len(c.nodes)), 2):
        if (a, b) not in pairs and (b, a) not in pairs:
            c.cut(a, b)


def rotated(c, first):
    """Return the nodes in cyclic order, starting with `first`."""
    return [(first + i) % len(c.nodes) for i in range(len(c.nodes))]


def settle(c):
    assert c.run_until(c.settled, 10 * SECOND)


@pytest.mark.parametrize("both", [True, False], ids=["both ways", "one way"])
def test_leader_cut_off_from_one_follower_stays_leader(make, both):
    for order in (1, -1):
        c = make(3)
        leader = c.leader()
        pair = (leader, (leader + 1) % 3)[::order]
        c.cut(*pair, both=both)
        term = c.states()[leader]["term"]
        assert is_stable(c)
        assert c.states()[leader]["term"] == term, "the follower must not cause an election"


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("deaf", [True, False], ids=["inbound cut", "outbound cut"])
def test_leader_partitioned_in_one_direction_is_replaced(make, nodes, deaf):
    c = make(nodes)
    leader = c.leader()
    for other in range(nodes):
        if other != leader:
            c.cut(*((other, leader) if deaf else (leader, other)), both=False)
    assert c.run_until(lambda: c.leader() not in (leader, -1), 15 * SECOND)
    assert is_stable(c)


def test_ring_of_five_has_a_leader(make):
    """Each node and its two neighbours form a majority."""
    c = make(5)
    settle(c)
    a, b, d, e, f = rotated(c, c.leader())
    connect_only(c, {(a, b), (b, d), (d, e), (e, f), (f, a)})
    assert is_stable(c)


def test_two_halves_with_a_bridge_have_a_leader(make):
    """One of five nodes is connected to all others, but the two halves cannot reach each other."""
    c = make(5)
    settle(c)
    a, b, bridge, d, e = rotated(c, c.leader())
    connect_only(c, {(a, b), (d, e)} | {(bridge, i) for i in (a, b, d, e)})
    assert is_stable(c)


def test_hub_of_a_star_becomes_leader(make):
    """The other nodes reach only the hub. The leader is one of them, and steps down."""
    c = make(5)
    settle(c)
    leader, hub, *others = rotated(c, c.leader())
    connect_only(c, {(hub, i) for i in (leader, *others)})
    assert c.run_until(lambda: c.leader() == hub, 15 * SECOND)
    assert is_stable(c)


def test_star_is_unavailable_if_its_hub_lacks_a_committed_entry(make):
    """The hub cannot win an election, and no other node reaches a majority."""
    c = make(5)
    leader, hub, *others = rotated(c, c.leader())
    settle(c)
    for node in (hub, others[0]):  # these stay up but receive no new entries
        c.cut(leader, node)
    assert is_available(c)
    connect_only(c, {(hub, i) for i in (leader, *others)})
    c.heal(hub, others[0])
    c.run_for(5 * SECOND)
    assert not is_available(c)
    c.heal()
    assert is_available(c)


def test_pairs_without_a_majority_are_unavailable(make):
    c = make(5)
    settle(c)
    a, b, d, e, _ = rotated(c, c.leader())
    connect_only(c, {(a, b), (d, e)})
    c.run_for(5 * SECOND)
    assert not is_available(c)
    c.heal()
    assert is_available(c)
