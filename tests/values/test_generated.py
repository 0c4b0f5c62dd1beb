"""No value is changed, and none that is equal is refused, for generated types."""

import pytest

from tests.values.generated import check


@pytest.mark.long
@pytest.mark.parametrize("first", [0, 100, 200])
def test_a_value_is_read_back_equal_or_refused(store, first):
    counts, faults = check(range(first, first + 100), store)
    assert not faults, "\n".join(faults)
    assert counts["kept"] > 40
    assert min(counts["refused"], counts["uncached"]) > 0
