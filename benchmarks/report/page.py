"""Publishes a run: the tables in docs/benchmarks.md, the chart, and the figures in README.md.

    make bench-peers
    python -m benchmarks.report.page

The measurements are kept in benchmarks/published.json.

With several files, later ones replace the measurements of earlier ones. Use this to repeat a single
benchmark. Nothing is written unless every figure was measured, all on the same machine.
"""

import argparse
import json
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path

from benchmarks.harness.program import ROOT
from benchmarks.report import tables
from benchmarks.report.figures import Run
from benchmarks.report.sections import FIGURES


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
    missing = [
        f"{figure.measurement} ({system})"
        for figure in FIGURES
        for system in ("dengine", *figure.peers)
        if not merged.measurements.get(figure.measurement, {}).get(system)
    ]
    if missing:
        raise ValueError(
            f"not measured: {'; '.join(missing)}. Install the missing peers and run "
            "`make bench-peers`"
        )
    return merged


def replaced(path: Path, parts: Mapping[str, str]) -> str:
    """Return the file's text with each part between the markers that have its name."""
    text = path.read_text()
    for name, content in parts.items():
        start = f"<!-- {name} -->"
        end = f"<!-- /{name} -->"
        before, _, rest = text.partition(start)
        _, found, after = rest.partition(end)
        if not found:
            raise ValueError(f"{path} lacks the markers {start} and {end}")
        text = f"{before}{start}\n\n{content}\n{end}{after}"
    return text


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
            options.markdown: replaced(options.markdown, tables.markdown(run)),
            options.readme: replaced(options.readme, {"figures": tables.headlines(run)}),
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
