"""What the simulator says of locks that do not keep their promises."""
from __future__ import annotations

from copy import copy

import pytest

from tests.sim import history
from tests.sim.checks import Violation
from tests.sim.run import run


@pytest.fixture(scope="module")
def ended():
    """Of a run: the log, and a lock that went through many hands; no change was lost."""
    for seed in range(1, 50):
        current = run(seed, nodes=3, strategy=0)
        for lock in current.locks:
            c = current.cluster
            if len(lock.taken) > 20:
                replay = history.check(c.commands(), c.clients, c.configs())
                if not replay.gaps:
                    return replay, lock
    pytest.fail("no lock was handed over")


def test_tokens_that_do_not_grow_are_found(ended):
    replay, lock = ended
    lock.check(replay)
    other = copy(lock)
    other.taken = [*lock.taken[:5], (lock.taken[3][0], lock.taken[5][1]), *lock.taken[6:]]
    with pytest.raises(Violation, match="has token"):
        other.check(replay)


def test_two_holders_at_once_are_found(ended):
    replay, lock = ended
    other = copy(lock)
    (one, since), (two, then) = lock.taken[3:5]
    other.doubled = [(one, since, two, then)]
    with pytest.raises(Violation, match="at once"):
        other.check(replay)


def test_a_write_of_an_earlier_holder_is_found(ended):
    """As if each holder had the lock since the one before had it."""
    replay, lock = ended
    other = copy(lock)
    other.taken = [(token, since) for (token, _), (_, since) in zip(
        lock.taken[1:], lock.taken, strict=False)]
    with pytest.raises(Violation, match="under lock"):
        other.check(replay)
