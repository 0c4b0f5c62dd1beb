"""Other built trees of dengine, and how a program of this checkout runs with one of them."""

import argparse
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TypeVar

from benchmarks.common import ROOT

T = TypeVar("T")
THIS = "this tree"
# The package comes from the tree, but the benchmarks from here, so all trees get the same load.
START = ("import runpy, sys; sys.path.insert(0, {tree!r}); import dengine; sys.path[0] = {root!r}; "
         "runpy.run_module('benchmarks.{program}', run_name='__main__', alter_sys=True)")


def command(tree: Path, program: str, *words: object) -> list[str]:
    """The command that runs a program of benchmarks/ with the dengine of `tree`."""
    start = START.format(tree=str(tree), root=str(ROOT), program=program)
    return [sys.executable, "-B", "-c", start, *map(str, words)]


def built(text: str) -> Path:
    """The type of an option. Without this check Python would take the installed dengine."""
    tree = Path(text).resolve()
    if not any((tree / "dengine" / "_core").rglob("*.so")):
        raise argparse.ArgumentTypeError(f"{tree} has no compiled dengine: build it first")
    return tree


def add_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--before", type=built, action="extend", nargs="+", default=[],
                        metavar="TREE", help="other built trees, which are measured in turns")


def named(before: Sequence[Path]) -> dict[str, Path]:
    """This tree and the others. Each has the name of its directory, or its path if that is used."""
    trees = {THIS: ROOT}
    for tree in before:
        trees[str(tree) if tree.name in trees else tree.name] = tree
    return trees


def in_turns(sides: Iterable[T], rounds: int) -> list[T]:
    """Each side comes once in a round, and each round begins with another side."""
    every = list(sides)
    return [every[(turn + i) % len(every)] for turn in range(rounds) for i in range(len(every))]
