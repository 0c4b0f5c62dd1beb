"""Hashes of source are the same on each Python, and match those that 0.10 made on any of them."""

import ast
import json
import sys
from pathlib import Path

import pytest

from dengine._machines import sources
from dengine._machines.edits import Source
from tests.machines.hashed.report import hashes_in

SAMPLE = Path(__file__).with_name("sample.txt")
RELEASED = json.loads(SAMPLE.with_name("0.10.json").read_text())
PARSES_ALIKE = "3.13" if sys.version_info >= (3, 13) else "3.11"


def source_of(name, same_effect=""):
    lines = SAMPLE.read_text().splitlines(keepends=True)[int(name.partition(":")[2]) - 1 :]
    return Source(sources.hashes_of(sources.function_in(lines)), {}, same_effect)


def test_hashes_are_the_stored_ones():
    assert hashes_in(str(SAMPLE)) == RELEASED["3.11"]


@pytest.mark.parametrize("empty", [0, False, None, [], ""])
def test_field_that_a_later_python_adds_changes_no_hash(monkeypatch, empty):
    for kind in (ast.Import, ast.ImportFrom, ast.Call):
        monkeypatch.setattr(kind, "_fields", (*kind._fields, "added"))
        monkeypatch.setattr(kind, "added", empty, raising=False)
    assert hashes_in(str(SAMPLE)) == RELEASED["3.11"]


@pytest.mark.parametrize("python", RELEASED)
def test_hashes_and_declarations_of_the_previous_release_match(python):
    for name, hash in RELEASED[python].items():
        if name.startswith("escape") and python not in ("3.11", PARSES_ALIKE):
            continue  # only that Python can tell what it made of this
        assert hash in source_of(name).hashes  # which that release looks for in an announcement
        assert source_of(name).edit([hash], []) == ""
        assert source_of(name).edit(["0badc0de"], []) == "0badc0de"
        assert source_of(name, f"0badc0de-{hash}").edit(["0badc0de"], []) == ""
