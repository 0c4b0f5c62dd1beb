"""Nodes remember the starts of their peers, to tell a restart from an old copy."""

from __future__ import annotations

import itertools
from contextlib import suppress

import pytest

from dengine._core.node import status
from dengine.errors import StorageError
from tests.core.clusters import SECOND, converge, write

ALL = range(3)
WAYS_DOWN = {
    "stop": lambda c, i: c.stop(i),
    "kill": lambda c, i: c.kill(i),
    "power cut": lambda c, i: c.kill(i, power=True),
}
go_down = pytest.mark.parametrize("down", WAYS_DOWN.values(), ids=WAYS_DOWN)


def serve(c):
    """Let all nodes meet. The simulator fails if one takes another for a copy."""
    assert c.run_until(lambda: c.leader() >= 0, 10 * SECOND)
    c.run_for(SECOND)
    write(c, 1, size=len(c.clients))  # each value must be unique


@go_down
def test_copy_is_refused_after_a_restart_however_often_it_has_started(make, down):
    c = make()
    c.run_for(3 * SECOND)
    seen = c.starts_seen(0)
    assert len(seen) == 2
    for i in ALL:
        down(c, i)
    for _ in range(2):
        c.boot(0)
        for (incarnation, start), starts in itertools.product(seen, (-1, 0, 1, 500)):
            assert c.refuses_copy(0, incarnation, max(start + starts, 0))
        down(c, 0)


def test_start_is_remembered_before_the_peer_has_saved_anything_more(make):
    c = make()
    c.run_for(3 * SECOND)
    c.stop(1)
    c.boot(1)
    c.stall(1, 10 * SECOND)
    c.run_for(SECOND // 2)
    seen = c.starts_seen(0)
    assert len(seen) == 2
    c.kill(0, power=True)
    c.kill(1, power=True)
    c.boot(0)
    assert all(c.refuses_copy(0, *each) for each in seen)
    c.stall(1, 0)
    c.boot(1)
    serve(c)


def test_rejoin_learns_the_starts_from_a_restarted_peer(make):
    c = make()
    c.run_for(3 * SECOND)
    before = status.report(c.nodes[0].driver)["starts"]
    for i in ALL:
        c.stop(i)
    c.boot(0)
    assert status.report(c.nodes[0].driver)["starts"] == before
    assert len(before) == 2


@pytest.mark.long
@go_down
@pytest.mark.parametrize("together", [False, True])
def test_no_false_alarm_if_nodes_go_down_just_after_they_start(make, down, together):
    c = make()
    serve(c)
    for turn, after_us in enumerate(range(0, 40_000, 1000)):
        nodes = ALL if together else [turn % 3]
        for run_us in after_us, 100_000:
            for i in nodes:
                down(c, i)
            c.start(nodes)
            c.run_for(run_us)
    serve(c)
    converge(c)


@pytest.mark.parametrize("call", ["write", "sync"])
def test_no_false_alarm_after_a_power_cut_within_a_start(make, call):
    c = make()
    serve(c)
    for nth in range(1, 9):
        for i in ALL:
            c.kill(i, power=True)
            c.nodes[i].disk.end(call, nth)
            with suppress(StorageError):
                c.boot(i)
            c.kill(i, power=True) if c.nodes[i].alive else c.cut_power(i)
            c.repair(i)
            c.boot(i)
        c.run_for(100_000)
    serve(c)
    converge(c)
