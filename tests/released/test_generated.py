"""What a release has stored correctly is still accepted without a warning, and read by both."""

import json
import os
from collections import Counter
from pathlib import Path

import pytest

from tests.released import versions

PROGRAM = Path(__file__).parents[1] / "values" / "generated.py"
TYPES, STEP = int(os.environ.get("TYPES", "500")), 500
SINCE_0_5 = versions.releases()[4:]  # earlier ones had other rules; see test_values.py


def run(tree, first, *arguments):
    done = versions.run(tree, PROGRAM, str(STEP), "--from", str(first), *arguments)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("first", range(0, TYPES, STEP))
@pytest.mark.parametrize("commit", SINCE_0_5)
def test_correct_values_stay_correct_in_both_directions(tmp_path, commit, first):
    old, new = versions.RELEASED[commit], versions.THIS
    create = "import dengine, sys; dengine.open(sys.argv[1], strategy='MemFirst').close()"
    assert versions.run(old, "-c", create, tmp_path / new.name).returncode == 0  # so both open it
    before, after = (run(tree, first, "--write", tmp_path / tree.name) for tree in (old, new))
    forwards = run(new, first, "--read", tmp_path / old.name)
    backwards = run(old, first, "--read", tmp_path / new.name)
    print(Counter((was, now) for (was, _), (now, _) in zip(before, after, strict=True)))
    kept = [n for n, (was, _) in enumerate(before) if was == "kept"]
    assert len(kept) > STEP / 3
    assert not [
        (first + n, after[n], forwards[n], backwards[n])
        for n in kept
        if after[n][0] != "kept" or False in (forwards[n], backwards[n])
    ]
