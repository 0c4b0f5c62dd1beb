"""Finds the files of the cgroups that can limit this process's memory. It does not read them."""

from __future__ import annotations

import io
import os
import re
from itertools import accumulate

PROC = "/proc"
# By file system type. Above memory.high the kernel throttles a process almost to a halt.
LIMITS = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}


def memory_files() -> list[tuple[bytes, list[bytes]]]:
    """Return the usage file and the limit files of this process's cgroup and of its ancestors."""
    try:
        groups, mounts = lines_of("cgroup"), lines_of("mountinfo")
    except OSError:
        return []
    paths = {
        controller: path
        for _, controllers, path in (g.split(":", 2) for g in groups)
        for controller in controllers.split(",")
    }
    kind, own = ("cgroup", paths["memory"]) if "memory" in paths else ("cgroup2", paths.get(""))
    if own is None:
        return []
    return [
        (
            os.fsencode(f"{directory}/memory.stat"),
            [os.fsencode(f"{directory}/{name}") for name in LIMITS[kind]],
        )
        for directory in directories(own, kind, mounts)
    ]


def directories(own: str, kind: str, mounts: list[str]) -> list[str]:
    """Return the directories of the cgroup `own` and of its visible ancestors, innermost first."""
    for line in reversed(mounts):  # a later mount hides an earlier one
        mount, _, filesystem = (part.split(" ") for part in line.partition(" - "))
        if filesystem[0] != kind:
            continue
        options = filesystem[-1].split(",")
        if kind == "cgroup" and "memory" not in options:
            continue
        _id, _parent, _device, mount_root, mount_point = mount[:5]
        parts = own.rstrip("/").split("/")
        root = unescaped(mount_root).rstrip("/").split("/")
        if parts[: len(root)] == root and ".." not in parts:  # a container mounts only its part
            point = unescaped(mount_point)
            return [*accumulate(parts[len(root) :], os.path.join, initial=point)][::-1]
    return []


def lines_of(name: str) -> list[str]:
    # A test may have patched `open`, and setup.py runs this file without the rest of the package.
    with io.FileIO(f"{PROC}/self/{name}") as file:
        return os.fsdecode(file.read()).splitlines()


def unescaped(field: str) -> str:
    """Decode a path in mountinfo, which writes spaces and backslashes in octal."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)
