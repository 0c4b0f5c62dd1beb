"""Exhaustively damages small data directories and checks startup and `dengine check` on each.

    python -m tests.campaigns.torture.corrupt [--short] [--only NAME,…] [--workers N]

In each directory, every bit is flipped, every 512-byte block is zeroed, and every file is truncated
to every length, extended, removed and emptied. Each case runs `check` and then starts a single node
on an in-memory disk until it has applied its log. The exit status is 1 on silent data loss, on a
crash, or if `check` and startup disagree.

Startup must recover everything, refuse without changing a byte, or drop only entries that were
unacknowledged or beyond the newest watermark, the latter with a warning.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from ctypes import CDLL
from dataclasses import dataclass, field
from pathlib import Path

from dengine._core.inspect.reader import PAGE
from dengine.cli.fsck.findings import Severity
from dengine.cli.fsck.verify import Verification
from dengine.config import Strategy
from dengine.errors import CorruptionError, FormatError, StorageError
from tests.campaigns.torture.directories import CAPACITY, Victim, loaded, victim
from tests.campaigns.torture.start import PATH, Started, names_of, reader_of, start
from tests.sim.disk import Disk

BLOCK = 512
PUTS = 38  # two segments of 16 KiB, and the beginning of a third
VICTIMS: tuple[tuple[Strategy, str], ...] = (
    ("DiskFirst", "closed"),
    ("DiskFirst", "killed"),
    ("DiskFirst", "started again"),
    ("MemFirst", "closed"),
    ("MemFirst", "killed"),
    ("DiskFirst", "compacted"),
    ("DiskFirst", "saved"),
)
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, KEPT = -1, -3, 32 << 20  # malloc.h; bytes
SHORT_STEP = 509  # a prime; --short tests every nth bit and length
EXAMPLES = 5  # cases reported per kind of failure
REFUSALS = (CorruptionError, FormatError, StorageError)
DAMAGES = ("bit", "truncated", "longer", "zeroed block", "removed", "emptied")
# right:    all data is intact
# refused:  startup raised a storage error and changed nothing
# cut:      only unacknowledged entries were dropped
# unproven: acknowledged entries above the sync watermark were dropped, with a warning
# silent:   the content differs without an error
# crash:    startup raised any other error
OUTCOMES = ("right", "refused", "cut", "unproven", "silent", "crash")


@dataclass(frozen=True)
class Damage:
    kind: str
    path: str
    at: int = 0  # bit, bytes or block
    data: bytes | None = None  # the damaged contents, or None if the file is removed

    def __str__(self) -> str:
        return f"{self.kind} {self.at} of {self.path.removeprefix(PATH + '/')}"


def damages(files: dict[str, bytes], step: int = 1) -> Iterator[Damage]:
    for path, whole in files.items():
        for bit in range(0, 8 * len(whole), step):
            flipped = bytearray(whole)
            flipped[bit // 8] ^= 1 << bit % 8
            yield Damage("bit", path, bit, bytes(flipped))
        for size in range(1, len(whole), step):
            yield Damage("truncated", path, size, whole[:size])
        for more in (b"x", b"\n\n", bytes(BLOCK), b"x" * 2 * PAGE):
            yield Damage("longer", path, len(more), whole + more)
        for at in range(0, len(whole), BLOCK):
            if any(whole[at : at + BLOCK]):
                zeros = whole[:at] + bytes(BLOCK) + whole[at + BLOCK :]
                yield Damage("zeroed block", path, at // BLOCK, zeros)
        yield Damage("removed", path)
        yield Damage("emptied", path, 0, b"")


@dataclass
class Table:
    """Counts of outcomes, and examples of failures."""

    cases: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    trouble: dict[str, list[str]] = field(default_factory=dict)

    def add(
        self, victim: Victim, damage: Damage, outcome: str, disagreement: str, why: str
    ) -> None:
        self.cases[victim.kinds[damage.path], damage.kind, outcome] += 1
        case = f"{victim.name}: {damage}"
        if outcome in ("silent", "crash"):
            self.note(f"{outcome}: {victim.kinds[damage.path]} {damage.kind}", f"{case}: {why}")
        if disagreement:
            self.note(f"disagreement: {disagreement}", f"{case}: {why}")

    def note(self, kind: str, case: str) -> None:
        examples = self.trouble.setdefault(kind, [])
        if len(examples) < EXAMPLES:
            examples.append(case)

    def join(self, other: Table) -> None:
        self.cases += other.cases
        for kind, cases in other.trouble.items():
            for case in cases:
                self.note(kind, case)

    def rows(self) -> list[list[str | int]]:
        kinds = sorted(
            {(file, kind) for file, kind, _ in self.cases},
            key=lambda k: (k[0], DAMAGES.index(k[1])),
        )
        return [
            [file, kind, *(self.cases[file, kind, o] for o in OUTCOMES)] for file, kind in kinds
        ]

    def totals(self) -> dict[str, int]:
        return {
            o: sum(n for (_, _, other), n in self.cases.items() if other == o) for o in OUTCOMES
        }


class Bench:
    """Applies damage to one directory on a simulated disk."""

    def __init__(self, victim: Victim) -> None:
        self.victim = victim
        self.disk = Disk(1, CAPACITY)
        self.disk.keep_no_memo()  # the files are imported, so rely on the boot ID
        loaded(victim.files, self.disk)
        self.reader = reader_of(self.disk)

    def run(self, damage: Damage) -> tuple[str, Severity, str, str]:
        """Return the outcome, the verdict of `check`, any disagreement between them, and why."""
        before = dict(self.victim.files)
        if damage.data is None:
            del before[damage.path]
            self.disk.remove(damage.path)
        else:
            before[damage.path] = damage.data
            self.disk.put(damage.path, damage.data)
        writes = self.disk.calls("write")
        checked = Verification(self.reader, PATH.encode()).verify(*names_of(self.disk)).verdict
        if self.disk.calls("write") != writes or self.disk.open_files:
            raise AssertionError(f"{damage}: check wrote to the disk or left a file open")
        started: Started | None = None
        try:
            started = start(self.disk, self.victim.setup, self.victim.records)
            outcome, why = self.outcome(started), "; ".join(started.warnings)
        except REFUSALS as error:
            outcome = "refused" if self.disk.holds(before) else "silent"
            why = str(error)
        except Exception as error:
            outcome, why = "crash", repr(error)
        self.disk.kill()
        loaded(self.victim.files, self.disk)
        return outcome, checked, disagreement(outcome, checked), why

    def outcome(self, found: Started) -> str:
        v, last = self.victim, len(self.victim.records)
        good = (
            found.same
            and found.last <= last
            and found.digest == v.digests[found.last]
            and (found.term, found.vote) == v.hard_state
        )
        if not good or found.last < v.proven:
            return "silent"
        if found.last == last:
            return "right"
        if not found.warnings:
            return "silent"
        return "cut" if found.last >= v.acknowledged else "unproven"


def disagreement(outcome: str, checked: Severity) -> str:
    """Describe how `dengine check` and startup disagree, or return "" if they agree."""
    refused = outcome in ("refused", "crash")
    if refused != (checked >= Severity.CORRUPT):
        return f"startup: {outcome}, check: {checked.name.lower()}"
    if outcome in ("cut", "unproven") and checked != Severity.REPAIRABLE:
        return f"startup: {outcome}, check: {checked.name.lower()}"
    return ""


def victims(where: Path, puts: int = PUTS) -> list[Victim]:
    return [victim(where, strategy, how, puts) for strategy, how in VICTIMS]


def torture(victim: Victim, table: Table, step: int = 1) -> None:
    bench = Bench(victim)
    for damage in damages(victim.files, step):
        outcome, _, disagrees, why = bench.run(damage)
        table.add(victim, damage, outcome, disagrees, why)


def format_table(table: Table) -> str:
    header = ["file", "damage", *OUTCOMES]
    rows = [header, *table.rows(), ["all", "", *table.totals().values()]]
    return "\n".join(
        f"{row[0]:16} {row[1]:12} " + " ".join(f"{cell:>9}" for cell in row[2:]) for row in rows
    )


def work(name: str, step: int) -> Table:
    """Run all cases of one directory."""
    for what in (M_MMAP_THRESHOLD, M_TRIM_THRESHOLD):  # each case allocates megabytes
        CDLL(None).mallopt(what, KEPT)
    strategy, how = next((s, h) for s, h in VICTIMS if f"{s}, {h}" == name)
    table = Table()
    with tempfile.TemporaryDirectory(dir="/dev/shm") as where:
        torture(victim(Path(where), strategy, how, PUTS), table, step)
    return table


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--short", action="store_true", help=f"flip one bit in {SHORT_STEP}")
    parser.add_argument("--only", help="directories to test, such as DiskFirst-closed")
    parser.add_argument("--workers", type=int, default=2)
    options = parser.parse_args()
    names = [f"{strategy}, {how}" for strategy, how in VICTIMS]
    if options.only:
        names = [only.replace("-", ", ", 1) for only in options.only.split(",")]
    whole, begun = Table(), time.monotonic()
    with ProcessPoolExecutor(options.workers) as pool:
        step = SHORT_STEP if options.short else 1
        jobs = {pool.submit(work, name, step): name for name in names}
        for job in as_completed(jobs):
            table = job.result()
            print(
                f"{jobs[job]}: {sum(table.cases.values())} cases, {time.monotonic() - begun:.0f} s",
                flush=True,
            )
            whole.join(table)
    print(format_table(whole))
    for kind, cases in whole.trouble.items():
        print(f"\n{kind}", *cases, sep="\n    ")
    return 1 if whole.trouble else 0


if __name__ == "__main__":
    raise SystemExit(main())
