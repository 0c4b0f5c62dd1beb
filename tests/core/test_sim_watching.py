"""The simulator's watch checker detects missing, duplicate and wrong events."""

from __future__ import annotations

from copy import deepcopy

import pytest

from dengine import Event
from tests.sim import history
from tests.sim.checks import Violation
from tests.sim.run import run
from tests.sim.watching import Changes, Program, fits


@pytest.fixture(scope="module")
def finished_run():
    """Return the replayed log of a run, its changes, and the watcher with the most events."""
    for seed in range(1, 50):
        current = run(seed, nodes=3)
        program = max(current.watchers, key=Program.told)
        if program.told() > 100:
            c = current.cluster
            replay = history.check(c.commands(), c.clients, c.configs())
            return replay, Changes(replay), program
    pytest.fail("no watcher received enough events")


def tampered(program, change):
    """Return a copy of the watcher with `change` applied to its longest sequence of events."""
    other = Program.__new__(Program)
    other.bounds, other.previous = program.bounds, program.previous
    other.stretches = deepcopy(program.stretches)
    longest = max(other.stretches, key=lambda s: len(s.events))
    longest.events = change(longest.events)
    return other


def with_wrong_previous(event):
    return Event(event.revision, tuple(c._replace(previous=b"never") for c in event.changes))


@pytest.mark.parametrize(
    "change",
    [
        lambda e: e[:5] + e[6:],
        lambda e: e[:-1],
        lambda e: [*e[:5], e[4], *e[5:]],
        lambda e: [*e[:4], e[5], e[4], *e[6:]],
        lambda e: [*e[:5], Event(e[5].revision, ()), *e[6:]],
        lambda e: [*e[:5], with_wrong_previous(e[5]), *e[6:]],
    ],
    ids=[
        "missing event",
        "missing last event",
        "duplicate event",
        "swapped events",
        "missing changes",
        "wrong previous value",
    ],
)
def test_wrong_events_are_detected(finished_run, change):
    replay, changes, program = finished_run
    tampered(program, lambda events: events).check(replay, changes)
    with pytest.raises(Violation, match="the log has"):
        tampered(program, change).check(replay, changes)


def test_unreported_data_loss_is_detected(finished_run):
    replay, changes, program = finished_run
    jumped = deepcopy(replay)
    middle = max(program.stretches, key=lambda s: len(s.events)).events[5].revision
    jumped.gaps = [(middle - 1, middle)]
    with pytest.raises(Violation, match="not notified of lost changes"):
        program.check(jumped, changes)


def test_key_filter():
    assert fits({}, b"a")
    assert fits({"key": b"a"}, b"a")
    assert not fits({"key": b"a"}, b"ab")
    assert fits({"prefix": b"a", "start": b"ab", "end": b"b"}, b"ab")
    assert not fits({"prefix": b"a", "start": b"ab"}, b"aa")
    assert not fits({"end": b"b"}, b"b")
