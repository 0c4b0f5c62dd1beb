"""Statistics for tests and benchmarks."""

import math
from collections.abc import Sequence


def quantile(ordered: Sequence[float], q: float) -> float:
    """Return the nearest-rank quantile of sorted values, or NaN if there are none."""
    return ordered[max(0, math.ceil(q * len(ordered)) - 1)] if ordered else math.nan
