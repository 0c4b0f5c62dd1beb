"""What the simulator says of watches that are not told what they should be."""
from __future__ import annotations

from copy import deepcopy

import pytest

from dengine import Event
from tests.sim import history
from tests.sim.checks import Violation
from tests.sim.run import run
from tests.sim.watching import Changes, Program, fits


@pytest.fixture(scope="module")
def ended():
    """Of a run: the log, its changes, and the stretches of the program that was told most."""
    for seed in range(1, 50):
        current = run(seed, nodes=3)
        program = max(current.watchers, key=Program.told)
        if program.told() > 100:
            c = current.cluster
            replay = history.check(c.commands(), c.clients, c.configs())
            return replay, Changes(replay), program
    pytest.fail("nobody was told anything")


def spoiled(program, change):
    """Likewise, with other events in its longest stretch."""
    other = Program.__new__(Program)
    other.bounds, other.previous = program.bounds, program.previous
    other.stretches = deepcopy(program.stretches)
    longest = max(other.stretches, key=lambda s: len(s.events))
    longest.events = change(longest.events)
    return other


def of_another_past(event):
    return Event(event.revision, tuple(c._replace(previous=b"never") for c in event.changes))


@pytest.mark.parametrize("change", [
    lambda e: e[:5] + e[6:],
    lambda e: e[:-1],
    lambda e: [*e[:5], e[4], *e[5:]],
    lambda e: [*e[:4], e[5], e[4], *e[6:]],
    lambda e: [*e[:5], Event(e[5].revision, ()), *e[6:]],
    lambda e: [*e[:5], of_another_past(e[5]), *e[6:]],
], ids=["one is missing", "the last is missing", "one comes twice", "two are swapped",
        "a part is missing", "another value before"])
def test_a_watch_that_is_told_something_else_is_found(ended, change):
    replay, changes, program = ended
    spoiled(program, lambda events: events).check(replay, changes)
    with pytest.raises(Violation, match="the log has"):
        spoiled(program, change).check(replay, changes)


def test_a_watch_that_is_not_told_of_a_loss_is_found(ended):
    replay, changes, program = ended
    jumped = deepcopy(replay)
    middle = max(program.stretches, key=lambda s: len(s.events)).events[5].revision
    jumped.gaps = [(middle - 1, middle)]
    with pytest.raises(Violation, match="not notified of lost changes"):
        program.check(jumped, changes)


def test_which_keys_a_watch_is_for():
    assert fits({}, b"a")
    assert fits({"key": b"a"}, b"a")
    assert not fits({"key": b"a"}, b"ab")
    assert fits({"prefix": b"a", "start": b"ab", "end": b"b"}, b"ab")
    assert not fits({"prefix": b"a", "start": b"ab"}, b"aa")
    assert not fits({"end": b"b"}, b"b")
