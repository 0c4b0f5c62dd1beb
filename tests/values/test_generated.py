"""No loss is silent, and no warning is false, for types that are generated from a seed."""

import pytest

from tests.values.generated import check


@pytest.mark.long
@pytest.mark.parametrize("first", [0, 100, 200])
def test_what_is_read_was_written_or_is_reported(store, first):
    counts, faults = check(range(first, first + 100), store)
    assert not faults, "\n".join(faults)
    assert counts["kept"] > 40
    assert min(counts["refused"], counts["warned"], counts["uncached"]) > 0
