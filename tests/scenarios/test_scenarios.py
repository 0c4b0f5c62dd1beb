"""Runs the scenario files, each of which scripts a situation from a paper or bug report."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.scenarios.play import Failure, play

FILES = sorted(Path(__file__).parent.glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_output_matches_the_file(path: Path) -> None:
    assert list(play(path)) == path.read_text().splitlines()


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_the_first_line_names_title_and_source(path: Path) -> None:
    assert re.fullmatch(r"# \S.* -- \S.*", path.read_text().splitlines()[0])


def test_scenario_files_are_found() -> None:
    assert len(FILES) >= 40


def test_failed_command_reports_file_and_line(tmp_path: Path) -> None:
    path = tmp_path / "wrong.txt"
    path.write_text("# Wrong -- nowhere\n> cluster nodes=3\n> kill 2\n")
    with pytest.raises(Failure, match=r"wrong\.txt:3: > kill 2: node 2 is dead"):
        list(play(path))
