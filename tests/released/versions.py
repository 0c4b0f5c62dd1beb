"""Builds the released versions, and runs programs and nodes with any version.

    python -m tests.released.versions [COMMIT...]   builds them once, in a few minutes each

The current version is this checkout, or the one at $DENGINE_TREE. Released versions are built from
the git history. Without it, only their archived directories (COMMIT.tar.xz) can be tested.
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

# The highest cluster version of releases 0.1 to 0.6, and of the current version.
LEVELS = {"e12d8fd": 1, "72aac04": 2, "5ba338b": 3, "5fe701d": 4, "2413fc08": 4, "59b4d6d2": 5}
LEVEL = 5
RELEASED = {commit: ROOT / "build" / "released" / commit for commit in LEVELS}
THIS = Path(os.environ.get("DENGINE_TREE", ROOT)).resolve()
ARM = ROOT / "build" / "arm" / "root"  # has the current version for aarch64, after `make arm`
CCACHE = "/usr/lib/ccache"  # Debian's ccache compiler wrappers
WAIT_S = 120.0


def is_built(commit: str) -> bool:
    return (RELEASED[commit] / "built").exists()


def releases(since: int = 1, until: int = LEVEL) -> list[Any]:
    """Return a test parameter, the commit, for each release with such a cluster version."""
    return [
        pytest.param(commit, marks=pytest.mark.released(commit))
        for commit, level in LEVELS.items()
        if since <= level <= until
    ]


def build(commit: str) -> None:
    """Compile a released version with its default build settings."""
    tree = RELEASED[commit]
    if is_built(commit):
        return
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    packed = subprocess.run(
        ["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=False
    )
    if packed.returncode:
        sys.exit(
            f"commit {commit} is not in this checkout's history; run `git fetch --unshallow`, "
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
    return own | {"PYTHONPATH": str(tree)}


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
    for released in sys.argv[1:] or RELEASED:
        build(released)
