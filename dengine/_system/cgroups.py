"""Finds the files of the cgroups that can limit this process's memory. It does not read them."""

from __future__ import annotations

import os
import re
from pathlib import Path

PROC = Path("/proc")
# By file system type. Above memory.high the kernel throttles a process almost to a halt.
LIMITS = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}


def memory_files() -> list[tuple[bytes, list[bytes]]]:
    """Return the usage file and the limit files of this process's cgroup and of its ancestors."""
    try:
        groups, mounts = (
            os.fsdecode((PROC / "self" / name).read_bytes()).splitlines()
            for name in ("cgroup", "mountinfo")
        )
    except OSError:
        return []
    paths = {
        controller: Path(path)
        for _, controllers, path in (g.split(":", 2) for g in groups)
        for controller in controllers.split(",")
    }
    kind, own = ("cgroup", paths["memory"]) if "memory" in paths else ("cgroup2", paths.get(""))
    if own is None:
        return []
    return [
        (bytes(directory / "memory.stat"), [bytes(directory / name) for name in LIMITS[kind]])
        for directory in directories(own, kind, mounts)
    ]


def directories(own: Path, kind: str, mounts: list[str]) -> list[Path]:
    """Return the directories of the cgroup `own` and of its visible ancestors, innermost first."""
    for line in reversed(mounts):  # a later mount hides an earlier one
        mount, _, filesystem = (part.split(" ") for part in line.partition(" - "))
        if filesystem[0] != kind or (
            kind == "cgroup" and "memory" not in filesystem[-1].split(",")
        ):
            continue
        root, point = unescaped(mount[3]), unescaped(mount[4])
        if own.is_relative_to(root) and ".." not in own.parts:  # a container mounts only its part
            below = own.relative_to(root)
            return [point / each for each in (below, *below.parents)]
    return []


def unescaped(field: str) -> Path:
    """Decode a path in mountinfo, which writes spaces and backslashes in octal."""
    return Path(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field))
