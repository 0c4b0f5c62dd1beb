"""Which tests a run of pytest selects."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.cluster import ROOT
from tests.support.sample import KEPT


def run_pytest(*arguments, root=ROOT):
    return subprocess.check_output(
        [sys.executable, "-m", "pytest", *arguments],
        cwd=root,
        env={"PATH": os.environ["PATH"]},
        text=True,
    )


def collected(*arguments):
    return {line for line in run_pytest("--collect-only", *arguments).splitlines() if "::" in line}


def test_the_sample_names_only_existing_tests():
    for test in KEPT:
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / file).read_text()


@pytest.mark.long
def test_the_sample_and_the_rest_are_all_tests():
    file = "tests/node/test_repair.py"
    sample, rest = (collected(file, "--part", part) for part in ("sample", "rest"))
    assert sample ^ rest == collected(file)
    assert sum("test_damaged_node_refetches_its_log" in test for test in sample) == 3


@pytest.mark.long
def test_one_line_says_how_to_build_the_compiled_test_modules(tmp_path):
    shutil.copytree(ROOT / "tests", tmp_path / "tests", ignore=shutil.ignore_patterns("*.so"))
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    output = run_pytest("tests/core", "-k", "crc", root=tmp_path)
    assert output.count("run `make test`") == 1
    assert " passed" in output
