"""Check that several interpreters give all functions of one standard library the same hashes.

    python -m tests.machines.hashed PYTHON...

The files are those of the interpreter that runs this, which should be the oldest. The others need
msgspec, but no compiled core.

0.10.json has what release 0.10 made of the functions in sample.txt, on each Python. It is the
output of `PYTHON tests/machines/hashed/report.py tests/machines/hashed/sample.txt`, with that
release on the path.
"""

import json
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

HERE = Path(__file__).parent


def hashes_by(python: str, files: list[Path]) -> dict[str, str]:
    env = os.environ | {"PYTHONPATH": str(HERE.parents[2])}
    command = [python, "-B", "-W", "ignore", HERE / "report.py", *files]
    return json.loads(subprocess.check_output(command, env=env))


def main(pythons: list[str]) -> int:
    library = Path(sysconfig.get_path("stdlib"))
    skipped = {"site-packages", "test", "tests", "idle_test"}
    files = [each for each in library.rglob("*.py") if skipped.isdisjoint(each.parts)]
    files += library.glob("test/test_fstring.py")
    own = hashes_by(sys.executable, files)
    failures = 0
    for python in pythons:
        found = hashes_by(python, files)
        differing = sorted({key for key, _ in own.items() ^ found.items()})
        print(
            f"{python}: {len(differing)} of {len(own)} functions differ", *differing[:20], sep="\n"
        )
        failures += len(differing)
    return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
