"""The hit rate of a full cache beside that of a true LRU cache of the same size.

    python -m benchmarks.local.hit_rates

Keys follow Zipf's law, a miss sets its key, and a twentieth of the keys fit. Requests are spread
over several handles of a shared store, which know as little of each other as processes do. The
first third of the requests is not counted, and no entry expires during a run.
"""

import random
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

import dengine
from benchmarks.harness.load import skewed
from benchmarks.harness.program import argument_parser, print_table, scratch
from dengine.cache._layout import HEADER_BYTES, size_of

VALUE = bytes(200)
ENTRY_BYTES = size_of("cache/k/00000000", HEADER_BYTES + 2 + len(VALUE))  # msgpack adds two bytes
KEYS_PER_ENTRY, REQUESTS_PER_ENTRY = 20, 18
# name: (the TTLs, whether the cache begins full of entries that have none and are never read)
WORKLOADS = {
    "one TTL": ([3600], False),
    "mixed TTLs": ([1800, 3600, 86400, None], False),
    "behind old entries without a TTL": ([3600], True),
}


def hit_rates(stores: Sequence[Any], workload: str, entries: int, seed: int) -> tuple[float, float]:
    """Return the percentage of hits in dengine's cache and in an LRU cache."""
    (ttls, begins_full), rng = WORKLOADS[workload], random.Random(seed)
    caches = [dengine.Cache(store, max_bytes=entries * ENTRY_BYTES) for store in stores]
    caches[0].clear()
    for number in range(entries if begins_full else 0):
        caches[0].set(f"-{number:07}", VALUE)
    requests = skewed(entries * KEYS_PER_ENTRY, entries * REQUESTS_PER_ENTRY, seed)
    lru: OrderedDict[int, bool] = OrderedDict()
    ours, theirs = [], []
    for rank in requests:
        cache = rng.choice(caches)
        ours.append(cache.get(f"{rank:08}") is not None)
        if not ours[-1]:
            cache.set(f"{rank:08}", VALUE, ttl=ttls[rank % len(ttls)])
        theirs.append(lru.pop(rank, False))
        lru[rank] = True
        if len(lru) > entries:
            lru.popitem(last=False)
    counted = len(requests) * 2 // 3
    return 100 * sum(ours[-counted:]) / counted, 100 * sum(theirs[-counted:]) / counted


def main() -> None:
    options = argument_parser(__doc__, entries=5000, handles=4, seed=1).parse_args()
    with scratch(options) as directory, ExitStack() as stack:
        stores = [
            stack.enter_context(dengine.connect(f"file:{directory}?strategy=MemFirst"))
            for _ in range(options.handles)
        ]
        rates = {name: hit_rates(stores, name, options.entries, options.seed) for name in WORKLOADS}
    print_table(
        f"Hits in percent, {options.entries:,} entries, {options.handles} handles",
        ["workload", "dengine", "LRU", "difference"],
        [
            [name, f"{ours:.1f}", f"{lru:.1f}", f"{ours - lru:+.1f}"]
            for name, (ours, lru) in rates.items()
        ],
    )


if __name__ == "__main__":
    main()
