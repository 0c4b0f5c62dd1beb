"""Campaigns keep only their latest results."""

from pathlib import Path

import pytest

from tests.check import campaign as histories
from tests.mutants.__main__ import save_results
from tests.sim import __main__ as sim
from tests.support import evidence
from tests.torture import corrupt

pytestmark = pytest.mark.long


def simulate(file: Path, first: int = 1, seeds: int = 10) -> None:
    sim.keep(file, {"first": first, "seeds": seeds, "steps": 1, "violations": []})


def column(file: Path, name: str) -> list[object]:
    return [each[name] for each in evidence.load(file)["campaigns"]]


WRITERS = {
    "add": lambda file: evidence.add(file, {}, 1, {}),
    "note": lambda file: evidence.note(file, {}),
    "sim": simulate,
    "mutants": lambda file: save_results(file, {}),
    "histories": lambda file: histories.Evidence(file).add(histories.Run(1, 10)),
    "corrupt": lambda file: corrupt.keep(file, "small", corrupt.Table()),
}


@pytest.mark.parametrize("writer", WRITERS)
def test_results_of_other_sources_are_dropped(writer: str, tmp_path: Path) -> None:
    file = tmp_path / "results.json"
    evidence.save(file, {"campaigns": [{"sources": "older"}]})
    WRITERS[writer](file)
    assert column(file, "sources") == [evidence.SOURCES]


def test_every_change_of_the_package_changes_the_digest(tmp_path: Path) -> None:
    client = tmp_path / "dengine" / "client"
    client.mkdir(parents=True)
    digests = [evidence.digest(tmp_path)]
    for change in (
        lambda: (client / "a.py").write_text("1"),
        lambda: (client / "a.py").write_text("2"),
        lambda: (client / "a.py").rename(client / "b.py"),
    ):
        change()
        digests.append(evidence.digest(tmp_path))
    assert len(set(digests)) == 4
    for built in ("b.so", "b.c", "b.pyc"):
        (client / built).touch()
    assert evidence.digest(tmp_path) == digests[-1]


def test_a_repeated_command_replaces_only_its_own_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "life.json"
    for run, command in enumerate(["once", "once --nginx", "once"]):
        monkeypatch.setattr("sys.orig_argv", ["python", *command.split()])
        monkeypatch.setattr(evidence, "STARTED", str(run))
        evidence.note(file, {"run": run})
    evidence.note(file, {"run": 2})  # one run may have several results
    assert column(file, "run") == [1, 2, 2]


def test_repeated_seeds_replace_their_campaign(tmp_path: Path) -> None:
    for first in (1, 11, 1):
        simulate(tmp_path / "sim.json", first)
    assert column(tmp_path / "sim.json", "first") == [11, 1]
