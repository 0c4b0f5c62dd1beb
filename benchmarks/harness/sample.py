"""The throughput and latency percentiles of one round."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Self

from benchmarks.harness.program import Measurements, print_table
from benchmarks.report.figures import amount
from tests.support.stats import quantile

# The fields of a Sample, with their units.
COLUMNS = {"p50": "s", "p99": "s", "p999": "s", "rate": "/s"}


@dataclass(frozen=True)
class Sample:
    """Latencies in seconds, and operations per second."""

    p50: float
    p99: float
    p999: float
    rate: float

    @classmethod
    def of(cls, latencies_ns: Iterable[int], seconds: float, operations: int = 0) -> Self:
        """Summarize a round. Pass `operations` if only some of them were timed."""
        ordered = sorted(latencies_ns)
        if not ordered:
            raise RuntimeError("no operation completed; increase --seconds")
        p50, p99, p999 = (quantile(ordered, q) / 1e9 for q in (0.5, 0.99, 0.999))
        return cls(p50, p99, p999, (operations or len(ordered)) / seconds)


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
