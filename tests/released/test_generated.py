"""What a release has stored correctly is still accepted, and read by both versions."""

import json
import os
from collections import Counter
from pathlib import Path

import pytest

from tests.released import versions

PROGRAM = Path(__file__).parents[1] / "values" / "generated.py"
TYPES, STEP = int(os.environ.get("TYPES", "500")), 500
SINCE_0_5 = versions.releases()[4:]  # earlier ones had other rules; see test_values.py
STRICTER = {
    "iterable": "does not say how to read it back",
    "type variable": "would be read as its bound",
    "array": "`ndarray`",
    "no __eq__": "`Handle`",
    "not comparable": "is not read back as it was written",
}


def run(tree, first, *arguments):
    done = versions.run(tree, PROGRAM, str(STEP), "--from", str(first), *arguments)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("first", range(0, TYPES, STEP))
@pytest.mark.parametrize("release", SINCE_0_5)
def test_correct_values_stay_correct_in_both_directions(tmp_path, release, first):
    old, new = versions.RELEASED[release], versions.THIS
    create = "import dengine, sys; dengine.open(sys.argv[1], strategy='MemFirst').close()"
    assert versions.run(old, "-c", create, tmp_path / new.name).returncode == 0  # so both open it
    before, after = (run(tree, first, "--write", tmp_path / tree.name) for tree in (old, new))
    forwards = run(new, first, "--read", tmp_path / old.name)
    backwards = run(old, first, "--read", tmp_path / new.name)
    changes, faults = Counter(), []
    for n, ((was, _, way), (now, details, _)) in enumerate(zip(before, after, strict=True)):
        is_stricter = was == "kept" and now in ("uncached", "not comparable")
        changes[way, was, now, reason(details) if is_stricter else ""] += 1
        is_newly_refused = now == "refused" != was and (was == "kept" or release != "0.5")
        is_kept = now == "kept" and False not in (forwards[n], backwards[n])
        if is_newly_refused or (was == "kept" and not (is_kept or is_stricter)):
            faults.append((first + n, was, after[n], forwards[n], backwards[n]))
    print(*(f"{count} {' / '.join(change)}" for change, count in sorted(changes.items())), sep="\n")
    assert sum(was == "kept" for was, *_ in before) > STEP / 3
    assert not faults
    assert not [change for change in changes if change[3] == "another reason"]


def reason(details):
    """Return why a value that a release has kept is now not cached, or gets a warning."""
    return next((name for name, text in STRICTER.items() if text in details), "another reason")
