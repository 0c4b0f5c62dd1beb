"""Publishes a run: the table in docs/benchmarks.md, the chart, and the figures in README.md.

    make bench-peers
    python -m benchmarks.page

The measurements are kept in benchmarks/published.json.

With several files, later ones replace the measurements of earlier ones. Use this to repeat a single
benchmark. Nothing is written unless every figure was measured, all on the same machine.
"""

import argparse
import json
import re
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from benchmarks.harness.program import ROOT
from benchmarks.report import tables
from benchmarks.report.figures import FIGURES, Run

TABLE = ("<!-- table -->", "<!-- /table -->")
HEADLINES = ("<!-- figures -->", "<!-- /figures -->")


def read(files: Sequence[Path]) -> Run:
    """Merge runs. Raise ValueError if they are incomplete or come from different setups."""
    runs = []
    for file in files:
        try:
            runs.append(Run(**json.loads(file.read_text())))
        except (ValueError, TypeError) as error:
            raise ValueError(f"{file} was not written by `python -m benchmarks`: {error}") from None
    merged = runs[0]
    for file, run in zip(files, runs, strict=True):
        if run.machine != merged.machine or any(
            merged.versions.setdefault(name, version) != version
            for name, version in run.versions.items()
        ):
            raise ValueError(f"{file} and {files[0]} differ in their machine or versions")
        merged.measurements |= run.measurements
        merged.noise = max(merged.noise, run.noise)
    measured = [row.figure for row in merged.rows()]
    if missing := [f"{f.label} ({f.peer})" for f in FIGURES if f not in measured]:
        raise ValueError(
            f"not measured: {'; '.join(missing)}. Install the missing peers and run "
            "`make bench-peers`"
        )
    return merged


def replaced(path: Path, markers: tuple[str, str], content: str) -> str:
    """Return the file's text with `content` between the markers."""
    before, start, rest = path.read_text().partition(markers[0])
    _, end, after = rest.partition(markers[1])
    if not end:
        raise ValueError(f"{path} lacks the markers {markers[0]} and {markers[1]}")
    return f"{before}{start}\n\n{content}\n{end}{after}"


def listing(run: Run) -> str:
    """Return the run as JSON, with one line for the rounds of each system in a measurement."""
    text = json.dumps(asdict(run), indent=1)
    return re.sub(r"\[\n[^]]*\]", lambda rounds: json.dumps(json.loads(rounds[0])), text) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "files",
        type=Path,
        nargs="*",
        default=[ROOT / "build/bench/peers.json"],
        help="default: build/bench/peers.json",
    )
    for name, default in (
        ("markdown", "docs/benchmarks.md"),
        ("chart", "docs/benchmarks.svg"),
        ("readme", "README.md"),
        ("measurements", "benchmarks/published.json"),
    ):
        parser.add_argument(
            f"--{name}", type=Path, default=ROOT / default, help=f"default: {default}"
        )
    options = parser.parse_args()
    try:
        run = read(options.files)
        texts = {
            options.markdown: replaced(options.markdown, TABLE, tables.markdown(run)),
            options.readme: replaced(options.readme, HEADLINES, tables.headlines(run)),
            options.measurements: listing(run),
        }
    except (OSError, ValueError) as error:
        sys.exit(f"error: {error}")
    from benchmarks.report import chart  # the tests import this module without matplotlib

    chart.draw(run, options.chart)
    for path, text in texts.items():
        path.write_text(text)
    print(
        f"wrote {options.markdown}, {options.chart}, {options.readme} and {options.measurements}",
        *tables.noise_warning(run),
        sep="\n",
    )


if __name__ == "__main__":
    main()
