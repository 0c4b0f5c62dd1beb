"""The latency histogram counts each duration in the correct bucket."""

from bisect import bisect_left

from hypothesis import given
from hypothesis import strategies as st

from tests.sim.views import measured

BOUNDS_US = [n * 10**power for power in range(1, 7) for n in (1, 2, 5)] + [10**7]


@given(
    st.lists(
        st.integers(0, 2**34)
        | st.sampled_from(BOUNDS_US).flatmap(
            lambda bound: st.sampled_from([bound - 1, bound, bound + 1])
        )
    ),
    st.integers(0, 3),
)
def test_durations_are_counted_in_the_right_bucket(times: list[int], at_once: int) -> None:
    expected = [0] * (len(BOUNDS_US) + 1)
    expected[0] = at_once
    for us in times:
        expected[bisect_left(BOUNDS_US, us)] += 2
    found = measured(times, at_once)
    assert found["bounds_s"] == [us / 1e6 for us in BOUNDS_US]
    assert found["counts"] == expected
    assert found["sum_s"] == 2 * sum(times) / 1e6


def test_powers_of_two_and_their_neighbours() -> None:
    """Covers the whole range of durations."""
    for bits in range(63):
        for us in (2**bits - 1, 2**bits, 2**bits + 1):
            bucket = measured([us])["counts"].index(2)
            assert bucket == bisect_left(BOUNDS_US, us)
