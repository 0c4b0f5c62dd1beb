"""Builds the released versions, and runs programs and nodes with any version.

    python -m tests.released.versions [RELEASE...]   builds them once, in a few minutes each

A release is named by its version, such as 0.3, or as `previous`.

The current version is this checkout, or the one at $DENGINE_TREE. Released versions are built from
the git history. Without it, only their archived directories (data-*.tar.xz) can be tested.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import ROOT, Cluster

COMMITS = {
    "0.1": "e12d8fd",
    "0.2": "72aac04",
    "0.3": "5ba338b",
    "0.4": "5fe701d",
    "0.5": "2413fc08",
    "0.6": "59b4d6d2",
    "0.7": "9ddd4f29",
    "0.8": "3980e969",
    "0.9": "4444f83c",
}
PREVIOUS = [*COMMITS][-1]
# The highest cluster version of each release, and of the current version.
LEVELS = {"0.1": 1, "0.2": 2, "0.3": 3, "0.4": 4, "0.5": 4, "0.6": 5, "0.7": 5, "0.8": 5, "0.9": 5}
LEVEL = 5
RELEASED = {release: ROOT / "build" / "released" / release for release in LEVELS}
THIS = Path(os.environ.get("DENGINE_TREE", ROOT)).resolve()
ARM = ROOT / "build" / "arm" / "root"  # has the current version for aarch64, after `make arm`
CCACHE = "/usr/lib/ccache"  # Debian's ccache compiler wrappers
WAIT_S = 120.0


def is_built(release: str) -> bool:
    return (RELEASED[release] / "built").exists()


def since(first: str) -> list[str]:
    return [*LEVELS][[*LEVELS].index(first) :]


def releases(since: int = 1, until: int = LEVEL) -> list[Any]:
    """Return a test parameter for each release with such a cluster version."""
    return [
        pytest.param(release, marks=pytest.mark.released(release))
        for release, level in LEVELS.items()
        if since <= level <= until
    ]


def build(release: str) -> None:
    """Compile a released version with its default build settings."""
    tree = RELEASED[release]
    if is_built(release):
        return
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    packed = subprocess.run(
        ["git", "archive", COMMITS[release]], cwd=ROOT, stdout=subprocess.PIPE, check=False
    )
    if packed.returncode:
        sys.exit(
            f"release {release} is not in this checkout's history; run `git fetch --unshallow`, "
            "or skip this step"
        )
    subprocess.run(
        ["tar", "-x", "--exclude=tests", "--exclude=benchmarks"],
        cwd=tree,
        input=packed.stdout,
        check=True,
    )
    env = {name: value for name, value in os.environ.items() if not name.startswith("DENGINE")}
    env["PATH"] = f"{CCACHE}:{env['PATH']}"
    subprocess.run(
        [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"],
        cwd=tree,
        env=env,
        check=True,
    )
    (tree / "built").touch()


def environment(tree: Path) -> dict[str, str]:
    own = {name: value for name, value in os.environ.items() if not name.startswith("DENGINE")}
    return own | {"PYTHONPATH": str(tree), "DENGINE_MUTANT": os.environ.get("DENGINE_MUTANT", "0")}


def python(tree: Path) -> list[str]:
    emulated = ["qemu-aarch64-static", "-L", str(ARM), str(ARM / "usr/bin/python3")]
    return emulated if tree == ARM else [sys.executable]


def run(tree: Path, *words: str | Path) -> subprocess.CompletedProcess[str]:
    """Run Python with only the version in `tree` on its path."""
    return subprocess.run(
        [*python(tree), *map(str, words)],
        env=environment(tree),
        cwd="/",
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


class Mixed(Cluster):
    """A cluster whose nodes run the versions in `trees`, by default the current one."""

    def __init__(self, root: Path, trees: dict[int, Path] | None = None, **more: Any) -> None:
        super().__init__(root, **more)
        self.trees = trees or {}

    def spawn(self, i: int) -> subprocess.Popen[bytes]:
        node, tree = self.nodes[i], self.trees.get(i, THIS)
        with node.log.open("ab") as log:
            return subprocess.Popen(
                [*python(tree), "-m", "dengine", "serve", "--config-path", str(node.config)],
                cwd=node.directory,
                env=environment(tree),
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
            )


if __name__ == "__main__":
    names = [PREVIOUS if name == "previous" else name for name in sys.argv[1:]]
    if unknown := set(names) - set(COMMITS):
        sys.exit(f"unknown release {min(unknown)}; choose from {', '.join(COMMITS)} and previous")
    for name in names or COMMITS:
        build(name)
