"""Renders a run as the terminal summary and as Markdown."""

from collections.abc import Iterable
from itertools import groupby
from statistics import median
from textwrap import fill

from benchmarks.report.figures import LIMIT, NO_CONSENSUS, USES, Row, Run, amount, number

NOISY = 0.1  # above this share of background load, a run should be repeated
HEAD = ["dengine", "peer", "ratio (95% CI)", "goal"]
LINE = "{:<34}{:>10}  {:>20}  {:<21} {}"


def cells(row: Row) -> list[str]:
    """Return the row's label and its values under HEAD."""
    figure, (low, high) = row.figure, row.interval
    spread = f" ({number(low)}–{number(high)})" if len(row.ours) > 1 else ""
    verdict = "met" if row.is_met else "missed"
    return [
        figure.label,
        amount(median(row.ours), figure.unit),
        f"{figure.peer} {amount(median(row.theirs), figure.unit)}",
        f"{number(row.ratio)}x{spread}",
        f"{figure.goal:g}x {verdict}",
    ]


def setup(run: Run, rows: Iterable[Row]) -> list[str]:
    """Return a line for the machine, and one for the versions of the peers that have a row."""

    def versions(*names: str) -> str:
        return ", ".join(f"{name} {run.versions[name]}" for name in dict.fromkeys(names))

    peers = versions(*(row.figure.peer.split()[0] for row in rows if row.figure.peer != LIMIT))
    return [f"{run.machine}, {versions('Python', 'dengine')}", *([peers] if peers else [])]


def noise_warning(run: Run) -> list[str]:
    warning = f"Other work took {run.noise:.0%} of the CPUs. Repeat the run on a quiet machine."
    return [warning] if run.noise > NOISY else []


def goals(rows: Iterable[Row]) -> list[str]:
    """Return a line for each group and each row."""
    lines: list[str] = []
    for group, members in groupby(rows, lambda row: row.figure.group):
        lines.append(LINE.format(group, *([""] * len(HEAD) if lines else HEAD)).rstrip())
        lines += [LINE.format(f"  {label}", *values) for label, *values in map(cells, members)]
    return lines


def summary(run: Run) -> list[str]:
    """Return the lines that end a run, which fit on one screen."""
    rows = [row for row in run.rows() if row.figure.in_summary]
    lines: list[str] = []
    for group, members in groupby(rows, lambda row: row.figure.group):
        lines.append(LINE.format(group, *([""] * len(HEAD) if lines else [*HEAD[:-1], ""])))
        for row in members:
            label, *values, _ = cells(row)
            lines.append(LINE.format(f"  {label}", *values, row.verdict))
    return [*map(str.rstrip, lines), *setup(run, rows), *noise_warning(run)]


def published(row: Row) -> list[str]:
    """Return the row's cells without its goal, and mark it unless dengine is better."""
    label, ours, theirs, ratio, _ = cells(row)
    if row.figure.peer == LIMIT:
        return [label, ours, "", ""]
    return [label, ours, theirs, f"**{row.verdict}:** {ratio}" if row.verdict else ratio]


def markdown(run: Run) -> str:
    """Return the table of docs/benchmarks.md, followed by the hardware and the versions."""
    table = [["", *HEAD[:-1]], ["---", "--:", "--:", "--:"]]
    for group, rows in groupby(run.rows(), lambda row: row.figure.group):
        table += [[f"**{group}**", "", "", ""], *map(published, rows)]
    source = f"Measured by `{run.command}` on\n" + ",\nwith ".join(setup(run, run.rows())) + "."
    source = "\n".join(fill(line, 110, break_on_hyphens=False) for line in source.splitlines())
    return f"{as_markdown(table)}\n{source}\n"


def headlines(run: Run) -> str:
    """Return the README's table, with each figure beside the fastest peer for the same job."""
    rows = [row for row in run.rows() if row.figure.peer != NO_CONSENSUS]
    table = [["Use", "Read", "Fastest peer", "Write with fsync", "Fastest peer"], ["---"] * 5]
    for use, group, *labels in USES:
        table.append([use])
        for label in labels:
            peers = (row for row in rows if (row.figure.group, row.figure.label) == (group, label))
            row = min(peers, key=lambda row: row.ratio)
            _, ours, theirs, *_ = cells(row)
            table[-1] += {
                "": [f"**{ours}**", theirs],
                "tie": [ours, f"{theirs}, a tie"],
                "worse": [ours, f"**{theirs}**"],
            }[row.verdict]
    return f"{as_markdown(table)}\nThe faster one is in bold. Measured on {run.machine}.\n"


def as_markdown(table: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in table)
