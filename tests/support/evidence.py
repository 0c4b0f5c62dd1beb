"""Reads and writes evidence files, which hold the campaigns' latest results."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
GIT_S = 10.0
STARTED = datetime.now(UTC).isoformat()  # tells this run's results from those of earlier runs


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


def core() -> str:
    """Return the last commit that changed the core. Totals are accumulated per such commit."""
    return commit("dengine/_core", ":!*.pyi")


def load(file: Path) -> dict[str, Any]:
    """Return the contents of an evidence file, or no campaigns if it does not exist."""
    data: dict[str, Any] = json.loads(file.read_text()) if file.exists() else {"campaigns": []}
    return data


def current(file: Path) -> dict[str, Any]:
    """Like `load`, without the campaigns of other cores. Saving the result drops those."""
    latest = core()
    return {"campaigns": [c for c in load(file)["campaigns"] if c["core"] == latest]}


def save(file: Path, data: dict[str, Any]) -> None:
    """Replace the file atomically, because campaigns may be interrupted."""
    file.parent.mkdir(parents=True, exist_ok=True)
    new = file.with_suffix(".new")
    new.write_text(json.dumps(data, indent=1) + "\n")
    new.replace(file)


def add(file: Path, head: dict[str, Any], seed: int, totals: dict[str, Any]) -> None:
    """Add a run's seed and totals to the campaign that matches the current core and `head`."""
    data, head = current(file), {"core": core(), **head}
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
        head = {"core": core(), "commit": commit("."), "command": command, "started": STARTED}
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
