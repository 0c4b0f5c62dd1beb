"""What all benchmarks share: figures, their medians and spread, and the machine they hold for."""

import argparse
import json
import math
import os
import platform
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from functools import cache
from importlib import metadata
from pathlib import Path
from statistics import median
from typing import Any, Literal, Self

import numpy
from rich import box
from rich.console import Console
from rich.table import Table

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks.goals import judged
from benchmarks.others import Others, Window, cpu_ns

ROOT = Path(__file__).resolve().parent.parent
TMPFS = Path("/dev/shm")
PACKAGES = ("dengine", "uvloop", "httptools")
NOISY = 0.1             # the part of the machine that others may take
WIDTH = 170             # of the output where it is not a terminal
console = Console(highlight=False, width=None if sys.stdout.isatty() else WIDTH)


@dataclass(frozen=True)
class Figure:
    """One measured loop. `busy`: the part of a core that the load generator took, where it is a
    process of its own; near 1 it is the generator that was measured."""

    requests: int
    errors: int
    seconds: float
    p50_us: float
    p99_us: float
    max_us: float
    p999_us: float = math.nan
    busy: float = math.nan

    @classmethod
    def of(cls, latencies_ns: Sequence[int], seconds: float, errors: int = 0,
           busy: float = math.nan, requests: int = 0) -> Self:
        """`requests`: how many there were, if not each was timed."""
        ordered = numpy.sort(numpy.asarray(latencies_ns))       # there may be millions
        p50, p99, p999, most = (float(quantile(ordered, q)) / 1000 for q in (0.5, 0.99, 0.999, 1.0))
        return cls(requests or len(ordered), errors, seconds, p50, p99, most, p999, busy)

    @property
    def rate(self) -> float:
        return self.requests / self.seconds

    @classmethod
    def merged(cls, rounds: Sequence[Self]) -> Self:
        """The median of each column; of errors the sum and of maxima the largest."""
        middle = {
            name: median(getattr(figure, name) for figure in rounds)
            for name in ("requests", "seconds", "p50_us", "p99_us", "p999_us", "busy")
        }
        return cls(
            int(middle["requests"]), sum(f.errors for f in rounds), middle["seconds"],
            middle["p50_us"], middle["p99_us"], max(f.max_us for f in rounds), middle["p999_us"],
            middle["busy"],
        )


def quantile(ordered: "Sequence[float] | numpy.ndarray[Any, Any]", q: float) -> float:
    """The nearest rank: a value that was measured."""
    return ordered[max(0, math.ceil(q * len(ordered)) - 1)] if len(ordered) else math.nan


class Device:
    """What the disk below a path is given from here on, by anyone. The kernel's count per process
    is no use: it charges a whole large folio for each dirty block."""

    def __init__(self, path: Path) -> None:
        number = path.stat().st_dev
        self.stat = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}/stat")
        self.before, self.began = self._bytes(), time.monotonic()

    def _bytes(self) -> float:
        """NaN where there is no device (tmpfs)."""
        try:
            return 512.0 * int(self.stat.read_text().split()[6])
        except OSError:
            return math.nan

    @property
    def written(self) -> float:
        return self._bytes() - self.before

    @property
    def mb_s(self) -> float:
        return self.written / 1e6 / (time.monotonic() - self.began)


def cpu_s(pid: int) -> float:
    """Processor time of a process, with that of its threads that have ended."""
    return cpu_ns(pid) / 1e9


def anonymous_bytes() -> int:
    """Resident memory of this process but for mapped files."""
    status = Path("/proc/self/status").read_text()
    return 1024 * int(status.partition("RssAnon:")[2].split()[0])


@cache
def others() -> Others:
    """Watches the other processes from the first call on."""
    return Others()


def disturbance(windows: Sequence[Window]) -> tuple[float, str]:
    """The part of the machine that others took in these windows, and a sentence about it."""
    wall = windows[-1].ended - windows[0].began
    strangers = sum(w.strangers for w in windows) / wall
    host = sum(w.stolen for w in windows) / wall
    disturbed = sum(w.ended - w.began for w in windows if w.disturbed()) / wall
    return (strangers + host) / (os.cpu_count() or 1), (
        f"Other processes took {strangers:z.1%} of a core and the host {host:.1%}; "
        f"they disturbed {disturbed:.0%} of the time.")


def machine() -> str:
    """One line: processor, cores, kernel, versions."""
    info = Path("/proc/cpuinfo").read_text()
    models = [line.split(":")[1].strip() for line in info.splitlines() if "model name" in line]
    model = models[0] if models else platform.machine()
    versions = [f"Python {platform.python_version()}"]
    for name in PACKAGES:
        try:
            versions.append(f"{name} {metadata.version(name)}")
        except metadata.PackageNotFoundError:
            versions.append(f"{name} from the checkout")
    return f"{model}, {os.cpu_count()} cores · Linux {platform.release()} · {', '.join(versions)}"


def table(title: str, *columns: str) -> Table:
    """Columns whose name starts with `-` are words, all others are numbers."""
    made = Table(title=title, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False)
    for name in columns:
        justify: Literal["left", "right"] = "left" if name.startswith("-") else "right"
        made.add_column(name.removeprefix("-"), justify=justify, no_wrap=True)
    return made


def arguments(text: str, **listed: Any) -> argparse.ArgumentParser:
    """A parser with the first paragraph of a module's text, and the options of all benchmarks.
    A benchmark begins with this, so the other processes are watched from here on."""
    others()
    parser = argparse.ArgumentParser(
        description=text.split("\n\n")[0],
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
        **listed,
    )
    parser.add_argument("--dir", type=Path, help="parent of the temporary data directories")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    return parser


@contextmanager
def scratch(options: argparse.Namespace, parent: Path | None = None) -> Iterator[Path]:
    """A directory that is removed at the end; its file system is what syncs are measured on. What
    others left to write is written before."""
    os.sync()
    with tempfile.TemporaryDirectory(prefix="dengine-bench-",
                                     dir=parent or options.dir) as directory:
        yield Path(directory)


def report(options: argparse.Namespace, figures: Sequence[Any],
           goals: Mapping[str, Sequence[float]] | None = None, peers: str = "",
           shown: Table | None = None) -> None:
    """Says which goals (goals.py) are met, given what each round measured, and writes --json.
    `peers`: the versions of what was measured beside dengine; `shown`: the table that the report
    has too, where sections.py makes none of the figures."""
    part, said = disturbance(others().windows())
    console.print(said + (" Run it again on a quiet machine." if part > NOISY else ""))
    for name, measured in (goals or {}).items():
        console.print(judged(name, measured))
    if options.json:
        content = {
            "benchmark": Path(sys.argv[0]).stem,
            "machine": machine(),
            "peers": peers,
            "when": time.strftime("%Y-%m-%d %H:%M"),
            "others": part,
            "arguments": {k: ",".join(map(str, v)) if isinstance(v, list) else str(v)
                          for k, v in vars(options).items()},
            "goals": {name: list(measured) for name, measured in (goals or {}).items()},
            "table": shown and {"title": shown.title, "head": [c.header for c in shown.columns],
                                "rows": [*zip(*(c.cells for c in shown.columns), strict=True)]},
            "figures": [f if isinstance(f, dict) else asdict(f) for f in figures],
        }
        options.json.parent.mkdir(parents=True, exist_ok=True)
        options.json.write_text(json.dumps(finite(content), indent=1, allow_nan=False) + "\n")
        console.print(f"written: {options.json}")


def finite(value: Any) -> Any:
    """JSON has no word for what is no number: null."""
    if isinstance(value, dict):
        return {k: finite(v) for k, v in value.items()}
    if isinstance(value, list | tuple):
        return [finite(v) for v in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def comma(kind: type) -> Any:
    """An option's type: a list, separated by commas."""
    return lambda text: [kind(part) for part in text.split(",")]

