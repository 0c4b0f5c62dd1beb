"""A figure, its comparison with a peer, and the results of a run."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Literal

import numpy as np

Unit = Literal["s", "/s", "B"]  # more is better only for "/s"
LIMIT = "limit"  # in place of a peer, for a goal that is a fixed amount
QUANTILES = 1 - np.geomspace(0.5, 0.0001, 50)  # of a latency plot: from p50 to p99.99
RESAMPLES = 10_000


@dataclass(frozen=True)
class Figure:
    """A workload, and the peers that it is compared with."""

    label: str
    measurement: str  # the name under which a program saves it
    unit: Unit
    peers: tuple[str, ...] = ()
    chart: str = ""  # its label in the chart, if it appears there
    summary: bool = False  # whether it is on the last screen of `make bench`


@dataclass(frozen=True)
class Row:
    """A figure with the values of each round, for dengine and one peer."""

    figure: Figure
    peer: str
    ours: Sequence[float]
    theirs: Sequence[float]

    @property
    def ratio(self) -> float:
        """The ratio of the medians. Above 1, dengine is better."""
        return self._ratio(median(self.ours), median(self.theirs))

    @property
    def interval(self) -> tuple[float, float]:
        """The ratio's 95% bootstrap confidence interval. Both values of a round stay together."""
        rounds = np.column_stack([self.ours, self.theirs])
        resampled = np.random.default_rng(1).choice(rounds, (RESAMPLES, len(rounds)))
        low, high = np.quantile(self._ratio(*np.median(resampled, axis=1).T), [0.025, 0.975])
        return low, high

    @property
    def verdict(self) -> str:
        """Return "worse", "tie" if the interval includes 1, or "" if dengine is better."""
        low, high = self.interval
        return "tie" if low <= 1 <= high else "worse" if self.ratio < 1 else ""

    def _ratio(self, ours: float, theirs: float) -> float:
        return ours / theirs if self.figure.unit == "/s" else theirs / ours


@dataclass
class Run:
    """The results of `python -m benchmarks`, as stored in its JSON file."""

    command: str
    machine: str
    noise: float = 0.0  # the fraction of the CPUs that other processes or the host took
    versions: dict[str, str] = field(default_factory=dict)
    measurements: dict[str, dict[str, list[float]]] = field(default_factory=dict)

    def rows(self, figure: Figure) -> list[Row]:
        """Return a row for each of the figure's peers that was measured, the best peer first."""
        systems = self.measurements.get(figure.measurement, {})
        rows = [
            Row(figure, peer, systems["dengine"], systems[peer])
            for peer in figure.peers
            if systems.get("dengine") and systems.get(peer)
        ]
        return sorted(rows, key=lambda row: row.ratio)

    def best_rows(self, figures: Iterable[Figure]) -> list[Row]:
        """Return the row of the best peer, for each figure that was measured."""
        return [rows[0] for figure in figures if (rows := self.rows(figure))]


def number(value: float) -> str:
    """Format a number with three significant digits and no exponent."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def amount(value: float, unit: str) -> str:
    """Format seconds, bytes or a rate in a readable unit."""
    if unit == "/s":
        return f"{number(value)}/s"
    if unit == "B":
        return f"{number(value / 2**20)} MiB"
    scale, name = (1, "s") if value >= 1 else (1e3, "ms") if value >= 1e-4 else (1e6, "µs")
    return f"{number(value * scale)} {name}"
