"""A short form of `make torture`: power cuts, damaged files, failing disks, kill -9, under load.

Power cuts need root, namespaces and loop devices. Kills need the modules of `make mutants`.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.campaigns.chaos.ground import INSIDE, missing
from tests.support.builds import why_not
from tests.support.cluster import ROOT

pytestmark = pytest.mark.long

WHY_NOT = missing()
RUN_S = 240.0


def torture(tmp_path: Path, what: str, kind: str, blows: int) -> dict:
    """Execute one run, which must inject a fault and pass, and return its verdict."""
    results = tmp_path / "results.json"
    environment = {k: v for k, v in os.environ.items() if k != INSIDE}
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.campaigns.torture",
            what,
            "--only",
            kind,
            "--blows",
            str(blows),
            "--results",
            str(results),
        ],
        cwd=ROOT,
        env=environment,
        text=True,
        capture_output=True,
        timeout=RUN_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(results.read_text())[0]


@pytest.mark.needs(WHY_NOT)
@pytest.mark.parametrize(
    ("kind", "blows", "reported"),
    [("DiskFirst, all", 2, 0), ("MemFirst, all", 2, 2), ("MemFirst, lost disk", 1, 0)],
)
def test_power_cuts(tmp_path, kind, blows, reported):
    verdict = torture(tmp_path, "cuts", kind, blows)
    assert (verdict["blows"], verdict["void"], verdict["lost"]) == (blows, 0, 0)
    assert verdict["reported"] == reported


@pytest.mark.parametrize(("kind", "blows"), [("repairs", 3), ("only holder", 1)])
def test_damaged_files(tmp_path, kind, blows):
    verdict = torture(tmp_path, "repairs", kind, blows)
    assert verdict["blows"] + verdict["void"] == blows
    assert verdict["looked"] > 0


@pytest.mark.parametrize(
    ("kind", "blows"), [("failed sync", 2), ("stalled disk", 1), ("full disk", 2)]
)
def test_failing_disks(tmp_path, kind, blows):
    assert torture(tmp_path, "disks", kind, blows)["blows"] == blows


@pytest.mark.skipif(bool(why_not()), reason=why_not())
def test_kills(tmp_path):
    assert torture(tmp_path, "kills", "kills", 2)["by"]["at a random moment"] >= 2
