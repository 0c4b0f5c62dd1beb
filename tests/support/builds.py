"""Builds other flavours in a separate tree, leaving the checkout's compiled modules untouched."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.campaigns.mutants import plant
from tests.sim.live import COUNTED

ROOT = Path(__file__).resolve().parents[2]
APART = ROOT / "build" / "faults" / "tree"
FAILING = ROOT if COUNTED else APART  # the tree that has failpoints
PLANTED = ROOT if plant.is_planted(ROOT) else APART  # the tree that has mutants
# The same for the mutants of Python modules, which need no compiler.
PLANTED_PYTHON = ROOT if PLANTED == ROOT else APART.with_name("python")
BUILT = (".so", ".c", ".pyc")
LEFT_OUT = shutil.ignore_patterns(
    ".*", "build", "dist", "*.so", "__pycache__", "*.egg-info", "db", "logs"
)


def source_files(root: Path) -> list[Path]:
    """Return all files of dengine/, committed or not, except those that a build creates."""
    files = (root / "dengine").rglob("*")
    return sorted(file for file in files if file.suffix not in BUILT and file.is_file())


def copy_sources(tree: Path, bugs: bool = False) -> None:
    """Copy the checkout's sources to `tree`. Unchanged files keep their modification time.

    With `bugs`, apply all mutant patches to the core.
    """
    kept = set()

    def copy(source: str, target: str) -> str:
        kept.add(Path(target))
        patch = plant.patch_of(Path(source).relative_to(ROOT)) if bugs else None
        old, new = Path(target), Path(source).stat()
        if patch:
            text = plant.planted(Path(source).read_text(), patch)
            if not old.exists() or old.read_text() != text:
                old.write_text(text)
        elif not old.exists() or (old.stat().st_mtime_ns, old.stat().st_size) != (
            new.st_mtime_ns,
            new.st_size,
        ):
            shutil.copy2(source, target)
        return target

    shutil.copytree(ROOT, tree, ignore=LEFT_OUT, copy_function=copy, dirs_exist_ok=True)
    if bugs:
        copy(str(plant.HERE / plant.HEADER), str(tree / plant.CORE / "base" / plant.HEADER))
    for file in tree.rglob("*"):
        made = file.suffix == ".so" or "build" in file.relative_to(tree).parts
        if file.is_file() and file not in kept and not made:
            file.unlink()
    if (ROOT / "build" / "c").exists() and not bugs:  # reuse the generated C
        shutil.copytree(
            ROOT / "build" / "c", tree / "build" / "c", copy_function=copy, dirs_exist_ok=True
        )


def copy_modules(tree: Path) -> None:
    """Copy the checkout's compiled modules to `tree`."""
    for module in [*(ROOT / plant.CORE).rglob("*.so"), *(ROOT / "tests").rglob("*.so")]:
        shutil.copy2(module, tree / module.relative_to(ROOT))


def build(tree: Path, flavour: str, modules: str = "1", only: str = "") -> None:
    """Update and compile `tree`. `modules` selects the test modules, as in setup.py.

    If `only` names core modules, all others are copied from the checkout's release build.
    """
    copy_sources(tree, bugs=flavour == "faults")
    env = {**os.environ, "DENGINE_BUILD": flavour, "DENGINE_TESTS": modules}
    if only:
        env["DENGINE_MODULES"] = only
        for made in (ROOT / "build/release/temp").rglob("*.o"):
            target = tree / "build" / flavour / made.relative_to(ROOT / "build/release")
            if not target.exists():
                target.parent.mkdir(parents=True, exist_ok=True)
                os.utime(shutil.copy(made, target), (0, 0))  # outdated, in case it is selected
        copy_modules(tree)
    subprocess.run(
        [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"],
        cwd=tree,
        env=env,
        check=True,
    )


def build_apart(tree: Path) -> None:
    """Update FAILING, PLANTED or PLANTED_PYTHON, unless it is this checkout.

    The first two are the same tree, so a lock serializes campaigns that start at the same time.
    """
    if tree == ROOT:
        return
    tree.parent.mkdir(parents=True, exist_ok=True)
    with open(tree.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if tree == PLANTED_PYTHON:
            copy_sources(tree, bugs=True)
            copy_modules(tree)
        else:
            build(tree, "faults")


def why_not() -> str:
    """Return the skip reason for tests that need failpoints, or "" if failpoints are built."""
    if FAILING == ROOT:
        return ""
    if not (FAILING / plant.CORE).exists():
        return "modules with failpoints are not built: make mutants"
    return (
        ""
        if is_current(FAILING)
        else ("modules with failpoints are older than the sources: make mutants")
    )


def is_current(tree: Path) -> bool:
    """Return whether `tree` holds the current sources with all mutant patches applied."""
    for here in source_files(ROOT):
        patch = plant.patch_of(here.relative_to(ROOT))
        wanted = plant.planted(here.read_text(), patch).encode() if patch else here.read_bytes()
        there = tree / here.relative_to(ROOT)
        if not there.exists() or there.read_bytes() != wanted:
            return False
    return True


if __name__ == "__main__":
    build_apart(FAILING)
