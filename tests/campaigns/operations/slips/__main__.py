"""Makes each slip of table.py on real nodes, and prints its outcome.

    python -m tests.campaigns.operations.slips [PREFIX...]

The exit status is 1 unless every slip ends in one healthy cluster with all acknowledged writes.

A slip is a procedure of the manual that is done twice, on the wrong node, with an old copy or with
another cluster's address. Meanwhile a supervisor restarts the nodes.
"""

import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.campaigns.operations.slips.table import SLIPS, play

AT_ONCE = 2  # a slip spends half of its time waiting


def passes(name: str) -> bool:
    with tempfile.TemporaryDirectory(prefix="dengine-slips-") as root:
        try:
            play(name, Path(root))
        except Exception:
            print(f"FAILED {name}\n{traceback.format_exc()}", flush=True)
            return False
    print(f"ok     {name:24} {SLIPS[name].__doc__}", flush=True)
    return True


def main(prefixes: list[str]) -> int:
    names = [name for name in SLIPS if name.startswith(tuple(prefixes or [""]))]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        passed = sum(pool.map(passes, names))
    print(f"{passed} passed, {len(names) - passed} failed")
    return 0 if passed == len(names) > 0 else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
