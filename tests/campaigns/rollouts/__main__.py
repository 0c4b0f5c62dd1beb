"""Print the outcome of each change in each kind of deployment, as in outcomes.txt.

    python -m tests.campaigns.rollouts [PART OF A CHANGE'S NAME]
    make test-long TESTS=tests/campaigns/rollouts      compares the table with outcomes.txt

changes.py has pairs of releases of an application with a state machine. Each is deployed as a
canary, node by node, with a rollback of one node or of all, by a reload of workers, and to a store
that is closed or killed, each with and without snapshots. Three engines in one process run the
cells, and server processes under load run a sample. Node 2 is killed, and the others stop cleanly.

In each cell the cluster keeps serving its keys. Either all nodes agree and have every acknowledged
effect, or one refuses, and the previous release heals it. test_rollback.py and test_fields.py
follow the other remedies that the messages give.
"""

import sys
import tempfile
from pathlib import Path

from tests.campaigns.rollouts.cells import COLUMNS, run_cell
from tests.campaigns.rollouts.changes import CHANGES


def print_row(name: str, cells: list[str]) -> None:
    print(" | ".join([f"{name:31}", *(f"{each:12}" for each in cells)]).rstrip(), flush=True)


def outcome(name: str, deployment: str, snapshot: bool) -> str:
    with tempfile.TemporaryDirectory() as directory:
        return run_cell(Path(directory), CHANGES[name], deployment, snapshot)


def main(only: str = "") -> None:
    print_row("without, with snapshots", COLUMNS)
    for name in (each for each in CHANGES if only in each):
        pairs = [[outcome(name, column, each) for each in (False, True)] for column in COLUMNS]
        print_row(name, [", ".join(dict.fromkeys(pair)) for pair in pairs])


if __name__ == "__main__":
    main(*sys.argv[1:])
