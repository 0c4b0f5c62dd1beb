"""Simulated clusters under seeded load and faults, with invariants checked at every step.

To trace a failing seed, run `python -m tests.sim --seed N --trace`.
"""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from dengine._core.base.interfaces import Status
from dengine._core.inspect.reader import SEGMENT_DATA
from dengine._core.node import status
from dengine.errors import ConfigError, StorageError
from tests.core.clusters import followers, wait_for
from tests.sim import history
from tests.sim.checks import Violation
from tests.sim.plan import Fault, Plan, plan
from tests.sim.run import PAGE, Run, run
from tests.sim.views import build_frame, check_frame

FOUND = Path(__file__).parents[1] / "sim/found"
MS = 1000
SECOND = 1_000_000
LINEARIZABLE, LEASE, EVENTUAL = 0, 1, 2
VOTED, READ, GRANTED = 3, 9, 10  # frame types
POLICIES = (LINEARIZABLE, LEASE, EVENTUAL)
STRATEGIES = pytest.mark.parametrize("strategy", [0, 1], ids=["DiskFirst", "MemFirst"])


@pytest.mark.parametrize("path", sorted(FOUND.glob("*.json")), ids=lambda path: path.stem)
@pytest.mark.long
def test_regression_plans(path):
    run(Plan.loads(path.read_text()))


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3, 5, 7])
@STRATEGIES
def test_random_runs(nodes, strategy):
    base = 10_000 + 1000 * nodes + 100 * strategy
    for seed in range(base, base + (12 if nodes == 3 else 5)):
        run(seed, nodes=nodes, strategy=strategy, load_ms=4000)


def test_runs_are_deterministic():
    first, second = (run(99, nodes=3, load_ms=3000) for _ in range(2))
    assert first.cluster.digest == second.cluster.digest
    assert first.cluster.steps == second.cluster.steps
    assert run(98, nodes=3, load_ms=3000).cluster.digest != first.cluster.digest


@pytest.mark.long
def test_excessive_clock_drift_is_detected():
    """Leases are safe only while drift is below the margin to the minimum election timeout."""
    fast = 3_000_000  # ppm; followers become free to vote too early
    found = []
    for seed in range(40):
        if any("primary" in x or "stale" in x for x in found):
            break
        p = plan(seed, nodes=3, load_ms=4000)
        p.drift_ppm, p.mangle, p.standing = 0, [0.0] * 4, "none"
        p.faults = [Fault(at, "isolate leader", -1, 0, 900) for at in range(1500, 4000, 1000)]
        current = Run(p)
        for node in range(3):
            current.cluster.set_clock(node, 1_000_000, fast * (node != 0))
        try:
            current()
        except Violation as violation:
            found.append(str(violation))
        finally:
            current.close()
    assert any("primary" in x or "stale" in x for x in found), found


# --------------------------------------------------------------------------------- named scenarios
def primaries(cluster):
    states = enumerate(cluster.states())
    return [i for i, s in states if s and s["role"] == "leader" and s["lease_ms"]]


@STRATEGIES
def test_every_node_serves_writes_and_reads(make, strategy):
    c = make(strategy=strategy)
    puts = [c.put(i, b"k%d" % i, b"v%d" % i) for i in range(3)]
    assert wait_for(c, *puts) == [0, 0, 0]
    requests = [(i, j, p) for i in range(3) for j in range(3) for p in (LINEARIZABLE, LEASE)]
    reads = [c.get(i, b"k%d" % j, p) for i, j, p in requests]
    wait_for(c, *reads)
    assert [r.value for r in reads] == [b"v%d" % j for _, j, _ in requests]


@pytest.mark.parametrize("missing", [0, 1, 2])
def test_bootstrap_requires_all_initial_voters(make, missing):
    c = make(settle=False)
    c.start([i for i in range(3) if i != missing])
    c.run_for(10 * SECOND)
    assert c.leader() == -1
    assert c.checks.elections == 0
    c.boot(missing)
    assert c.run_until(c.settled, 3 * SECOND)


def test_wiped_voter_does_not_count_towards_quorum(make):
    """With one voter wiped and another down, nothing commits and no leader is elected."""
    c = make()
    leader, (wiped, down) = c.leader(), followers(c)
    for i in (wiped, down):
        c.kill(i)
    c.wipe(wiped)
    c.boot(wiped)
    write = c.put(leader, b"k", b"v", 3 * SECOND)
    assert wait_for(c, write) in ([3], [4])
    c.run_for(10 * SECOND)
    assert primaries(c) == []
    assert c.states()[wiped]["last"] == 0
    c.kill(leader)
    c.boot(leader)
    c.run_for(10 * SECOND)
    assert primaries(c) == []
    c.boot(down)
    assert c.run_until(lambda: primaries(c) != [], 3 * SECOND)
    assert wait_for(c, c.put(down, b"k2", b"v2")) == [0]


def test_empty_node_does_not_bootstrap_when_a_peer_has_a_log(make):
    c = make()
    wiped = followers(c)[0]
    c.kill(wiped)
    c.wipe(wiped)
    c.boot(wiped)
    c.run_for(5 * SECOND)
    assert c.states()[wiped]["connected"] != []
    assert c.states()[wiped]["role"] == "follower", "it must not start an election"


@STRATEGIES
def test_bootstrapped_cluster_restarts_with_a_majority(make, strategy):
    c = make(strategy=strategy)
    write = c.put(0, b"k", b"v")
    wait_for(c, write)
    for i in range(3):
        c.kill(i)
    c.boot(1)
    c.boot(2)
    read = c.get(1, b"k", LINEARIZABLE)
    assert wait_for(c, read) == [0]
    assert read.value == b"v"


def test_killed_leader_is_replaced_within_two_seconds(make):
    for seed in range(8):
        c = make(seed=seed)
        c.kill(c.leader())
        began = c.now_us
        c.run_for(50 * MS)  # a write sent to the dead leader would have an unknown outcome
        write = c.put(next(i for i in range(3) if c.nodes[i].alive), b"k", b"v")
        assert wait_for(c, write) == [0]
        assert c.now_us - began < 2 * SECOND


def test_only_eventual_reads_succeed_without_a_leader(make):
    c = make()
    one = followers(c)[0]
    for i in range(3):
        if i != one:
            c.kill(i)
    c.run_for(2 * SECOND)
    write = c.put(one, b"k", b"v", 1 * SECOND)
    reads = [c.get(one, b"k", policy, 1 * SECOND) for policy in POLICIES]
    assert wait_for(c, write, *reads) == [3, 5, 5, 1]
    assert c.now_us < 10 * SECOND


def test_partitioned_leader_stops_serving_when_its_lease_expires(make):
    c = make()
    old = c.leader()
    for i in followers(c):
        c.cut(old, i)
    c.run_for(520 * MS)
    assert primaries(c) == []
    assert c.run_until(lambda: primaries(c) not in ([], [old]), 2 * SECOND)
    stale = c.get(old, b"k", LEASE, 300 * MS)
    assert wait_for(c, stale) == [5]


def test_follower_cut_off_from_the_leader_causes_no_election(make):
    c = make()
    leader, (lost, _) = c.leader(), followers(c)
    c.cut(leader, lost)
    c.run_for(10 * SECOND)
    assert c.leader() == leader
    assert {s["term"] for s in c.states()} == {1}
    c.heal()
    assert c.run_until(c.settled, 3 * SECOND)


def test_rejoining_node_causes_no_election(make):
    c = make()
    leader, (lost, other) = c.leader(), followers(c)
    c.cut(leader, lost)
    c.cut(other, lost)
    c.run_for(20 * SECOND)
    c.heal()
    assert c.run_until(c.settled, 3 * SECOND)
    assert c.leader() == leader
    assert {s["term"] for s in c.states()} == {1}


def test_pause_causes_no_election(make):
    """After a pause, buffered input is processed before timers."""
    for seed in range(10):
        c = make(seed=seed)
        c.run_for(SECOND)  # so that no disk job completes during the pause
        slow = followers(c)[0]
        terms = {s["term"] for s in c.states()}
        for _ in range(3):
            c.pause(slow, 3 * SECOND)
            c.run_for(3 * SECOND - 1)
            for _ in range(300):
                c.step()
                assert c.states()[slow]["role"] == "follower", "it must not even start a pre-vote"
        assert {s["term"] for s in c.states()} == terms


def test_leader_with_a_stalled_disk_steps_down(make):
    c = make()
    slow = c.leader()
    c.stall(slow, 20 * SECOND)
    c.put(slow, b"k", b"v")
    assert c.run_until(lambda: c.leader() not in (-1, slow), 5 * SECOND)
    write = c.put(c.leader(), b"k2", b"v2")
    assert wait_for(c, write) == [0]


def test_stalled_disk_does_not_crash_a_node(make):
    """The term rises while nothing can be saved. The job queue must not overflow."""
    c = make()
    slow, other = followers(c)
    c.run_for(SECOND)
    c.stall(slow, 60 * SECOND)
    c.kill(c.leader())
    c.run_for(2 * SECOND)
    for term in range(100, 200):
        assert c.receive(slow, other, build_frame(VOTED, 0, term, b"")) is None
        c.run_for(1 * MS)
    assert c.nodes[slow].driver.core.raft.term == 199
    assert c.states()[slow]["term"] < 100  # an unsaved term is not reported


@STRATEGIES
def test_entries_are_not_written_before_their_term_is_persisted(make, strategy):
    """Otherwise a kill could leave entries of a term whose vote was lost, allowing a second
    vote."""
    c = make(nodes=5, strategy=strategy)
    slow = followers(c)[0]
    wait_for(c, c.put(slow, b"k", b"v"))
    c.stall(slow, 60 * SECOND)
    wait_for(c, c.put(c.leader(), b"k", b"v"))
    c.run_for(100 * MS)  # a sync is in progress, which delays saving the next term
    before = c.states()[slow]["last"]
    c.kill(c.leader())
    assert c.run_until(lambda: primaries(c) != [] and c.states()[slow]["last"] > before, 9 * SECOND)
    c.run_for(100 * MS)
    c.kill(slow)
    c.boot(slow)
    assert c.states()[slow]["term"] == 1
    assert c.states()[slow]["last"] <= before
    c.stall(slow, 0)
    c.boot(next(i for i in range(5) if not c.nodes[i].alive))
    assert c.run_until(c.settled, 5 * SECOND)


def test_both_copies_of_the_hard_state_match_when_idle(make):
    c = make()
    c.run_for(100_000)  # the save that follows the first commit
    for node in c.nodes:
        meta = node.disk.read("/node/meta")
        assert len(meta) == 2 * PAGE
        assert meta[:PAGE] == meta[PAGE:]


def test_failed_sync_at_startup_makes_the_next_start_recovering(make):
    """Unsynced data from the previous run may be lost, and the kernel reports that only once."""
    c = make()
    node = followers(c)[0]
    c.run_for(100_000)  # no save is in progress
    c.kill(node)
    c.nodes[node].disk.fail("sync", 2, errno.EIO)  # the first segment, after the hard state
    with pytest.raises(StorageError, match="the log could not be synced"):
        c.boot(node)
    c.boot(node)
    assert c.states()[node]["recovering"]


@pytest.mark.parametrize("strategy", [0, 1])
@pytest.mark.parametrize("memo", [True, False])
def test_failed_write_makes_the_next_start_recovering(make, strategy, memo):
    """An inline write may be the first call to see a disk failure, with no sync after it."""
    c = make(strategy=strategy)
    node, other = followers(c)
    c.run_for(200 * MS)  # no save is in progress
    if not memo:
        c.nodes[node].disk.keep_no_memo()
    c.fail(node, "write")
    c.put(other, b"k", b"v")
    assert c.run_until(lambda: not c.nodes[node].alive, SECOND)
    c.boot(node)
    assert c.states()[node]["recovering"]


def test_recovering_node_is_not_reported_as_a_replica(make):
    """It follows the leader, but may lack acknowledged writes."""
    c = make()
    node, other = followers(c)
    c.run_for(200 * MS)  # no save is in progress
    c.fail(node, "sync")
    c.put(other, b"k", b"v")
    assert c.run_until(lambda: not c.nodes[node].alive, SECOND)
    c.boot(node)
    c.stall(node, SECOND)  # it receives entries but cannot persist them
    c.put(other, b"k", b"w")
    c.run_for(500 * MS)
    state = c.states()[node]
    assert state["recovering"]
    assert state["leader"] == c.leader() + 1
    assert not status.is_replica(c.nodes[node].driver)
    c.run_for(3 * SECOND)
    assert not c.states()[node]["recovering"]
    assert status.is_replica(c.nodes[node].driver)


@pytest.mark.parametrize("wiped", [0, 1, 2])
def test_nodes_that_lost_their_logs_do_not_bootstrap_again(make, wiped):
    """The hard state records that a cluster existed. Wiped nodes cannot override that."""
    c = make()
    c.run_for(200 * MS)
    for node in range(3):
        c.stop(node)
        c.damage(node, 1, 1, 8 * SEGMENT_DATA)  # tells the checker that the log is lost
        for name in c.nodes[node].disk.names("/node/log"):
            c.nodes[node].disk.remove(f"/node/log/{name}")
    for node in range(wiped):
        c.wipe(node)
    c.start()
    c.run_for(5 * SECOND)
    assert c.leader() == -1
    assert [s["last"] for s in c.states()] == [0, 0, 0]
    assert [s["formed"] for s in c.states()] == [False] * 3


def test_minimum_election_timeout_is_fixed_at_bootstrap(make):
    """A follower's local configuration cannot shorten the timeout that the leader lease relies
    on."""
    c = make()
    node = followers(c)[0]
    c.kill(node)
    c.nodes[node].setup.min_timeout_ms -= 100
    with pytest.raises(ConfigError, match="the cluster was formed with 600"):
        c.boot(node)


@STRATEGIES
def test_node_catches_up_after_a_hundred_elections(make, strategy):
    c = make(strategy=strategy, segment_bytes=1 << 20)
    late = followers(c)[0]
    c.kill(late)
    others = [i for i in range(3) if i != late]
    for _ in range(100):
        for i in others:
            c.kill(i)
        for i in others:
            c.boot(i)
        assert c.run_until(lambda: primaries(c) != [], 20 * SECOND)
    c.boot(late)
    assert c.run_until(c.settled, 5 * SECOND)
    assert c.states()[late]["term"] > 64


@STRATEGIES
def test_catch_up_from_old_segments(make, strategy):
    """Entries in unmapped segments are read by a background thread."""
    c = make(strategy=strategy, segment_bytes=1 << 20)
    late = followers(c)[0]
    c.kill(late)
    for i in range(60):
        wait_for(c, c.put(c.leader(), b"k%d" % (i % 5), b"%d" % i + b"." * 200_000))
    c.boot(late)
    assert c.run_until(c.settled, 10 * SECOND)
    history.check(c.commands(), c.clients, c.configs())


@STRATEGIES
def test_large_write_after_a_thousand_small_ones(make, strategy):
    c = make(strategy=strategy)
    node = followers(c)[0]
    puts = [c.put(node, b"k%d" % i, b"%d" % i + b"." * 1000) for i in range(1030)]
    puts.append(c.put(node, b"large", b"x" * (1 << 20)))
    assert set(wait_for(c, *puts)) == {0}


def test_single_node_accepts_reads_before_its_election(make):
    c = make(nodes=1, settle=False)
    c.start()
    reads = [c.get(0, b"k", policy) for policy in POLICIES]
    assert wait_for(c, *reads, within_us=SECOND) == [1, 1, 1]


@STRATEGIES
def test_replayed_entry_does_not_complete_a_new_request(make, strategy):
    """The log may contain entries with the session and sequence numbers that a new process uses."""
    c = make(nodes=1, strategy=strategy)
    assert wait_for(c, c.put(0, b"k", b"old")) == [0]
    c.kill(0)
    c.boot(0)
    new = c.put(0, b"k", b"new")  # waits while the old write is replayed
    assert wait_for(c, new) == [0]
    assert new.revision == 2


@pytest.mark.parametrize("again", [False, True], ids=["connected", "connected again"])
def test_read_index_is_sent_only_on_the_requesting_connection(make, again):
    """A restarted process numbers its read requests from 1 again."""
    c = make()
    leader, node, granted = c.leader(), followers(c)[0], []

    def spy(sender, receiver, data):
        while data:
            _, kind, _, _, body, used = check_frame(data)
            if kind == GRANTED and (sender, receiver) == (leader, node):
                granted.append(body)
            data = data[used:]

    for i in followers(c):
        c.cut(leader, i, both=False)  # no round is confirmed
    c.spy = spy
    assert c.receive(leader, node, build_frame(READ, 0, 1, (77).to_bytes(8, "little"))) is None
    c.run_for(20 * MS)
    if again:
        c.disconnect(leader, node)
        c.run_for(50 * MS)
    c.heal(leader, node)  # the requester is the first to confirm
    assert c.run_until(lambda: node + 1 in c.states()[leader]["connected"], SECOND)
    c.run_for(200 * MS)
    assert c.leader() == leader
    assert len(granted) == (0 if again else 1)


def test_lease_read_waits_until_committed_entries_are_applied(make):
    """A new leader with an apply backlog must not serve stale state."""
    c = make()
    old, others = c.leader(), followers(c)
    for i in others:
        c.cut(i, old, both=False)  # the leader receives no acknowledgements
    for i in range(3000):
        c.put(old, b"k", b"%d" % i)
    c.run_for(100 * MS)
    c.kill(old)
    reads = []

    def applying():
        return [i for i in primaries(c) if c.states()[i]["applied"] < c.states()[i]["commit"]]

    assert c.run_until(applying, 5 * SECOND)
    while applying():
        reads += [c.get(i, b"k", LEASE) for i in applying()]
        c.step()
    assert set(wait_for(c, *reads)) == {0}
    assert {r.value for r in reads} == {b"2999"}


def test_requests_to_a_former_leader_do_not_busy_loop(make):
    c = make()
    old, (one, _) = c.leader(), followers(c)
    c.stall(old, 10 * SECOND)
    wait_for(c, c.put(old, b"k", b"v", 100 * MS))
    c.run_until(lambda: c.states()[old]["role"] != "leader", 5 * SECOND)
    before = c.frames
    c.put(one, b"k1", b"v1")
    c.get(one, b"k1", LINEARIZABLE)
    c.run_for(300 * MS)
    assert c.frames - before < 1000


def test_follower_without_a_leader_does_not_busy_loop(make):
    c = make()
    old = c.leader()
    for i in followers(c):
        c.cut(old, i)
    c.run_for(3 * SECOND)
    before = c.states()[old]["counters"]["turns"]
    c.run_for(1 * SECOND)
    assert c.states()[old]["counters"]["turns"] - before < 300


@pytest.mark.parametrize(("size", "status"), [(40, "MALFORMED"), (17 << 20, "TOO_LARGE")])
def test_invalid_command_is_rejected_before_it_is_appended(make, size, status):
    """This holds on every node."""
    c = make()
    c.run_for(SECOND)
    before = [state["last"] for state in c.states()]
    requests = [c.write(node, b"\x06" + b"\xff" * size) for node in range(3)]
    assert wait_for(c, *requests) == [Status[status]] * 3
    assert [state["last"] for state in c.states()] == before
