"""Put latency and extra memory of a MemFirst Store while it writes a snapshot.

One thread overwrites random keys at a fixed rate, first for --seconds without a snapshot and then
for as long as a snapshot takes. The first phase shows the pauses that the machine causes anyway.
"""

import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import dengine
from benchmarks.harness.machine import anonymous_bytes
from benchmarks.harness.program import (
    Measurements,
    argument_parser,
    comma_separated,
    print_table,
    save,
    scratch,
)
from benchmarks.report.figures import amount

VALUE = b"v" * 64
MEMORY_EVERY = 500  # puts between two readings of the memory use
COLUMNS = {"duration": "s", "p50": "s", "p99.9": "s", "max": "s", "peak memory": "B"}


def overwrite(
    store: dengine.Store, keys: int, rate: float, is_done: Callable[[float], bool]
) -> list[float]:
    """Put until `is_done(elapsed seconds)`, and return the values of COLUMNS."""
    rng, clock = random.Random(1), time.perf_counter
    latencies: list[float] = []
    peak, started = anonymous_bytes(), clock()
    while not latencies or not is_done(clock() - started):
        if (early := started + len(latencies) / rate - clock()) > 0:
            time.sleep(early)
        key, sent = b"k%015d" % rng.randrange(keys), clock()
        store[key] = VALUE
        latencies.append(clock() - sent)
        if len(latencies) % MEMORY_EVERY == 0:
            peak = max(peak, anonymous_bytes())
    elapsed = clock() - started
    return [elapsed, *np.quantile(latencies, (0.5, 0.999, 1), method="inverted_cdf"), peak]


def measure(store: dengine.Store, keys: int, rate: float, seconds: float) -> dict[str, list[float]]:
    for i in range(keys):
        store[b"k%015d" % i] = VALUE
    baseline = overwrite(store, keys, rate, lambda elapsed: elapsed >= seconds)
    with ThreadPoolExecutor(1) as pool:
        snapshot = pool.submit(store.snapshot)
        during = overwrite(store, keys, rate, lambda _: snapshot.done())
        snapshot.result()
    return {"no snapshot": baseline, "snapshot": during}


def main() -> None:
    parser = argument_parser(__doc__, rate=20_000.0, seconds=8.0)
    parser.add_argument(
        "--keys",
        type=comma_separated(int),
        default=[1_000_000, 5_000_000],
        help="sizes of the store; default: 1000000,5000000",
    )
    options = parser.parse_args()
    results: Measurements = {}
    rows = []
    for keys in options.keys:
        with scratch(options) as directory, dengine.open(directory, strategy="MemFirst") as store:
            phases = measure(store, keys, options.rate, options.seconds)
        for phase, values in phases.items():
            rows.append([f"{keys:,} keys, {phase}", *map(amount, values, COLUMNS.values())])
            for column, value in zip(COLUMNS, values, strict=True):
                results.setdefault(f"{keys:,} keys: {column}", {})[phase] = [value]
    print_table(f"A Store at {options.rate:,.0f} puts per second", ["", *COLUMNS], rows)
    save(options, results)


if __name__ == "__main__":
    main()
