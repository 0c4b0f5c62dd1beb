"""Measures the checkers' detection rate for each kind of anomaly, and their false positives.

    python -m tests.campaigns.histories.power [--histories 1000] [--seed 1]

Exits with an error if a checker misses an anomaly that it should detect, or flags a valid history.
"""

import argparse
import random
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from tests.campaigns.histories.model import generate
from tests.campaigns.histories.mutate import MUTATIONS, SEARCHABLE
from tests.campaigns.histories.search import search_all
from tests.campaigns.histories.witness import check

OPERATIONS = 70  # per history; few, so that an anomaly cannot hide among them
CLIENTS = 6
KEYS = 2
TRIES = 50  # maximum histories generated per history with a usable site


@dataclass
class Power:
    """The number of histories with one kind of anomaly, and how many each checker detected."""

    kind: str
    histories: int = 0
    witness: int = 0
    search: int = 0

    @property
    def complete(self) -> bool:
        searched = self.search == self.histories or self.kind not in SEARCHABLE
        return self.witness == self.histories and searched

    def __str__(self) -> str:
        n = self.histories or 1
        search = f"{self.search / n:8.1%}" if self.kind in SEARCHABLE else "       –"
        return f"{self.kind:28} {self.histories:6} {self.witness / n:8.1%} {search}"


def good(seed: int) -> Iterator[tuple[int, list]]:
    """Yield valid histories for consecutive seeds, endlessly."""
    while True:
        unknown = (seed % 4) * 0.04
        yield (
            seed,
            generate(seed, OPERATIONS, clients=CLIENTS, keys=KEYS, unknown=unknown, refused=0.04),
        )
        seed += 1


def measure(kind: str, histories: int, seed: int) -> Power:
    power = Power(kind)
    for number, history in good(seed):
        if number - seed >= TRIES * histories or power.histories == histories:
            break
        bad = MUTATIONS[kind](history, random.Random(number))
        if bad is None:
            continue
        power.histories += 1
        power.witness += check(bad, 0) is not None
        if kind in SEARCHABLE:
            power.search += search_all(bad).result == "violation"
    return power


def false_alarms(histories: int, seed: int) -> list[int]:
    """Return the seeds of valid histories that a checker rejects."""
    found = []
    for number, history in good(seed):
        if number - seed == histories:
            return found
        if check(history, 0) or not search_all(history).good:
            found.append(number)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--histories", type=int, default=1000, help="histories per kind of anomaly")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    began = time.monotonic()
    print(f"{'fault':28} {'bad':>6} {'witness':>8} {'search':>8}")
    rows = []
    for kind in MUTATIONS:
        rows.append(measure(kind, options.histories, options.seed))
        print(rows[-1], flush=True)
    flagged = false_alarms(10 * options.histories, options.seed)
    print(
        f"good histories flagged: {len(flagged)} of {10 * options.histories} {flagged[:5]}; "
        f"{time.monotonic() - began:.0f} s"
    )
    if flagged or not all(row.complete and row.histories == options.histories for row in rows):
        sys.exit("a checker missed an anomaly or flagged a valid history")


if __name__ == "__main__":
    main()
