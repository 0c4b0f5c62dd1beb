"""The leak check of the debug build fails exactly those tests that leak memory blocks."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim import live
from tests.support.cluster import ROOT

LEAKY_TESTS = """
import ctypes
from dengine._core.store.kv import KV
from tests.sim.store import store

KEPT = []

def filled():
    kv = KV()
    store(kv, b"key", b"value")
    return kv

def test_all_is_freed():
    assert filled().count == 1

def test_freed_by_the_collector():
    cycle = [filled()]
    cycle.append(cycle)

def test_kept():
    KEPT.append(filled())

def test_leaked():
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(filled()))

def test_freed_again():
    KEPT.clear()
    assert filled().count == 1
"""


@pytest.mark.skipif(not live.COUNTED, reason="only the debug build counts live blocks")
@pytest.mark.parametrize(
    ("place", "caught"),
    [
        ("tests/core/test_planted.py", ["test_kept", "test_leaked"]),
        ("tests/store/test_store.py", ["test_kept", "test_leaked"]),
        ("tests/http/test_planted.py", []),  # exempt, because their server outlives the test
    ],
)
def test_injected_leak_fails_its_test(place: str, caught: list[str], tmp_path: Path) -> None:
    file = tmp_path / place
    file.parent.mkdir(parents=True)
    file.write_text(LEAKY_TESTS)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-p",
            "tests.conftest",
            "--rootdir",
            str(tmp_path),
            "-p",
            "no:cacheprovider",
            "-c",
            "/dev/null",
            "-q",
            "-rE",
            "--import-mode=importlib",
            str(file),
        ],
        cwd=tmp_path,
        env={"PYTHONPATH": str(ROOT), "COLUMNS": "400"},
        text=True,
        capture_output=True,
        timeout=60,
    )
    errors = [line for line in done.stdout.splitlines() if line.startswith("ERROR ")]
    assert len(errors) == len(caught), done.stdout + done.stderr
    for name, line in zip(caught, errors, strict=True):
        assert f"::{name} - AssertionError: " in line
        assert "slabs.h" in line
    assert "5 passed" in done.stdout
