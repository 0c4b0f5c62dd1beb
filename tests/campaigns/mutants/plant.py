"""Applies the mutant patches to a copy of the source tree.

    python -m tests.campaigns.mutants.plant TREE

The shipped code contains no mutants. They are patches: `patches/PACKAGE/MODULE.diff` for a module
of the core, and the same for a Python module of `dengine/_PACKAGE`, `cache`, `cli`, `client` or
`engine`. Each hunk begins with a line `@@`. Its lines begin with a space, a minus or a plus, as in
a diff, and there are no line numbers. A hunk must match exactly once; comments are ignored. A
mutant is active only where `MUTANT(n)` is true, and turns the core's invariants off: see mutant.h.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

HERE = Path(__file__).parent
PATCHES = HERE / "patches"
HEADER = "mutant.h"
CORE = Path("dengine", "_core")
DECLARED = f"""

cdef extern from "{HEADER}" nogil:
    bint MUTANT(int n)
    bint CHECKS_INVARIANTS
"""
DEFINED = """

def MUTANT(n):
    return __import__("os").environ.get("DENGINE_MUTANT") == str(n)
"""
SITE = re.compile(r"MUTANT\((\d+)\)")
COMMENT = re.compile(r"(?:^\s*|  +)#(?: .*)?$")


class DoesNotFit(Exception):
    """A hunk matches its module zero times or more than once."""


def patch_of(module: Path) -> Path | None:
    """Return the patch for a module, given relative to the checkout, or None if it has none."""
    if module.suffix == ".pyx" and module.is_relative_to(CORE):
        patch = PATCHES / module.relative_to(CORE).with_suffix(".diff")
    elif module.suffix == ".py" and module.is_relative_to(CORE.parent):
        patch = PATCHES / module.relative_to(CORE.parent).with_suffix(".diff")
    else:
        return None
    return patch if patch.exists() else None


def module_of(patch: Path) -> Path:
    """Return the path of the module that a patch applies to, relative to the checkout."""
    if is_python(patch):
        return CORE.parent / patch.relative_to(PATCHES).with_suffix(".py")
    return CORE / patch.relative_to(PATCHES).with_suffix(".pyx")


def is_python(patch: Path) -> bool:
    package = patch.relative_to(PATCHES).parts[0] if patch.is_relative_to(PATCHES) else ""
    return package.startswith("_") or package in ("cache", "cli", "client", "engine")


def python_mutants() -> set[int]:
    """Return the numbers of the mutants that patch only Python modules."""
    found: dict[bool, set[int]] = {True: set(), False: set()}
    for patch in PATCHES.rglob("*.diff"):
        found[is_python(patch)] |= {int(n) for n in SITE.findall(patch.read_text())}
    return found[True] - found[False]


def code(lines: list[str], marker: int = 0) -> list[str]:
    """Return the lines without their comments. The first `marker` characters are not code."""
    return [
        line[:marker] + COMMENT.sub("", line[marker:])
        for line in lines
        if not COMMENT.match(line[marker:])
    ]


def planted(text: str, patch: Path) -> str:
    """Return the source of a module with all its mutants applied. Raise DoesNotFit on
    failure."""
    clean = code(text.splitlines())
    changes = [change(clean, hunk, patch) for hunk in hunks(patch)]
    for start, end, new in sorted(changes, key=lambda c: c[:2], reverse=True):
        clean[start:end] = new
    return "\n".join(clean) + (DEFINED if is_python(patch) else DECLARED)


def hunks(patch: Path) -> list[list[str]]:
    parts = ("\n" + patch.read_text()).split("\n@@\n")[1:]
    return [code(part.rstrip("\n").split("\n"), 1) for part in parts]


def change(clean: list[str], hunk: list[str], patch: Path) -> tuple[int, int, list[str]]:
    """Return the range of lines that a hunk replaces, and their replacement."""
    old = [line[1:] for line in hunk if line[0] in " -"]
    found = [i for i in range(len(clean)) if clean[i : i + len(old)] == old]
    if len(found) != 1:
        raise DoesNotFit(
            f"{patch.parent.name}/{patch.name}: this hunk matches {len(found)} "
            "times instead of once; update it for the current source:\n" + "\n".join(hunk)
        )
    before = next(i for i, line in enumerate(hunk) if line[0] != " ")
    after = next(i for i, line in enumerate(reversed(hunk)) if line[0] != " ")
    return (
        found[0] + before,
        found[0] + len(old) - after,
        [line[1:] for line in hunk[before : len(hunk) - after] if line[0] in " +"],
    )


def plant(tree: Path) -> None:
    """Apply all mutant patches to an unpatched source tree, in place."""
    for patch in sorted(PATCHES.rglob("*.diff")):
        module = tree / module_of(patch)
        module.write_text(planted(module.read_text(), patch))
    header = tree / CORE / "base" / HEADER
    header.write_text((HERE / HEADER).read_text())


def is_planted(tree: Path) -> bool:
    return (tree / CORE / "base" / HEADER).exists()


if __name__ == "__main__":
    plant(Path(sys.argv[1]))
