"""The table of results by Idempotency-Key, compared with a dict."""

from __future__ import annotations

from collections import OrderedDict

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sim.keys import Keys


@pytest.mark.long
@settings(max_examples=150)
@given(
    st.lists(
        st.tuples(st.sampled_from("aaaaftd"), st.integers(0, 60), st.integers(0, 9)),
        min_size=60,
        max_size=200,
    )
)
def test_matches_a_dict(steps: list[tuple[str, int, int]]) -> None:
    """The keys collide, so removing the oldest must close the gap in the hash index."""
    keys, model, clock = Keys(close=True), OrderedDict(), 0
    for what, key, more in steps:
        if what == "f":
            assert keys.find(key) == model.get(key)
        elif what == "a" and key not in model:
            model[key] = (more, clock)
            keys.add(key, more, clock)
        elif what == "t":
            clock += more
        elif what == "d":
            keys.drop(clock, more)
            for old in [k for k in list(model)[:more] if model[k][1] < clock]:
                del model[old]
        assert len(keys) == len(model)
    assert all(keys.find(key) == model.get(key) for key in range(61))


def test_pin_is_stable_across_many_changes() -> None:
    """Uses enough keys to span several chunks."""
    keys = Keys()
    for i in range(30_000):
        keys.add(i, i, i)
    pin = keys.pin()
    keys.drop(20_000, 25_000)
    for i in range(30_000, 60_000):
        keys.add(i, i, i)
    assert len(keys) == 40_000
    assert all(keys.find(i) is None for i in range(20_000))
    assert all(keys.find(i) == (i, i) for i in range(20_000, 60_000))
    assert keys.revisions(pin) == list(range(30_000))
    keys.drop(1 << 60, 1 << 30)
    assert len(keys) == 0
    assert keys.find(59_999) is None


def test_only_unexpired_results_count_against_the_limit() -> None:
    keys = Keys()
    for i in range(100):
        keys.add(i, i, clock=i)
    assert keys.has_room(horizon=0, limit=101)
    assert not keys.has_room(horizon=0, limit=100)
    assert not keys.has_room(horizon=10, limit=90)
    assert keys.has_room(horizon=11, limit=90)


@pytest.mark.parametrize("start", [0, 3 * 4096, 2**32 - 5 * 4096])
def test_table_grows_and_shrinks_while_it_turns_over(start: int) -> None:
    """The ring of chunks grows after it has wrapped, and the index holds 32 bits of a number."""
    keys = Keys()
    keys.start_at(start)
    for i in range(100_000):
        keys.add(i, i, clock=i)
        keys.drop(i // 3, 2)
    kept = range(33_333, 100_000)
    assert [i for i in range(100_000) if keys.find(i) == (i, i)] == [*kept]
    assert keys.revisions(keys.pin()) == [*kept]
    keys.drop(100_000, 100_000)
    assert (len(keys), keys.slots()) == (0, 8 * 1024)
