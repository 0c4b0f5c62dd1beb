"""Draws the chart of the README, and latency plots. Only this module needs matplotlib."""

from pathlib import Path
from typing import Any

import matplotlib
import numpy as np
from matplotlib.figure import Figure

from benchmarks.harness.sample import Sample
from benchmarks.report.figures import QUANTILES, Run, number

BETTER, WORSE, TEXT, GRID = "#2b6c99", "#d9722b", "#1f2933", "#e1e6eb"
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
    """Draw each ratio as a bar from 1x on a log scale, in the format that the suffix names.

    The background is opaque, so that the chart is readable on light and dark pages.
    """
    rows = [row for row in run.rows() if row.figure.chart]
    ratios = [row.ratio for row in rows]
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=(7.4, 0.85 + 0.24 * len(rows)), layout="constrained")
        axes = figure.subplots()
        bars = axes.barh(
            [f"{row.figure.chart} vs {row.figure.peer}" for row in rows],
            [ratio - 1 for ratio in ratios],
            left=1,
            height=0.62,
            color=[BETTER if ratio >= 1 else WORSE for ratio in ratios],
        )
        axes.bar_label(bars, [f"{number(ratio)}x" for ratio in ratios], padding=3)
        axes.set_xscale("log")
        ticks = [0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100]
        axes.set_xticks(ticks, [f"{tick:g}x" for tick in ticks])
        axes.set_xlim(min(1, *ratios) / 2.5, max(1, *ratios) * 2)
        axes.set_xlabel("Ratio to the peer, log scale. Above 1x, dengine is better.")
        axes.axvline(1, color=TEXT, linewidth=0.8)
        axes.invert_yaxis()
        axes.minorticks_off()
        axes.tick_params(length=0)
        axes.spines[:].set_visible(False)
        axes.set_axisbelow(True)
        axes.grid(axis="x", color=GRID)
        figure.savefig(path, facecolor="white", metadata={"Date": None, "Creator": None})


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
