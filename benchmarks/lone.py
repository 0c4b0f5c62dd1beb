"""A process with one store and one calling thread; it answers as children.py asks.

    python -m benchmarks.lone DIRECTORY dengine|lmdb MemFirst|DiskFirst

The loops are those of store.py. No single call is timed, since the clock would be a part of its
cost. "put" overwrites the keys in random order, "get" reads them, and "ascending" adds new keys.
"""

import json
import random
import sys
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks import store
from benchmarks.client import Load
from benchmarks.common import Figure

NEW_KEYS = 500_000      # for each second of a load, so that all sides end with the same keys


def main(where: str, kind: str, strategy: Any) -> None:
    opened = store.lmdb_calls if kind == "lmdb" else store.dengine_calls
    keys = [b"k%07d" % i for i in range(Load.keys)]
    highest = len(keys)
    with opened(Path(where), strategy, bytes(Load.value_bytes)) as calls:
        for at in range(0, len(keys), 1000):
            calls[store.BATCH](keys[at : at + 1000])
        random.Random(1).shuffle(keys)
        print(json.dumps({"leader": 1}), flush=True)
        for order in sys.stdin:
            load = Load(**json.loads(order))
            if load.op == "ascending":
                new = [b"k%07d" % (highest + i) for i in range(round(NEW_KEYS * load.seconds))]
                highest += len(new)
                began = time.perf_counter()
                calls[store.PUT](new)
                figure = Figure.of([], time.perf_counter() - began, requests=len(new))
            else:
                call = calls[store.GET if load.op == "get" else store.PUT]
                made = round(1e9 * load.seconds / store.ns_per_call(call, keys, load.seconds))
                figure = Figure.of([], load.seconds, requests=made)
            print(json.dumps({"leader": 1, "figure": asdict(figure)}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
