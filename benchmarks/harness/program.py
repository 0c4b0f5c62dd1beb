"""Common parts of every benchmark program: options, alternating rounds and output."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from importlib import metadata
from pathlib import Path
from statistics import median
from typing import TypeVar

from rich import box
from rich.console import Console
from rich.table import Table

from benchmarks.report import tables
from benchmarks.report.figures import Figure, Row, Unit, amount

ROOT = Path(__file__).resolve().parents[2]
T = TypeVar("T")
Measurements = dict[str, dict[str, list[float]]]  # name -> system -> one value per round
console = Console(highlight=False, markup=False, width=100)


def argument_parser(doc: str | None, **defaults: float) -> argparse.ArgumentParser:
    """Return a parser with --dir, --json and a numeric option for each keyword argument."""
    parser = argparse.ArgumentParser(
        description=doc, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--dir", type=Path, help="parent of the temporary data directories")
    parser.add_argument("--json", type=Path, help="write the measurements to this file")
    for name, default in defaults.items():
        parser.add_argument(
            f"--{name.replace('_', '-')}",
            type=positive(type(default)),
            default=default,
            help=f"default: {default}",
        )
    return parser


def add_against(parser: argparse.ArgumentParser) -> None:
    """Add --against, which names another version of dengine."""

    def checkout(text: str) -> Path:
        if not any(Path(text).glob("dengine/_core/**/*.so")):
            raise argparse.ArgumentTypeError(f"{text} contains no built dengine")
        return Path(text).resolve()

    parser.add_argument(
        "--against", type=checkout, help="a built checkout, such as build/released/0.10"
    )


def trees(options: argparse.Namespace) -> dict[str, Path]:
    """Return this checkout and the one given by --against, by their names in the results."""
    other = {f"{options.against.name}/": options.against} if options.against else {}
    return {"dengine": ROOT} | other


def positive(kind: type[float]) -> Callable[[str], float]:
    """Return an argparse type for a number above zero."""

    def number(text: str) -> float:
        if not kind(text) > 0:
            raise argparse.ArgumentTypeError("must be greater than 0")
        return kind(text)

    return number


def comma_separated(kind: Callable[[str], T]) -> Callable[[str], list[T]]:
    """Return an argparse type for a comma-separated list."""
    return lambda text: [kind(part) for part in text.split(",")]


@contextmanager
def scratch(options: argparse.Namespace) -> Iterator[Path]:
    """Yield a temporary directory, after flushing what earlier programs left in the page cache."""
    os.sync()
    with tempfile.TemporaryDirectory(prefix="dengine-bench-", dir=options.dir) as directory:
        yield Path(directory).resolve()


def in_turns(label: str, rounds: int, systems: Mapping[str, Callable[[], T]]) -> dict[str, list[T]]:
    """Measure every system once per round (A B A B), so that drift affects all alike."""
    results: dict[str, list[T]] = {name: [] for name in systems}
    for number in range(1, rounds + 1):
        for name, measure in systems.items():
            with console.status(f"{label}: {name}, round {number} of {rounds}"):
                results[name].append(measure())
    return results


def warm_in_turns(
    label: str, rounds: int, systems: Mapping[str, Callable[[], T]]
) -> dict[str, list[T]]:
    """Measure in turns, after one round that is not counted."""
    in_turns(f"{label}, warm-up", 1, systems)
    return in_turns(label, rounds, systems)


@cache
def installed(package: str, module: str = "") -> str | None:
    """Return the version of a Python package, or None if it is missing or cannot be imported."""
    try:
        version = metadata.version(package)
    except metadata.PackageNotFoundError:
        return None
    # In another process, since a peer may start threads, and benchmarks fork.
    command = [sys.executable, "-c", f"import {module or package}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        print(f"{package} {version} cannot be imported: {reason}")
    return None if done.returncode else version


def present(versions: Mapping[str, str | None]) -> dict[str, str]:
    """Return the versions of what is installed, and print what is not."""
    if missing := [name for name, version in versions.items() if not version]:
        print(f"SKIPPED {', '.join(missing)}: not installed")
    return {name: version for name, version in versions.items() if version}


def print_ratios(title: str, measurements: Measurements, unit_of: Callable[[str], Unit]) -> None:
    """Print each measurement of dengine against every other system. Above 1x, dengine is better."""
    rows = []
    for name, systems in measurements.items():
        unit = unit_of(name)
        ours = systems["dengine"]
        rows += [
            tables.cells(Row(Figure(name, name, unit), peer, ours, theirs))
            for peer, theirs in systems.items()
            if peer != "dengine"
        ] or [[name, amount(median(ours), unit)]]
    print_table(title, ["", *tables.HEAD], rows)


def print_table(title: str, head: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print a table whose first column is text and whose other columns are numbers."""
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False)
    for i, name in enumerate(head):
        table.add_column(name, justify="right" if i else "left")
    for row in rows:
        table.add_row(*row)
    console.print(title, style="bold")
    console.print(table)
    console.print()


def save(
    options: argparse.Namespace,
    measurements: Measurements,
    versions: Mapping[str, str] | None = None,
) -> None:
    """Write the measurements and the peers' versions to the file given by --json, if any."""
    if options.json:
        options.json.parent.mkdir(parents=True, exist_ok=True)
        content = {"versions": versions or {}, "measurements": measurements}
        options.json.write_text(json.dumps(content, indent=1, allow_nan=False) + "\n")
