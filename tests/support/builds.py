"""Builds of another flavour, apart from the checkout, whose modules stay as they are."""
from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.mutants import plant
from tests.sim.live import COUNTED

ROOT = Path(__file__).resolve().parents[2]
APART = ROOT / "build" / "faults" / "tree"
FAILING = ROOT if COUNTED else APART            # whose modules have failpoints
PLANTED = ROOT if plant.is_planted(ROOT) else APART         # and planted bugs
LEFT_OUT = shutil.ignore_patterns(".*", "build", "dist", "*.so", "__pycache__", "*.egg-info",
                                  "db", "logs", "evidence")


def copied(tree: Path, bugs: bool = False) -> None:
    """The checkout as it is now, without what is built; unchanged files keep their age. With
    `bugs` the core has all planted ones."""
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
                new.st_mtime_ns, new.st_size):
            shutil.copy2(source, target)
        return target

    shutil.copytree(ROOT, tree, ignore=LEFT_OUT, copy_function=copy, dirs_exist_ok=True)
    if bugs:
        copy(str(plant.HERE / plant.HEADER), str(tree / plant.CORE / "base" / plant.HEADER))
    for file in tree.rglob("*"):
        made = file.suffix == ".so" or "build" in file.relative_to(tree).parts
        if file.is_file() and file not in kept and not made:
            file.unlink()
    if (ROOT / "build" / "c").exists() and not bugs:        # translated already, but for the older
        shutil.copytree(ROOT / "build" / "c", tree / "build" / "c", copy_function=copy,
                        dirs_exist_ok=True)


def build(tree: Path, flavour: str, modules: str = "1", only: str = "") -> None:
    """Brings a tree up to date and compiles it; `modules` of the tests, as in setup.py. If `only`
    names modules of the core, all others are those of the checkout's release build."""
    copied(tree, bugs=flavour == "faults")
    env = {**os.environ, "DENGINE_BUILD": flavour, "DENGINE_TESTS": modules}
    if only:
        env["DENGINE_MODULES"] = only
        for module in [*(ROOT / plant.CORE).glob("*/*.so"), *ROOT.glob("tests/*/*.so")]:
            shutil.copy2(module, tree / module.relative_to(ROOT))
    subprocess.run([sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"], cwd=tree,
                   env=env, check=True)


def build_apart(tree: Path) -> None:
    """Brings FAILING or PLANTED up to date, where it is not this checkout. They are one tree, so of
    two campaigns that start together the second waits for the build of the first."""
    if tree == ROOT:
        return
    tree.parent.mkdir(parents=True, exist_ok=True)
    with open(tree.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        build(tree, "faults")


def why_not() -> str:
    """What a test says that needs failpoints and has none; "": it has them."""
    if FAILING == ROOT:
        return ""
    if not (FAILING / plant.CORE).exists():
        return "modules with failpoints are not built: make mutants"
    return "" if is_current(FAILING) else (
        "modules with failpoints are older than the core: make mutants")


def is_current(tree: Path) -> bool:
    """Is the core there the one here, with all planted bugs?"""
    for here in (ROOT / plant.CORE).rglob("*.p[yx][xd]"):
        patch = plant.patch_of(here.relative_to(ROOT))
        text = plant.planted(here.read_text(), patch) if patch else here.read_text()
        there = tree / here.relative_to(ROOT)
        if not there.exists() or there.read_text() != text:
            return False
    return True
