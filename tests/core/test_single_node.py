"""The only voter there is: a founder, whoever is left when the others are gone, and what each may
still believe."""
from __future__ import annotations

from tests.core.clusters import SECOND, done, write
from tests.sim.nodes import PATH

MS = 1000


def grown(c):
    """Nodes 1 and 2 become voters beside the founder."""
    for new in (1, 2):
        c.boot(new)
        assert c.run_until(lambda new=new: c.change(c.leader(), "add", new), 5 * SECOND)
        assert c.run_until(lambda new=new: c.members(0).get(new) == "voter" and c.settled(),
                           20 * SECOND)


def replaced(c):
    """The founder comes back with an empty directory."""
    c.kill(0)
    c.wipe(0)
    c.boot(0)
    assert c.run_until(lambda: c.leader() > 0 and c.change(c.leader(), "replace", 0), 10 * SECOND)
    assert c.run_until(lambda: c.seats(0) and c.settled(), 20 * SECOND), c.states()


def test_who_leaves_itself_out_has_no_lease(stage):
    """The only voter that stays asks nobody when it starts, and waits for nobody's lease."""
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
    assert c.run_until(lambda: c.primary(0), 100 * MS), "and the simulator looks at both"


def test_reads_do_not_wait_for_an_echo_of_who_is_out(stage):
    c = stage(2)
    write(c, 5)
    c.ask_change(0, "remove", 1)
    reads = []
    while 1 in c.members(0):
        reads.append(c.get(0, b"k1", 0))
        c.run_for(MS // 10)
    c.hold(1, 0)
    assert done(c, *reads, within_us=10 * MS) == [0] * len(reads)


def test_a_replaced_founder_does_not_take_itself_for_alone(stage):
    """The first configuration in its log names its id, but its old directory."""
    c = stage(1, spare=2)
    write(c, 40, size=200_000)
    grown(c)
    c.kill(0)
    c.wipe(0)
    c.boot(0)
    assert c.run_until(lambda: c.leader() > 0 and c.change(c.leader(), "replace", 0), 10 * SECOND)
    for _ in range(12):                         # at some of them it has the first entries only
        c.run_for(20 * MS)
        c.kill(0)
        c.boot(0)
    assert c.run_until(c.settled, 10 * SECOND)
    assert c.items(0) == c.items(1)


def test_a_damaged_log_of_a_replaced_founder_heals(stage):
    c = stage(1, spare=2)
    write(c, 30)
    grown(c)
    replaced(c)
    write(c, 5, node=1)
    assert c.run_until(c.settled, 10 * SECOND)
    c.stop(0)
    c.damage(0, 3, 1, 8 * (3 * 4096 + 500))
    assert f"{1:016x}.seg" in c.nodes[0].disk.names(f"{PATH}/log")
    c.boot(0)
    assert c.run_until(c.settled, 10 * SECOND)
    assert c.items(0) == c.items(1)
