"""The mutant patches and table match the source, and failpoints cost nothing in a release build."""

import ast
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.campaigns.mutants import plant
from tests.campaigns.mutants.table import MUTANTS
from tests.support import builds

ROOT = Path(__file__).resolve().parents[3]
CORE = ROOT / "dengine" / "_core"
FAILPOINT = re.compile(
    r" or FAILPOINT\([^)]+\)|FAILPOINT\([^)]+\) or |^ +FAILPOINT\([^)]+\)$", re.MULTILINE
)
BUILD_S = 120.0


def test_every_mutant_applies_and_is_in_the_table() -> None:
    if plant.is_planted(ROOT):
        pytest.skip("the mutants are already applied to this tree")
    numbers = set()
    for patch in plant.PATCHES.rglob("*.diff"):
        module = ROOT / plant.module_of(patch)
        assert "MUTANT" not in module.read_text()
        numbers |= {int(n) for n in plant.SITE.findall(plant.planted(module.read_text(), patch))}
    assert numbers == set(MUTANTS)
    assert plant.python_mutants() & {1, 252} == {252}


def test_every_test_in_the_table_exists() -> None:
    missing = []
    for test in sorted({test for mutant in MUTANTS.values() for test in mutant.tests}):
        file, _, name = test.partition("::")
        path = ROOT / file
        if not path.is_file() or (name and name not in function_names(path)):
            missing.append(test)
    assert missing == []


def function_names(path: Path) -> set[str]:
    return {
        node.name
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    }


@pytest.mark.long
def test_copy_with_an_older_python_module_is_not_current(tmp_path: Path) -> None:
    builds.copy_sources(tmp_path, bugs=True)
    assert builds.is_current(tmp_path)
    (tmp_path / "dengine" / "errors.py").write_text("")
    assert not builds.is_current(tmp_path)


def test_outdated_patch_is_rejected(tmp_path: Path) -> None:
    patch = tmp_path / "module.diff"
    patch.write_text("@@\n     b = 1\n+    b += MUTANT(1)\n@@\n-    c = 1\n+    c = MUTANT(2)\n")
    text = "def f():\n    b = 1\n    c = 1\n"
    assert plant.planted(text, patch).startswith(
        "def f():\n    b = 1\n    b += MUTANT(1)\n    c = MUTANT(2)\n"
    )
    for other in (text.replace("c = 1", "c = 2"), text + "    c = 1\n"):
        with pytest.raises(plant.DoesNotFit, match=r"module.diff: .* [02] times"):
            plant.planted(other, patch)


def machine_code(source: str, name: str, directory: Path) -> bytes:
    """Compile a module as the release build does, and return its machine code."""
    (directory / "module.pyx").write_text(source)
    directives = "boundscheck=False,wraparound=False,initializedcheck=False,cdivision=True"
    commands = [
        [
            sys.executable,
            "-m",
            "cython",
            "-3",
            "-X",
            directives,
            "-I",
            str(ROOT),
            "--module-name",
            f"dengine._core.{name.replace('/', '.')}",
            "module.pyx",
            "-o",
            "module.c",
        ],
        [
            "gcc",
            "-std=gnu11",
            "-O2",
            "-g0",
            "-fPIC",
            "-DCYTHON_WITHOUT_ASSERTIONS=1",
            "-D__LINE__=0",
            "-Wno-builtin-macro-redefined",  # C line numbers in tracebacks
            f"-I{CORE / 'base'}",
            f"-I{sysconfig.get_path('include')}",
            "-c",
            "module.c",
            "-o",
            "module.o",
        ],
        ["objcopy", "-O", "binary", "--only-section=.text", "module.o", "text"],
    ]
    for command in commands:
        subprocess.run(command, cwd=directory, check=True, timeout=BUILD_S)
    return (directory / "text").read_bytes()


@pytest.mark.long
@pytest.mark.parametrize("name", ["disk/jobs", "disk/log"])
def test_failpoints_compile_to_nothing(name: str, tmp_path: Path) -> None:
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
