"""Run jobs in a process pool that saves its results in a store, and skip them on the next run.

python examples/process_pool.py DIRECTORY [fork|spawn|forkserver]
"""

import multiprocessing
import sys

import dengine

NUMBERS = range(1, 201)


def solve(store: dengine.Database, number: int) -> None:
    """Save how many steps the Collatz sequence takes from `number` to 1."""
    steps, value = 0, number
    while value != 1:
        steps, value = steps + 1, 3 * value + 1 if value % 2 else value // 2
    store.put(f"steps/{number}", str(steps))


def main(directory: str, start_method: str | None = None) -> None:
    with dengine.connect(directory) as store:
        jobs = [(store, number) for number in NUMBERS if store.get(f"steps/{number}") is None]
        with multiprocessing.get_context(start_method).Pool(4) as pool:
            pool.starmap(solve, jobs)  # the store is pickled like any other argument
        longest = max(int(steps) for _, steps in store.items(prefix="steps/"))
        print(f"ran {len(jobs)} jobs; the longest sequence has {longest} steps")


if __name__ == "__main__":
    main(*sys.argv[1:])
