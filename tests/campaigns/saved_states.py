"""Checks that generated states hash the same on several Pythons, and that each loads all saves.

    python -m tests.campaigns.saved_states [--states 1000] [--released DIRECTORY] PYTHON...

The interpreters need msgspec, attrs and pydantic, but not the compiled core. With `--released`,
that release also saves each state on each Python, and loads what this version has saved.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from dengine._machines import serialization
from tests.machines.states import state

ROOT = Path(__file__).resolve().parents[2]
IS_RELEASED = not Path(serialization.__file__).with_name("digests.py").exists()
if not IS_RELEASED:
    from dengine._machines import digests


def save(seed):
    if IS_RELEASED:
        return serialization.dumps(state(seed))
    return serialization.dumps_with_defaults(state(seed), {}, digests.digest_of)[0]


@cache
def expected(seed):
    return hash_of_loaded(save(seed)) if IS_RELEASED else digests.hash_of(state(seed))


@cache
def hash_of_loaded(data):
    """The release's hash depends on Python, but it is compared only within this process."""
    loaded = serialization.loads(data)
    if IS_RELEASED:
        return serialization.digest_of(loaded, False) or serialization.digest_of(loaded, True)
    return digests.hash_of(loaded)


def check(path):
    """Yield the seeds whose saved states differ from the generated ones."""
    has_digests = not IS_RELEASED and path.name.startswith("new")
    for seed, data in enumerate(map(bytes.fromhex, json.loads(path.read_text()))):
        if hash_of_loaded(data) != expected(seed) or (
            has_digests and data[: serialization.DIGEST] != expected(seed)
        ):
            yield seed


def work(step, place, count):
    """Run one step in one interpreter. Return whether it has failed."""
    if step == "save":
        Path(place).write_text(json.dumps([save(seed).hex() for seed in range(int(count))]))
        return False
    paths = sorted(Path(place).glob("new*" if IS_RELEASED else "*"))
    wrong = {path.name: seeds for path in paths if (seeds := [*check(path)])}
    release = "the release" if IS_RELEASED else "this version"
    print(f"{release} on {sys.version.split()[0]}: {len(paths)} x {count} states, wrong: {wrong}")
    return bool(wrong)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pythons", nargs="+")
    parser.add_argument("--states", default="1000")
    parser.add_argument("--released", type=Path)
    options = parser.parse_args()
    trees = {"new": ROOT} | ({"old": options.released.resolve()} if options.released else {})

    def run(python, tree, *arguments):
        command = [python, "-P", "-m", __spec__.name, "--work", *arguments, options.states]
        return subprocess.call(command, env=os.environ | {"PYTHONPATH": f"{tree}:{ROOT}"})

    with tempfile.TemporaryDirectory() as place:
        runs = [(each, name, tree) for each in options.pythons for name, tree in trees.items()]
        statuses = [
            run(python, tree, "save", f"{place}/{name}-{number}")
            for number, (python, name, tree) in enumerate(runs)
        ]
        statuses += [run(python, tree, "check", place) for python, _, tree in runs]
    return any(statuses)


if __name__ == "__main__":
    sys.exit(work(*sys.argv[2:]) if sys.argv[1:2] == ["--work"] else main())
