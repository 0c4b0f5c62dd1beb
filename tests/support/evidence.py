"""Reads and writes evidence files, which hold the campaigns' latest results.

    python -m tests.support.evidence    lists the campaigns that have not run on these sources

`make release` imports this module before anything is installed, so it uses no other package.
"""

from __future__ import annotations

import hashlib
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
GIT_S = 10.0
STARTED = datetime.now(UTC).isoformat()  # tells this run's results from those of earlier runs
BUILT = (".so", ".c", ".pyc")
# The make target that writes each file. `make spec` writes traces.json once all else has passed.
CAMPAIGNS = {
    "chaos.json": "chaos",
    "histories.json": "histories",
    "life.json": "life",
    "mutants.json": "mutants",
    "sim.json": "sim",
    "soak.json": "soak",
    "torture.json": "torture",
    "traces.json": "spec",
}
SKIPPED = 77  # the exit status that .ci/run reports as skipped


def commit(*paths: str) -> str:
    """Return the short hash of the last commit to these paths, or "" outside a repository."""
    done = subprocess.run(
        ["git", "log", "-1", "--format=%h", "--", *paths],
        cwd=ROOT,
        text=True,
        capture_output=True,
        timeout=GIT_S,
        check=False,
    )
    return done.stdout.strip()


def source_files(root: Path) -> list[Path]:
    """Return all files of dengine/, committed or not, except those that a build creates."""
    files = (root / "dengine").rglob("*")
    return sorted(file for file in files if file.suffix not in BUILT and file.is_file())


def digest(root: Path) -> str:
    """Return a hash of the names and contents of these files. Results are kept per such hash."""
    files = [
        (file.relative_to(root).as_posix(), hashlib.sha256(file.read_bytes()).hexdigest())
        for file in source_files(root)
    ]
    return hashlib.sha256(repr(files).encode()).hexdigest()[:16]


SOURCES = digest(ROOT)  # at the start, so that a later edit does not get this run's results


def load(file: Path) -> dict[str, Any]:
    """Return the contents of an evidence file, or no campaigns if it does not exist."""
    data: dict[str, Any] = json.loads(file.read_text()) if file.exists() else {"campaigns": []}
    return data


def current(file: Path, sources: str = SOURCES) -> dict[str, Any]:
    """Like `load`, without the campaigns of other sources. Saving the result drops those."""
    return {"campaigns": [c for c in load(file)["campaigns"] if c.get("sources") == sources]}


def lacking(root: Path) -> Iterator[str]:
    """Describe each campaign that has no result for the sources in `root`."""
    sources = digest(root)
    for name, target in CAMPAIGNS.items():
        file = Path("tests", "evidence", name)
        if not current(root / file, sources)["campaigns"]:
            state = "outdated" if (root / file).exists() else "absent"
            yield f"make {target} has not run on these sources: {file} is {state}"


def save(file: Path, data: dict[str, Any]) -> None:
    """Replace the file atomically, because campaigns may be interrupted."""
    file.parent.mkdir(parents=True, exist_ok=True)
    new = file.with_suffix(".new")
    new.write_text(json.dumps(data, indent=1) + "\n")
    new.replace(file)


def add(file: Path, head: dict[str, Any], seed: int, totals: dict[str, Any]) -> None:
    """Add a run's seed and totals to the campaign that matches these sources and `head`."""
    data, head = current(file), {"sources": SOURCES, **head}
    campaign = next(
        (c for c in data["campaigns"] if all(c.get(k) == v for k, v in head.items())), None
    )
    if campaign is None:
        campaign = dict(head)
        data["campaigns"].append(campaign)
    campaign["commit"] = commit(".")
    campaign["seeds"] = ranges([*numbers(campaign.get("seeds", "")), seed])
    campaign["totals"] = merged(campaign.get("totals", {}), totals)
    save(file, data)


def note(file: Path | None, result: dict[str, Any]) -> None:
    """Print a standalone result, and save it in place of earlier runs of the same command."""
    for name, value in result.items():
        print(f"{name:24} {value}")
    if file:
        command = " ".join(sys.orig_argv[1:]).replace(str(file), file.name)
        kept = [
            c
            for c in current(file)["campaigns"]
            if c.get("command") != command or c["started"] == STARTED
        ]
        head = {"sources": SOURCES, "commit": commit("."), "command": command, "started": STARTED}
        save(file, {"campaigns": [*kept, head | result]})


def merged(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    """Combine two totals: the maximum of `longest*` fields and the sum of all others."""
    result = dict(old)
    for name, value in new.items():
        if name not in old:
            result[name] = value
        elif isinstance(value, dict):
            result[name] = dict(sorted((Counter(old[name]) + Counter(value)).items()))
        elif name.startswith("longest"):
            result[name] = max(old[name], value)
        else:
            result[name] = old[name] + value
    return result


def numbers(text: str) -> list[int]:
    """ "1-3 7" -> 1, 2, 3, 7."""
    found: list[int] = []
    for part in text.split():
        first, _, last = part.partition("-")
        found += range(int(first), int(last or first) + 1)
    return found


def ranges(seeds: list[int]) -> str:
    parts: list[list[int]] = []
    for seed in sorted(set(seeds)):
        if parts and parts[-1][1] == seed - 1:
            parts[-1][1] = seed
        else:
            parts.append([seed, seed])
    return " ".join(f"{a}-{b}" if b > a else str(a) for a, b in parts)


if __name__ == "__main__":
    lines = [f"SKIPPED {line}" for line in lacking(ROOT)]
    print("\n".join(lines) or "every campaign has run on these sources")
    sys.exit(SKIPPED if lines else 0)
