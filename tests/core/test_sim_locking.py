"""The simulator's lock checker detects violated lock guarantees."""

from __future__ import annotations

from copy import copy

import pytest

from tests.sim import history
from tests.sim.checks import Violation
from tests.sim.run import run


@pytest.fixture(scope="module")
def finished_run():
    """Return the replayed log of a run without data loss, and a lock that had many holders."""
    for seed in range(1, 50):
        current = run(seed, nodes=3, strategy=0)
        for lock in current.locks:
            c = current.cluster
            if len(lock.taken) > 20:
                replay = history.check(c.commands(), c.clients, c.configs())
                if not replay.gaps:
                    return replay, lock
    pytest.fail("no lock changed holders often enough")


def test_non_increasing_fencing_token_is_detected(finished_run):
    replay, lock = finished_run
    lock.check(replay)
    other = copy(lock)
    other.taken = [*lock.taken[:5], (lock.taken[3][0], lock.taken[5][1]), *lock.taken[6:]]
    with pytest.raises(Violation, match="has token"):
        other.check(replay)


def test_two_simultaneous_holders_are_detected(finished_run):
    replay, lock = finished_run
    other = copy(lock)
    (one, since), (two, then) = lock.taken[3:5]
    other.doubled = [(one, since, two, then)]
    with pytest.raises(Violation, match="at once"):
        other.check(replay)


def test_write_by_a_previous_holder_is_detected(finished_run):
    """Shifts each acquisition time back to that of the previous holder."""
    replay, lock = finished_run
    other = copy(lock)
    other.taken = [
        (token, since) for (token, _), (_, since) in zip(lock.taken[1:], lock.taken, strict=False)
    ]
    with pytest.raises(Violation, match="under lock"):
        other.check(replay)
