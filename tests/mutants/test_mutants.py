"""Planted bugs fit the core that ships, which has none; failpoints cost nothing there."""
import json
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.mutants import plant
from tests.mutants.__main__ import drawn, failed
from tests.mutants.table import MUTANTS

ROOT = Path(__file__).resolve().parents[2]
CORE = ROOT / "dengine" / "_core"
SITE = re.compile(r"MUTANT\((\d+)\)")
FAILPOINT = re.compile(r" or FAILPOINT\([^)]+\)|FAILPOINT\([^)]+\) or |^ +FAILPOINT\([^)]+\)$",
                       re.MULTILINE)
BUILD_S = 120.0


def test_every_planted_bug_fits_and_is_in_the_table() -> None:
    if plant.is_planted(ROOT):
        pytest.skip("they are planted here already")
    bugs = set()
    for patch in plant.PATCHES.rglob("*.diff"):
        module = ROOT / plant.module_of(patch)
        assert "MUTANT" not in module.read_text()
        bugs |= {int(n) for n in SITE.findall(plant.planted(module.read_text(), patch))}
    assert bugs == set(MUTANTS)


def test_a_patch_that_no_longer_fits_is_refused(tmp_path: Path) -> None:
    patch = tmp_path / "module.diff"
    patch.write_text("@@\n     b = 1\n+    b += MUTANT(1)\n@@\n-    c = 1\n+    c = MUTANT(2)\n")
    text = "def f():\n    b = 1\n    c = 1\n"
    assert plant.planted(text, patch).startswith(
        "def f():\n    b = 1\n    b += MUTANT(1)\n    c = MUTANT(2)\n")
    for other in (text.replace("c = 1", "c = 2"), text + "    c = 1\n"):
        with pytest.raises(plant.DoesNotFit, match=r"module.diff: this stands [02] times"):
            plant.planted(other, patch)


def test_the_short_form_leaves_out_slow_bugs(tmp_path: Path) -> None:
    evidence = tmp_path / "mutants.json"
    every = drawn(len(MUTANTS), evidence)
    assert {1, 2} < set(every)
    evidence.write_text(json.dumps({"campaigns": [
        {"mutants": {"1": {"seconds": 0.5}, "2": {"seconds": 60.0}}}]}))
    assert drawn(len(MUTANTS), evidence) == [n for n in every if n != 2]


def test_the_short_form_repeats_what_failed_without_a_bug() -> None:
    assert list(failed({1: {"seeds": 3, "check": "Violation: two leaders"},
                        2: {"seeds": None, "check": "tests/test_a.py::test_b"},
                        10: {"seeds": None, "check": "the tests ended: -6"}})) == [
        "tests/test_a.py::test_b", *MUTANTS[10].tests]


def machine_code(source: str, name: str, directory: Path) -> bytes:
    """The instructions of one module, compiled as the release build does."""
    (directory / "module.pyx").write_text(source)
    directives = "boundscheck=False,wraparound=False,initializedcheck=False,cdivision=True"
    commands = [
        [sys.executable, "-m", "cython", "-3", "-X", directives, "-I", str(ROOT), "--module-name",
         f"dengine._core.{name.replace('/', '.')}", "module.pyx", "-o", "module.c"],
        ["gcc", "-std=gnu11", "-O2", "-g0", "-fPIC", "-DCYTHON_WITHOUT_ASSERTIONS=1",
         "-D__LINE__=0", "-Wno-builtin-macro-redefined",        # for tracebacks, of the C file
         f"-I{CORE / 'base'}", f"-I{sysconfig.get_path('include')}", "-c", "module.c",
         "-o", "module.o"],
        ["objcopy", "-O", "binary", "--only-section=.text", "module.o", "text"]]
    for command in commands:
        subprocess.run(command, cwd=directory, check=True, timeout=BUILD_S)
    return (directory / "text").read_bytes()


@pytest.mark.long
@pytest.mark.parametrize("name", ["disk/jobs", "disk/log"])
def test_a_site_is_no_machine_code(name: str, tmp_path: Path) -> None:
    source = (CORE / f"{name}.pyx").read_text()
    without = FAILPOINT.sub("", source)
    without = re.sub(r"from dengine._core.base.fault cimport .*", "", without)
    assert without != source
    assert "FAILPOINT" not in without
    for directory in (tmp_path / "sites", tmp_path / "none"):
        directory.mkdir()
    code = machine_code(source, name, tmp_path / "sites")
    assert len(code) > 500
    assert code == machine_code(without, name, tmp_path / "none")
