"""The instruction count guard detects an injected slowdown and a missing operation."""

import json
import sys
from pathlib import Path

import pytest

from tests import guard
from tests.support.cluster import ROOT
from tests.support.requirements import needs_program

pytestmark = pytest.mark.long

WITH_SLOWDOWN = """
from tests import guard

count = guard.counter()
for name, n, work in guard.compiled():
    if name == "kv get":
        count(name, n, work)
        count("slowed", n, lambda n: work(n + n // 20))
"""


@needs_program("valgrind")
def test_injected_slowdown_is_detected() -> None:
    found = guard.counted("-c", WITH_SLOWDOWN)
    _, failures = guard.compare({"kv get": found["kv get"]}, {"kv get": found["slowed"]})
    assert len(failures) == 1, failures
    assert failures[0].startswith("kv get: +")


def test_regressions_and_unmatched_operations_fail() -> None:
    before = {"a": 100.0, "b": 100.0, "c": 100.0, "gone": 1.0}
    table, failures = guard.compare(before, {"a": 102.9, "b": 103.1, "c": 90.0, "new": 1.0})
    assert failures == ["b: +3.1% instructions", "gone: only in the file", "new: only counted"]
    assert "better" in table[3]


def test_cost_is_the_difference_between_3n_and_n_iterations() -> None:
    parts = {
        1: 999,
        2: 150,
        3: 350,
        4: 999,
        5: 30,
        6: 50,
        7: 999,
        8: 35,
        9: 1000,
        10: 999,
        11: 30,
        12: 52,
    }
    assert guard.figures("one\t10\ntwo\t1\ntwo\t1\ntwo\t1\n", parts) == {"one": 10.0, "two": 11.0}


def test_guard_is_skipped_with_a_different_toolchain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    data = json.loads(guard.FILE.read_text())
    data["tools"]["compiler"] = "another"
    monkeypatch.setattr(guard, "FILE", tmp_path / "guard.json")
    monkeypatch.setattr(sys, "argv", ["guard"])
    monkeypatch.chdir(ROOT)
    guard.FILE.write_text(json.dumps(data))
    assert guard.main() == guard.SKIPPED
    assert "SKIPPED guard" in capsys.readouterr().out
