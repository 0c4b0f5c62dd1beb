"""Membership changes: adding, removing and replacing nodes safely.

"D" cites Ongaro's dissertation.
"""

from __future__ import annotations

import asyncio
import struct

import pytest

from dengine._core.node.peer import Peer
from dengine.errors import CorruptionError, RemovedError, RequestError, UnavailableError
from tests.core.clusters import SECOND, converge, followers, wait_for
from tests.sim import views
from tests.sim.nodes import PATH

HELLO, FORWARD, BYE, REGISTER = 1, 7, 12, 16
OUTDATED, REMOVED = 1, 2
NON_MEMBERS = 20
CLUSTER_VERSION = 5
UNKNOWN = 4
STRATEGIES = pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])


def voters(c):
    return sorted(i for i, role in c.members(c.leader()).items() if role == "voter")


def wait_for_voters(c, *nodes, within_us=30 * SECOND):
    """Run until exactly these nodes are the voters, and assert that their states match."""
    assert c.run_until(
        lambda: c.leader() >= 0 and voters(c) == list(nodes) and c.settled(), within_us
    ), (c.states(), c.members(c.leader()))
    states = [c.items(i) for i in nodes]
    assert all(s == states[0] for s in states)
    assert all(c.same_results(i, nodes[0]) for i in nodes)


def write(c, node, n, prefix=b"k"):
    puts = [c.put(node, b"%s%d" % (prefix, i), b"v%d" % i) for i in range(n)]
    assert wait_for(c, *puts) == [0] * n


@STRATEGIES
def test_grow_from_three_to_five_and_shrink_again(make, strategy):
    c = make(3, spare=2, strategy=strategy)
    write(c, 0, 50)
    for new in (3, 4):
        c.boot(new)
        c.ask_change(c.leader(), "add", new)
        wait_for_voters(c, *range(new + 1))
        write(c, new, 10, b"of %d " % new)
    for old in (4, 3):
        if c.leader() == old:
            c.ask_hand_over(old)
            assert c.run_until(lambda old=old: c.leader() not in (old, -1), 5 * SECOND)
        c.ask_change(c.leader(), "remove", old)
        wait_for_voters(c, *range(old))
        assert c.run_until(lambda old=old: not c.nodes[old].alive, 10 * SECOND), "it should stop"
    assert len(c.items(0)) == 70


@pytest.mark.long
@STRATEGIES
def test_grow_from_one_to_three_under_load(make, strategy):
    """Writes on a single node have no session, but need one once a learner is added."""
    c = make(1, spare=2, strategy=strategy)
    c.until_us = c.now_us + 20 * SECOND
    c.think_us = 1000
    c.load(5)
    c.run_for(SECOND)
    for new in (1, 2):
        c.boot(new)
        assert c.run_until(lambda new=new: c.change(c.leader(), "add", new), 5 * SECOND)
        assert c.run_until(lambda new=new: voters(c) == list(range(new + 1)), 20 * SECOND)
    c.run_for(20 * SECOND)
    wait_for_voters(c, 0, 1, 2)
    converge(c)
    c.kill(c.leader())
    assert c.run_until(lambda: c.leader() >= 0, 5 * SECOND), "two of three are a quorum"


@pytest.mark.parametrize("knows", [False, True])
def test_founder_of_a_grown_cluster_does_not_restart_as_a_single_node(make, knows):
    """Its configuration file lists no peers, and corruption may destroy the entries that do."""
    c = make(1, spare=2)
    write(c, 0, 30)
    for new in (1, 2):
        c.boot(new)
        assert c.run_until(lambda new=new: c.change(c.leader(), "add", new), 5 * SECOND)
        wait_for_voters(c, *range(new + 1))
    write(c, 0, 30)
    c.run_for(SECOND)
    c.stop(0)
    path = f"{PATH}/log/{1:016x}.seg"
    used = len(c.nodes[0].disk.read(path).rstrip(b"\0"))
    if knows:
        c.damage(0, c.states()[1]["last"], 1, 8 * (used - 20))
    else:
        c.damage(0, 10, 1, 8 * (3 * 4096 + 500))
    if not knows:
        with pytest.raises(CorruptionError, match="member replace"):
            c.boot(0)
        return
    c.boot(0)
    wait_for_voters(c, 0, 1, 2)


@STRATEGIES
def test_wiped_node_replaces_its_former_self(make, strategy):
    c = make(3, strategy=strategy)
    write(c, 0, 20)
    for old in range(3):
        if c.leader() == old:
            c.ask_hand_over(old)
            assert c.run_until(lambda old=old: c.leader() not in (old, -1), 5 * SECOND)
        c.kill(old)
        c.wipe(old)
        c.boot(old)
        assert c.run_until(lambda old=old: c.change(c.leader(), "replace", old), 5 * SECOND)
        wait_for_voters(c, 0, 1, 2)
        write(c, old, 10, b"of %d " % old)
    assert c.run_until(lambda: len(c.items(0)) == 50, SECOND)


def test_learner_is_not_promoted_before_it_catches_up(make):
    c = make(3, spare=1)
    write(c, 0, 20)
    c.boot(3)
    assert c.run_until(lambda: c.change(c.leader(), "add", 3), 5 * SECOND)
    assert c.run_until(lambda: c.seats(3), 5 * SECOND)
    c.kill(3)  # due for promotion, but its log is empty
    c.run_for(5 * SECOND)
    assert voters(c) == [0, 1, 2]
    c.boot(3)
    wait_for_voters(c, 0, 1, 2, 3)


def test_replaced_learner_stays_a_learner(make):
    c = make(3, spare=1)
    c.boot(3)
    assert c.run_until(lambda: c.change(c.leader(), "add", 3, promote=False), 5 * SECOND)
    write(c, 0, 10)
    c.kill(3)
    c.wipe(3)
    c.boot(3)
    assert c.run_until(lambda: c.change(c.leader(), "replace", 3), 5 * SECOND)
    assert c.run_until(lambda: c.seats(3) and c.items(3) == c.items(0), 20 * SECOND)
    c.run_for(SECOND)
    assert voters(c) == [0, 1, 2]


@pytest.mark.parametrize("leaver_lives", [True, False])
def test_joint_configuration_needs_both_majorities(make, leaver_lives):
    """Shrink four voters to three. The leader and the leaving node are a third of the new set and
    half of the old. The leader and a remaining node are a majority of the new, but half of the
    old."""
    c = make(3, spare=1)
    c.boot(3)
    c.ask_change(c.leader(), "add", 3)
    wait_for_voters(c, 0, 1, 2, 3)
    leader = c.leader()
    if leader == 3:
        c.ask_hand_over(3, 1)
        assert c.run_until(lambda: c.leader() == 0, 5 * SECOND)
        leader = 0
    others = [i for i in range(3) if i != leader]
    c.ask_change(leader, "remove", 3)
    dead = others if leaver_lives else [others[0], 3]
    for other in dead:
        c.kill(other)
    put = c.put(leader, b"k", b"v", 2 * SECOND)
    c.run_until(lambda: put.status >= 0, 3 * SECOND)
    assert put.status != 0
    for other in dead:
        c.boot(other)
    wait_until_removed(c, 3)


def wait_until_removed(c, gone):
    assert c.run_until(
        lambda: c.leader() >= 0 and gone not in c.members(c.leader()), 20 * SECOND
    ), c.states()


def test_leaving_node_is_elected_if_it_alone_has_the_final_configuration(make):
    """D 4.2.2: when the leader dies, the other logs are too short to win, yet a cluster of four
    must tolerate one failure."""
    c = make(4)
    write(c, 0, 5)
    leader = c.leader()
    leaver, *others = followers(c)
    c.ask_change(leader, "remove", leaver)
    assert c.run_until(lambda: leaver not in c.members(leader), SECOND)
    for other in others:
        c.cut(leader, other)
    assert c.run_until(lambda: leaver not in c.members(leaver), SECOND)
    c.kill(leader)
    assert c.members(others[0])[leaver] == c.members(others[1])[leaver] == "leaving"
    assert c.run_until(lambda: c.leader() in others, 20 * SECOND), c.states()
    write(c, others[0], 5)
    assert leaver not in c.members(others[0])
    c.heal()
    c.boot(leader)
    wait_for_voters(c, *(n for n in range(4) if n != leaver))


def test_truncated_configuration_is_reverted(make):
    """A partitioned leader appends it, and the next leader overwrites it."""
    c = make(3, spare=1)
    write(c, 0, 5)
    leader = c.leader()
    for other in followers(c)[:2]:
        c.cut(leader, other)
    c.ask_change(leader, "add", 3)
    assert 3 in c.members(leader)
    assert c.run_until(lambda: c.leader() not in (leader, -1), 10 * SECOND)
    write(c, c.leader(), 5)
    c.heal()
    assert c.run_until(lambda: 3 not in c.members(leader), 10 * SECOND)
    wait_for_voters(c, 0, 1, 2)


def test_new_leader_rejects_changes_until_its_no_op_commits(make):
    """The erratum to D 4.1: otherwise two configurations with disjoint quorums could be active."""
    c = make(3, spare=1)
    old = c.leader()
    c.kill(old)
    assert c.run_until(lambda: c.leader() not in (old, -1), 5 * SECOND)
    with pytest.raises(UnavailableError, match="just become leader"):
        c.ask_change(c.leader(), "add", 3)


def test_returning_node_accepts_a_leader_that_was_replaced_meanwhile(make):
    """It knows the leader's id only with an older incarnation."""
    c = make(5, seed=11)
    write(c, 0, 10)
    away, new, *_ = followers(c)
    c.kill(away)
    c.kill(new)
    c.wipe(new)
    c.boot(new)
    assert c.run_until(lambda: c.change(c.leader(), "replace", new), 5 * SECOND)
    assert c.run_until(lambda: len(voters(c)) == 5 and c.seats(new), 20 * SECOND)
    c.run_for(2 * SECOND)  # until the others have connected to it
    c.ask_hand_over(c.leader(), new + 1)
    assert c.run_until(lambda: c.leader() == new, 5 * SECOND)
    write(c, new, 10)
    c.boot(away)
    wait_for_voters(c, 0, 1, 2, 3, 4)


def test_lagging_member_accepts_a_peer_replaced_while_connected(make):
    """Its only connection began with a handshake from the wiped, not yet admitted node."""
    c = make(5)
    write(c, 0, 10)
    lags, new, *others = followers(c)
    for other in (c.leader(), *others):
        c.cut(lags, other)
    c.kill(new)
    c.wipe(new)
    c.boot(new)
    assert c.run_until(lambda: c.change(c.leader(), "replace", new), 5 * SECOND)
    assert c.run_until(lambda: len(voters(c)) == 5 and c.seats(new), 20 * SECOND)
    c.run_for(SECOND)  # lets the joint configuration complete
    for other in others:
        c.kill(other)
    assert c.run_until(lambda: c.leader() == new, 20 * SECOND), c.states()
    write(c, new, 10)


def test_removed_node_loses_its_session_and_cannot_register_another(make):
    c = make(4)
    write(c, 3, 5)
    leader = c.leader()
    if leader == 3:
        c.ask_hand_over(3)
        assert c.run_until(lambda: c.leader() not in (3, -1), 5 * SECOND)
        leader = c.leader()
    incarnation = c.nodes[3].setup.incarnation
    c.kill(3)
    c.ask_change(leader, "remove", 3)
    wait_until_removed(c, 3)
    assert c.run_until(c.settled, 5 * SECOND)
    assert c.with_sessions(leader) == [0, 1, 2]
    command = struct.pack("<BQQQQQQ", REGISTER, 0, 0, 0, 4, incarnation, 77)
    slot = c.visit(leader, 3)  # sent just before it learned of its removal
    assert (
        c.receive(
            leader,
            slot,
            views.build_frame(
                FORWARD,
                0,
                c.states()[leader]["term"],
                struct.pack("<II", 1, len(command)) + command,
            ),
        )
        is None
    )
    write(c, leader, 5)
    assert c.with_sessions(leader) == [0, 1, 2]
    wait_for_voters(c, 0, 1, 2)


def test_one_change_at_a_time(make):
    c = make(3, spare=2)
    leader = c.leader()
    c.boot(3)
    c.ask_change(leader, "add", 3)
    with pytest.raises(UnavailableError, match="in progress"):
        c.ask_change(leader, "add", 4)
    with pytest.raises(UnavailableError, match=f"request to node {leader + 1}"):
        c.ask_change(followers(c)[0], "add", 4)
    wait_for_voters(c, 0, 1, 2, 3)


@pytest.mark.parametrize(
    ("what", "node", "why"),
    [
        ("add", 1, "already a member"),
        ("promote", 1, "already a voter"),
        ("promote", 3, "not a member"),
        ("remove", 3, "not a member"),
        ("replace", 3, "not a member"),
        ("replace", 1, "with its original directory"),
        ("praise", 1, "unknown membership change"),
    ],
)
def test_invalid_changes_are_rejected(make, what, node, why):
    c = make(3, spare=1)
    if c.leader() == 1:
        c.ask_hand_over(1)
        assert c.run_until(lambda: c.leader() not in (1, -1) and c.settled(), 5 * SECOND)
    before = c.members(c.leader())
    with pytest.raises(RequestError, match=why):
        c.ask_change(c.leader(), what, node)
    assert c.members(c.leader()) == before


def test_removal_is_rejected_if_it_would_lose_quorum(make):
    c = make(3)
    leader = c.leader()
    a, b = followers(c)
    c.kill(a)
    c.run_for(SECOND)
    with pytest.raises(UnavailableError, match="no majority"):
        c.ask_change(leader, "remove", b)


def test_learner_is_promoted_only_on_request(make):
    c = make(3, spare=1)
    c.boot(3)
    c.ask_change(c.leader(), "add", 3, promote=False)
    c.run_for(3 * SECOND)
    assert c.members(c.leader())[3] == "learner"
    write(c, 3, 5)
    assert c.run_until(lambda: c.change(c.leader(), "promote", 3), 5 * SECOND)
    wait_for_voters(c, 0, 1, 2, 3)


def test_old_directory_of_a_replaced_node_cannot_rejoin(make):
    """The node learns that it was replaced, and stops."""
    c = make(3)
    write(c, 0, 10)
    old = followers(c)[0]
    c.kill(old)
    disk, incarnation = c.nodes[old].disk, c.nodes[old].setup.incarnation
    c.wipe(old)
    c.boot(old)
    leader = c.leader()
    assert c.run_until(lambda: c.change(leader, "replace", old), 5 * SECOND)
    wait_for_voters(c, 0, 1, 2)
    c.kill(old)
    c.put_back(old, disk, incarnation)
    c.boot(old)
    assert c.run_until(lambda: not c.nodes[old].alive, 5 * SECOND)


@pytest.mark.parametrize("lives", [True, False])
def test_removed_directory_can_rejoin_when_its_id_is_added_again(make, lives):
    """The node was partitioned meanwhile. It rejoins with a new session, and its in-flight write
    has an unknown outcome."""
    c = make(4)
    write(c, 0, 10)
    old, *others = followers(c)
    write(c, old, 10)
    for other in (c.leader(), *others):
        c.cut(old, other)
    lost = c.put(old, b"k", b"never")
    if not lives:
        c.kill(old)
    c.ask_change(c.leader(), "remove", old)
    wait_until_removed(c, old)
    assert c.run_until(lambda: c.change(c.leader(), "add", old), 5 * SECOND)
    c.run_for(SECOND)
    c.heal()
    if not lives:
        c.boot(old)
    wait_for_voters(c, 0, 1, 2, 3)
    assert not lives or wait_for(c, lost) == [UNKNOWN]
    write(c, old, 10)


def test_node_joins_after_its_admission_was_truncated(make):
    """The next leader overwrites that entry and changes the membership. The node was never a
    member, so it must not conclude that it was removed."""
    c = make(3, spare=2)
    leader, (a, b) = c.leader(), followers(c)[:2]
    c.ask_change(leader, "add", 3)
    c.run_for(SECOND)
    for other in (a, b):
        c.cut(leader, other)
        c.cut(3, other)
    c.boot(3)
    assert c.run_until(lambda: c.leader() in (a, b), 10 * SECOND)
    assert c.states()[3]["last"], "it should have the entry that admits it"
    assert c.run_until(lambda: c.change(c.leader(), "add", 4), SECOND)
    c.run_for(SECOND)
    c.heal()
    assert c.run_until(lambda: voters(c) == [0, 1, 2, 3], 20 * SECOND)
    write(c, 3, 5)


def test_power_failure_cannot_lose_the_addition_of_a_voter(make):
    """Otherwise a MemFirst node would be the sole voter again and elect itself."""
    c = make(1, spare=1, strategy=1, threshold=1000, interval_us=150_000)
    c.boot(1)
    c.ask_change(0, "add", 1)
    assert c.run_until(lambda: voters(c) == [0, 1], 20 * SECOND)
    puts = [c.put(0, b"k%d" % i, b"v") for i in range(5)]
    assert wait_for(c, *puts) == [0] * 5
    c.kill(0, True)
    c.boot(0)
    wait_for_voters(c, 0, 1)
    assert len(c.items(0)) == 5


class FakeTransport(asyncio.Transport):
    """A fake incoming connection that records what the node writes."""

    def __init__(self):
        super().__init__()
        self.written = b""
        self.open = True

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def write(self, data):
        self.written += data

    def close(self):
        self.open = False

    abort = close


def connect(c, node):
    """Open a connection to `node` without a handshake. Return the peer and its transport."""
    peer = Peer(c.nodes[node].driver, 0, lambda *_: None, lambda *_: None, lambda _: None)
    wire = FakeTransport()
    peer.connection_made(wire)
    return peer, wire


@pytest.mark.parametrize("flag", [OUTDATED, REMOVED])
def test_non_member_cannot_evict_a_member(make, flag):
    c = make(3)
    for node in range(3):
        peer, wire = connect(c, node)
        peer.data_received(views.build_frame(BYE, flag, 0, struct.pack("<Q", 1_000_000) + b"go"))
        assert not wire.open
    c.run_for(SECOND)
    assert all(c.failed(node) is None for node in range(3))
    write(c, 0, 5)


@pytest.mark.parametrize(("config", "obeyed"), [(1, False), (1_000_000, True), (None, False)])
def test_lagging_member_cannot_evict_a_member(make, config, obeyed):
    """A removal notice is ignored if its configuration is older than the one that added the
    node."""
    c = make(3)
    c.kill(1)
    c.run_for(50_000)
    peer, wire = connect(c, 0)
    other = c.nodes[1].setup
    peer.data_received(
        views.build_frame(
            HELLO,
            0,
            CLUSTER_VERSION,
            struct.pack("<HQQQQQQQQ", 1, other.cluster, 2, other.incarnation, 1, 9, 10**6, 1, 1),
        )
    )
    assert peer.up
    peer.data_received(
        views.build_frame(
            BYE, REMOVED, 0, b"go" if config is None else struct.pack("<Q", config) + b"go"
        )
    )
    assert not wire.open
    assert isinstance(c.failed(0), RemovedError) == obeyed


def test_non_members_cannot_exhaust_the_peer_slots(make):
    """They claim to know a later configuration, as a new member would."""
    c = make(3, spare=1)
    cluster = c.nodes[0].setup.cluster
    opened = []
    for node in range(3):
        for n in range(NON_MEMBERS):
            peer, wire = connect(c, node)
            peer.data_received(
                views.build_frame(
                    HELLO,
                    0,
                    CLUSTER_VERSION,
                    struct.pack("<HQQQQQQQQ", 1, cluster, 100 + n, 7, node + 1, 0, 1, 1, 1_000_000),
                )
            )
            opened.append((peer, wire))
    assert sum(peer.up for peer, _ in opened) == 3 * 13, "every free slot is taken"
    c.boot(3)
    c.ask_change(c.leader(), "add", 3)
    assert sum(wire.open for _, wire in opened) >= 3 * 12, "only one is evicted"
    wait_for_voters(c, 0, 1, 2, 3)
    write(c, 3, 5)


def test_removed_directory_is_not_mistaken_for_its_successor(make):
    """The leader has not yet noticed that the old connection is dead."""
    c = make(3, spare=1)
    leader = c.leader()
    peer, wire = connect(c, leader)
    peer.data_received(
        views.build_frame(
            HELLO,
            0,
            CLUSTER_VERSION,
            struct.pack(
                "<HQQQQQQQQ", 1, c.nodes[0].setup.cluster, 4, 7, leader + 1, 9, 1, 1, 1_000_000
            ),
        )
    )
    assert peer.up
    c.ask_change(leader, "add", 3)
    assert not wire.open
    c.run_for(SECOND)
    c.boot(3)
    wait_for_voters(c, 0, 1, 2, 3)
