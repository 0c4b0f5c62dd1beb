"""Run a few rounds of the fuzzer. `make fuzz` runs it for longer."""

from collections import Counter

import pytest

from tests.campaigns import fuzz

pytestmark = pytest.mark.long


@pytest.mark.parametrize("target", fuzz.TARGETS)
def test_every_input_is_accepted_or_refused(target: str) -> None:
    tally: Counter[str] = Counter()
    for seed in range(2):
        fuzz.run_round(target, seed, tally)
    assert min(tally["accepted"], tally["refused"]) > 10
