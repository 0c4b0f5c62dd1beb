"""Builds the previous release, and runs programs and nodes with it or with the current version.

    python -m tests.released.versions   builds it once from the git history, in a few minutes

The current version is this checkout, or the one at $DENGINE_TREE. Of the earlier releases, only the
stored data is tested; see make.py.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support.cluster import ROOT, Cluster

# The highest cluster version of each release, and of the current version.
LEVELS = {"0.1": 1, "0.2": 2, "0.3": 3, "0.4": 4, "0.5": 4}
LEVELS |= dict.fromkeys(("0.6", "0.7", "0.8", "0.9", "0.10"), 5)
LEVEL = 5
PREVIOUS, COMMIT = "0.10", "303b256f"
RELEASED = {PREVIOUS: ROOT / "build" / "released" / PREVIOUS}
OLD = RELEASED[PREVIOUS]
THIS = Path(os.environ.get("DENGINE_TREE", ROOT)).resolve()
ARM = ROOT / "build" / "arm" / "root"  # has the current version for aarch64, after `make arm`
CCACHE = "/usr/lib/ccache"  # Debian's ccache compiler wrappers
WAIT_S = 120.0


def since(first: str) -> list[str]:
    """Return a release and all later ones."""
    return [*LEVELS][[*LEVELS].index(first) :]


def is_built() -> bool:
    return (OLD / "built").exists()


def build() -> None:
    """Compile the previous release with its default build settings."""
    if is_built():
        return
    shutil.rmtree(OLD, ignore_errors=True)
    OLD.mkdir(parents=True)
    packed = subprocess.run(
        ["git", "archive", COMMIT], cwd=ROOT, stdout=subprocess.PIPE, check=False
    )
    if packed.returncode:
        sys.exit(
            f"release {PREVIOUS} is not in this checkout's history; run `git fetch --unshallow`, "
            "or skip this step"
        )
    subprocess.run(
        ["tar", "-x", "--exclude=tests", "--exclude=benchmarks"],
        cwd=OLD,
        input=packed.stdout,
        check=True,
    )
    env = {name: value for name, value in os.environ.items() if not name.startswith("DENGINE")}
    env["PATH"] = f"{CCACHE}:{env['PATH']}"
    subprocess.run(
        [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"],
        cwd=OLD,
        env=env,
        check=True,
    )
    (OLD / "built").touch()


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


def output(tree: Path, *words: str | Path) -> str:
    """Like `run`, but require success, and return what was printed."""
    done = run(tree, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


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
    build()
