"""Transitions between a single-node cluster and a larger one."""

from __future__ import annotations

from tests.core.clusters import SECOND, wait_for, write
from tests.sim.nodes import PATH

MS = 1000


def grow(c):
    """Add nodes 1 and 2 as voters."""
    for new in (1, 2):
        c.boot(new)
        assert c.run_until(lambda new=new: c.change(c.leader(), "add", new), 5 * SECOND)
        assert c.run_until(
            lambda new=new: c.members(0).get(new) == "voter" and c.settled(), 20 * SECOND
        )


def replace_founder(c):
    """Wipe the founding node and replace it."""
    c.kill(0)
    c.wipe(0)
    c.boot(0)
    assert c.run_until(lambda: c.leader() > 0 and c.change(c.leader(), "replace", 0), 10 * SECOND)
    assert c.run_until(lambda: c.seats(0) and c.settled(), 20 * SECOND), c.states()


def test_leader_that_removes_itself_has_no_lease(stage):
    """The remaining sole voter elects itself at startup without waiting for any lease to expire."""
    c = stage(2)
    c.ask_change(0, "remove", 1)
    assert c.run_until(lambda: c.members(1).get(1) == "leaving", SECOND)
    c.kill(0)
    c.boot(0)
    c.time_out(1)
    assert c.run_until(lambda: c.leader() == 1, 5 * SECOND)
    assert c.run_until(lambda: 1 not in c.members(1), 5 * SECOND)
    c.hold(0, 1)
    assert c.run_until(lambda: 1 not in c.members(0), SECOND)
    c.run_for(5 * MS)
    c.kill(0)
    c.boot(0)
    assert c.run_until(lambda: c.primary(0), 100 * MS), "the sole voter should get a lease"


def test_reads_do_not_wait_for_a_removed_voter(stage):
    c = stage(2)
    write(c, 5)
    c.ask_change(0, "remove", 1)
    reads = []
    while 1 in c.members(0):
        reads.append(c.get(0, b"k1", 0))
        c.run_for(MS // 10)
    c.hold(1, 0)
    assert wait_for(c, *reads, within_us=10 * MS) == [0] * len(reads)


def test_replaced_founder_does_not_restart_as_a_single_node(stage):
    """The first configuration in its log has its id, but with the old incarnation."""
    c = stage(1, spare=2)
    write(c, 40, size=200_000)
    grow(c)
    c.kill(0)
    c.wipe(0)
    c.boot(0)
    assert c.run_until(lambda: c.leader() > 0 and c.change(c.leader(), "replace", 0), 10 * SECOND)
    for _ in range(12):  # sometimes it has only the first entries
        c.run_for(20 * MS)
        c.kill(0)
        c.boot(0)
    assert c.run_until(c.settled, 10 * SECOND)
    assert c.items(0) == c.items(1)


def test_replaced_founder_recovers_from_a_corrupt_log(stage):
    c = stage(1, spare=2)
    write(c, 30)
    grow(c)
    replace_founder(c)
    write(c, 5, node=1)
    assert c.run_until(c.settled, 10 * SECOND)
    c.stop(0)
    c.damage(0, 3, 1, 8 * (3 * 4096 + 500))
    assert f"{1:016x}.seg" in c.nodes[0].disk.names(f"{PATH}/log")
    c.boot(0)
    assert c.run_until(c.settled, 10 * SECOND)
    assert c.items(0) == c.items(1)
