"""The mutant patches and table match the source, and failpoints cost nothing in a release build."""

import ast
import json
import os
import re
import select
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.mutants import __main__ as runner
from tests.mutants import plant
from tests.mutants.__main__ import killing_tests, pick
from tests.mutants.table import MUTANTS
from tests.support import builds

ROOT = Path(__file__).resolve().parents[2]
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


def test_short_form_skips_slow_mutants() -> None:
    timings = json.loads(runner.TIMINGS.read_text())
    assert max(timings.get(str(n), 0) for n in pick(len(MUTANTS))) <= runner.QUICK_S


def test_short_form_uses_the_killing_tests_as_its_baseline() -> None:
    assert list(
        killing_tests(
            {
                1: {"seeds": 3, "check": "Violation: two leaders"},
                2: {"seeds": None, "check": "tests/test_a.py::test_b"},
                10: {"seeds": None, "check": "pytest exited with -6"},
            }
        )
    ) == ["tests/test_a.py::test_b", *MUTANTS[10].tests]


def test_recorded_kills_are_reused_only_on_request(tmp_path, monkeypatch, capsys) -> None:
    def campaign(check: str, *options: str) -> int:
        monkeypatch.setattr(
            runner, "run_mutant", lambda *_: {"seeds": None, "check": check, "seconds": 1}
        )
        monkeypatch.setattr(sys, "argv", ["mutants", *options])
        return runner.main()

    monkeypatch.setattr(runner, "PROGRESS", tmp_path / "progress.json")
    monkeypatch.setattr(runner, "TIMINGS", tmp_path / "timings.json")
    monkeypatch.setattr(runner, "MUTANTS", {1: MUTANTS[1]})
    monkeypatch.setattr(runner, "build_apart", lambda _: None)
    monkeypatch.setattr(runner, "baseline_passes", lambda *_: True)
    assert campaign("a test") == 0
    assert campaign("", "--resume") == 0
    assert "1 of these did not run" in capsys.readouterr().out
    assert campaign("") == 1


# Stands in for pytest. Under mutant 2 it hangs, and so does a child process. Both hold a FIFO open.
HANGING = """
import os, time
if os.environ["DENGINE_MUTANT"] == "2":
    os.write(os.open("fifo", os.O_WRONLY), b"started")
    os.fork()
    time.sleep(60)
print("FAILED tests/test_a.py::test_b")
"""


@pytest.mark.long
def test_campaign_continues_after_a_hang(tmp_path, monkeypatch, capsys) -> None:
    (tmp_path / "pytest.py").write_text(HANGING)
    os.mkfifo(tmp_path / "fifo")
    monkeypatch.setattr(runner, "PLANTED", tmp_path)
    monkeypatch.setattr(runner, "TIMEOUT_S", 3)
    monkeypatch.setattr(runner, "MIN_KILL_RATE", 0)
    monkeypatch.setattr(runner, "MUTANTS", dict.fromkeys((2, 3), MUTANTS[321]))
    monkeypatch.setattr(runner, "build_apart", lambda _: None)
    monkeypatch.setattr(runner, "baseline_passes", lambda *_: True)
    monkeypatch.setattr(sys, "argv", ["mutants", "--only=2,3"])
    with open(os.open(tmp_path / "fifo", os.O_RDONLY | os.O_NONBLOCK), "rb", 0) as fifo:
        assert runner.main() == 1
        assert fifo.read(100) == b"started"
        assert select.select([fifo], [], [], 20)[0], "a process is left"
    assert re.search(r"HANGS.*\n.*test_b\n\n1 of 2 killed", capsys.readouterr().out)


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
