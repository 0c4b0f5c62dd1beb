"""Generated values that one version stores correctly are read by the other."""

import json
import os
from pathlib import Path

import pytest

from tests.released.versions import OLD, PREVIOUS, THIS, output

pytestmark = pytest.mark.released(PREVIOUS)
PROGRAM = Path(__file__).parents[1] / "values" / "generated.py"
TYPES, STEP = int(os.environ.get("TYPES", "500")), 500


@pytest.mark.parametrize("first", range(0, TYPES, STEP))
@pytest.mark.parametrize(("writer", "reader"), [(OLD, THIS), (THIS, OLD)], ids=["up", "down"])
def test_correct_values_stay_correct_in_both_directions(tmp_path, writer, reader, first):
    written, read = (
        json.loads(output(tree, PROGRAM, str(STEP), "--from", str(first), option, tmp_path))
        for tree, option in ((writer, "--write"), (reader, "--read"))
    )
    kept = [n for n, (outcome, *_) in enumerate(written) if outcome == "kept"]
    assert len(kept) > STEP / 3
    assert [first + n for n in kept if read[n] is False] == []
