"""What a refused command and closing a store cost, by the size of a state machine's state.

    python -m benchmarks.local.refusals

The state is a dict of short strings. The store uses MemFirst, so that no fsync hides the cost.
"""

import tempfile
import time
from contextlib import suppress
from statistics import median

import dengine

SIZES = 100, 10_000, 100_000
ROUNDS = 7
REFUSALS = 10


class Table(dengine.Machine):
    def __init__(self) -> None:
        self.rows: dict[str, str] = {}

    @dengine.command
    def fill(self, size: int) -> None:
        self.rows = {f"key {n}": f"value {n}" for n in range(size)}

    @dengine.command
    def refuse(self) -> None:
        raise dengine.Refused("no")


class Promising(Table):
    REFUSALS_CHANGE_NOTHING = True


def measure(kind: type[Table], size: int) -> tuple[float, float]:
    """Return the seconds of a refusal in a series, and of closing the store."""
    with (
        tempfile.TemporaryDirectory() as directory,
        dengine.open(directory, strategy="MemFirst", machines={"table": kind()}) as store,
    ):
        table = store.machine("table", Table)
        table.fill(size)
        times = []
        for _ in range(REFUSALS):
            started = time.perf_counter()
            with suppress(dengine.Refused):
                table.refuse()
            times.append(time.perf_counter() - started)
        started = time.perf_counter()
        store.close()
        return median(times), time.perf_counter() - started


def main() -> None:
    print("| Entries | Refusal | With `REFUSALS_CHANGE_NOTHING` | Closing |\n|--:|--:|--:|--:|")
    for size in SIZES:
        rounds = [(*measure(Table, size), *measure(Promising, size)) for _ in range(ROUNDS)]
        undone, closing, promised, _ = (median(each) * 1000 for each in zip(*rounds, strict=True))
        print(f"| {size:,} | {undone:.2g} ms | {promised:.2g} ms | {closing:.0f} ms |")


if __name__ == "__main__":
    main()
