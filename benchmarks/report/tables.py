"""Renders a run as the terminal summary and as Markdown."""

from collections.abc import Sequence
from statistics import median
from textwrap import fill, wrap

from benchmarks.report.figures import LIMIT, Row, Run, amount, number
from benchmarks.report.sections import (
    CATALOGUE_ON_DIRECTORY,
    CATALOGUE_ON_NODES,
    DISTANCE,
    MANY_CLIENTS,
    NGINX,
    NO_NGINX,
    SECTIONS,
    STARTING,
    USES,
    Section,
)

NOISY = 0.1  # above this share of background load, a run should be repeated
HEAD = ["dengine", "peer", "ratio (95% CI)"]
LINE = "{:<31}{:>10}  {:>27}  {:<23} {}"
WIDTH = 100


def peer_cell(row: Row) -> str:
    return f"{row.peer} {amount(median(row.theirs), row.figure.unit)}"


def cells(row: Row) -> list[str]:
    """Return the row's label and its values under HEAD."""
    low, high = row.interval
    spread = f" ({number(low)}–{number(high)})" if len(row.ours) > 1 else ""
    ours = amount(median(row.ours), row.figure.unit)
    return [row.figure.label, ours, peer_cell(row), f"{number(row.ratio)}x{spread}"]


def setup(run: Run) -> str:
    """Return the machine and all versions."""
    versions = ", ".join(f"{name} {version}" for name, version in run.versions.items())
    return f"{run.machine}, with {versions}"


def noise_warning(run: Run) -> list[str]:
    warning = f"Other work took {run.noise:.0%} of the CPUs. Repeat the run on a quiet machine."
    return [warning] if run.noise > NOISY else []


def summary(run: Run) -> list[str]:
    """Return the lines that end a run: the main figures, each beside its fastest peer."""
    lines: list[str] = []
    shown = set()  # two sections may compare one measurement with different peers
    for section in (NO_NGINX, NGINX, MANY_CLIENTS, *SECTIONS[1:]):
        body = []
        for figure in (each for each in section.figures.values() if each.summary):
            ours = run.measurements.get(figure.measurement, {}).get("dengine")
            if rows := run.rows(figure):
                body.append([*cells(rows[0]), rows[0].verdict])
            elif ours and figure.measurement not in shown:
                body.append(
                    [figure.label, amount(median(ours), figure.unit), "not installed", "", ""]
                )
            shown.add(figure.measurement)
        if body:
            head = LINE.format(section.title, "dengine", "fastest peer", "ratio (95% CI)", "")
            lines.append(section.title if lines else head)
        lines += [LINE.format(f"  {label}", *values) for label, *values in body]
    return [
        *map(str.rstrip, lines),
        *wrap(setup(run), WIDTH, break_on_hyphens=False),
        *noise_warning(run),
    ]


def published(rows: list[Row]) -> list[str]:
    """Return the cells of one figure, marked unless dengine is better than the best peer."""
    best, *others = rows
    label, ours, theirs, ratio = cells(best)
    if best.peer == LIMIT:
        return [label, ours, "", "", ""]
    marked = f"**{best.verdict}:** {ratio}" if best.verdict else ratio
    return [label, ours, theirs, marked, "; ".join(map(peer_cell, others))]


def section_table(run: Run, section: Section) -> str:
    body = [published(run.rows(figure)) for figure in section.figures.values()]
    head = ["Workload", "dengine", "Best peer", "Ratio (95% CI)", "Other peers"]
    table = [head, ["---", "--:", "--:", "--:", "---"], *body]
    has_others = any(line[-1] for line in body)
    return as_markdown(table if has_others else [line[:-1] for line in table])


def distance_table(run: Run) -> str:
    table = [["Round trip and workload", "dengine", "Peer", "Ratio (95% CI)", "Floor"]]
    table.append(["---", *["--:"] * 4])
    for row in run.best_rows(DISTANCE.figures.values()):
        floor = run.measurements[row.figure.measurement]["floor"][0]
        table.append([*published([row])[:-1], amount(floor, row.figure.unit)])
    return as_markdown(table) + measured_on(run)


def measured_on(run: Run, peers: Sequence[str] = ("etcd",)) -> str:
    versions = " and ".join(f"{peer} {run.versions[peer]}" for peer in peers)
    return f"\nMeasured on {run.machine}, with {versions}.\n"


def separate_tables(run: Run) -> dict[str, str]:
    """Return the tables that name their own machine, as far as the run has all their rows."""
    return {
        section.title: section_table(run, section) + measured_on(run, peers)
        for section, peers in (
            (MANY_CLIENTS, ["etcd"]),
            (CATALOGUE_ON_DIRECTORY, ["SQLite"]),
            (CATALOGUE_ON_NODES, ["etcd", "Redis"]),
        )
        if all(len(run.rows(each)) == len(each.peers) for each in section.figures.values())
    }


def markdown(run: Run) -> dict[str, str]:
    """Return the generated parts of docs/benchmarks.md, by the name in their markers."""
    source = fill(f"Measured by `{run.command}` on {setup(run)}.", WIDTH, break_on_hyphens=False)
    parts = {section.title: section_table(run, section) for section in SECTIONS}
    if run.best_rows(DISTANCE.figures.values()):
        parts[DISTANCE.title] = distance_table(run)
    return parts | separate_tables(run) | {"setup": f"{source}\n"}


def headlines(run: Run) -> str:
    """Return the README's table, with each figure beside the fastest peer for the same job."""
    head = ["Use", "dengine reads", "Compared with", "dengine writes, with fsync", "Compared with"]
    table = [head, ["---"] * 5]
    for use, section, *labels in USES:
        table.append([use])
        for row in run.best_rows(section.figures[label] for label in labels):
            ratio = "a tie" if row.verdict == "tie" else f"**{row.ratio:.1f}x**"
            table[-1] += [amount(median(row.ours), row.figure.unit), f"{row.peer}: {ratio}"]
    script, *_ = run.rows(STARTING.figures["script with connect"])
    _, ours, theirs, _ = cells(script)
    return (
        f"{as_markdown(table)}\nAbove 1x, dengine is faster. Starting is slow: a short script "
        f"with `connect` takes {ours} ({theirs}).\nMeasured on {run.machine}.\n"
    )


def as_markdown(table: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in table)
