"""The throughput and latency percentiles of one round."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Self

import numpy as np

from benchmarks.harness.program import Measurements, print_table
from benchmarks.report.figures import QUANTILES, Unit, amount

# The fields of a Sample that are reported, with their units.
COLUMNS: dict[str, Unit] = {"p50": "s", "p99": "s", "p999": "s", "rate": "/s"}


@dataclass(frozen=True)
class Sample:
    """Latencies in seconds, and operations per second."""

    p50: float
    p99: float
    p999: float
    rate: float
    curve: list[float]  # the latency at each of QUANTILES

    @classmethod
    def of(cls, latencies_ns: Sequence[int], seconds: float, operations: int = 0) -> Self:
        """Summarize a round. Pass `operations` if only some of them were timed."""
        latencies = np.asarray(latencies_ns) / 1e9
        if not latencies.size:
            raise RuntimeError("no operation completed; increase --seconds")
        quantiles = [0.5, 0.99, 0.999, *QUANTILES]
        p50, p99, p999, *curve = np.quantile(latencies, quantiles, method="inverted_cdf").tolist()
        return cls(p50, p99, p999, (operations or latencies.size) / seconds, curve)


def report(title: str, workloads: Mapping[str, Mapping[str, Sequence[Sample]]]) -> Measurements:
    """Print the median of each column, and return all rounds under the names "WORKLOAD: FIELD"."""
    print_table(
        title,
        ["", "p50", "p99", "p99.9", "throughput"],
        (
            [
                f"{workload}: {system}",
                *(
                    amount(median(getattr(s, field) for s in samples), unit)
                    for field, unit in COLUMNS.items()
                ),
            ]
            for workload, systems in workloads.items()
            for system, samples in systems.items()
        ),
    )
    return {
        f"{workload}: {field}": {
            system: [getattr(s, field) for s in samples] for system, samples in systems.items()
        }
        for workload, systems in workloads.items()
        for field in COLUMNS
    }
