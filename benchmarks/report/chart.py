"""Draws the chart of the README, and latency plots. Only this module needs matplotlib."""

from pathlib import Path
from statistics import median
from typing import Any

import matplotlib
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from benchmarks.harness.sample import Sample
from benchmarks.report.figures import QUANTILES, Row, Run, amount
from benchmarks.report.sections import FIGURES

OURS, PEER, WORSE, TEXT, GRID = "#2b6c99", "#b4bdc6", "#b8500f", "#1f2933", "#e1e6eb"
STYLE: Any = {
    "font.size": 9,
    "text.color": TEXT,
    "axes.labelcolor": TEXT,
    "xtick.color": TEXT,
    "ytick.color": TEXT,
    "figure.constrained_layout.w_pad": 0.15,
    "figure.constrained_layout.h_pad": 0.1,
    "svg.hashsalt": "dengine",
}  # a fixed salt makes the file reproducible


def draw(run: Run, path: Path) -> None:
    """Draw dengine's values beside its peers', in the format that the suffix names.

    The background is opaque, so that the chart is readable on light and dark pages.
    """
    rows = run.best_rows(figure for figure in FIGURES if figure.chart)
    panels = {
        "Throughput: longer is better": [row for row in rows if row.figure.unit == "/s"],
        "Time and memory: shorter is better": [row for row in rows if row.figure.unit != "/s"],
    }
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=(8, 1.1 + 0.4 * len(rows)), layout="constrained")
        grid = figure.subplots(len(panels), height_ratios=[*map(len, panels.values())])
        for axes, (title, members) in zip(grid, panels.items(), strict=True):
            axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
            draw_pairs(axes, members)
        figure.supxlabel(
            "Each pair has its own scale, from zero. Every write waits for an fsync. dengine has "
            "three nodes wherever etcd has.",
            fontsize=8,
        )
        figure.savefig(path, facecolor="white", metadata={"Date": None, "Creator": None})


def draw_pairs(axes: Axes, rows: list[Row]) -> None:
    """Draw two labelled bars for each row, scaled so that the longer one has length 1."""
    for y, row in enumerate(rows):
        values = np.array([median(row.ours), median(row.theirs)])
        ours, theirs = (amount(value, row.figure.unit) for value in values)
        bars = axes.barh([y - 0.19, y + 0.19], values / values.max(), 0.35, color=[OURS, PEER])
        labels = [f"dengine {ours}", f"{row.peer} {theirs}"]
        label, _ = axes.bar_label(bars, labels, padding=3, fontsize=8)
        if row.verdict:
            label.set(text=f"{labels[0]} ({row.verdict})", color=WORSE)
    axes.set_yticks(range(len(rows)), [row.figure.chart for row in rows])
    axes.set(xlim=(0, 1.55), ylim=(len(rows) - 0.5, -0.5), xticks=[])
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)


def draw_percentiles(title: str, workloads: dict[str, dict[str, list[Sample]]], path: Path) -> None:
    """Plot latency by percentile: the median of each system's rounds, and their range as a band."""
    one_in = 1 / (1 - QUANTILES)
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=(1 + 3.2 * len(workloads), 3.6), layout="constrained")
        panels = figure.subplots(1, len(workloads), sharey=True, squeeze=False)[0]
        for axes, (workload, systems) in zip(panels, workloads.items(), strict=True):
            for system, samples in systems.items():
                curves_ms = 1e3 * np.array([sample.curve for sample in samples])
                axes.loglog(one_in, np.median(curves_ms, axis=0), label=system)
                axes.fill_between(one_in, curves_ms.min(axis=0), curves_ms.max(axis=0), alpha=0.15)
            axes.set_xticks([2, 10, 100, 1000, 10_000], ["50", "90", "99", "99.9", "99.99"])
            axes.set(title=workload, xlabel="Percentile")
            axes.yaxis.set_major_formatter("{x:g}")
            axes.tick_params(axis="x", which="minor", length=0)
            axes.grid(color=GRID)
        panels[0].set_ylabel("Latency in ms")
        panels[0].legend()
        figure.suptitle(title)
        path.parent.mkdir(parents=True, exist_ok=True)
        figure.savefig(path, facecolor="white")
