"""A process with one store in MemFirst, into which one thread puts; it answers as children.py asks.

    python -m benchmarks.lone DIRECTORY dengine|lmdb

The loop is that of store.py. No single put is timed, since the clock would be a part of its cost.
"""

import json
import random
import sys
from dataclasses import asdict
from pathlib import Path

from benchmarks import store
from benchmarks.client import Load
from benchmarks.common import Figure


def main() -> None:
    where, kind = sys.argv[1:]
    opened = store.lmdb_calls if kind == "lmdb" else store.dengine_calls
    keys = [b"k%07d" % i for i in range(Load.keys)]
    with opened(Path(where), "MemFirst", bytes(Load.value_bytes)) as calls:
        calls[store.PUT](keys)
        random.Random(1).shuffle(keys)
        print(json.dumps({"leader": 1}), flush=True)
        for order in sys.stdin:
            seconds = Load(**json.loads(order)).seconds
            puts = round(1e9 * seconds / store.ns_per_call(calls[store.PUT], keys, seconds))
            figure = Figure.of([], seconds, requests=puts)
            print(json.dumps({"leader": 1, "figure": asdict(figure)}), flush=True)


if __name__ == "__main__":
    main()
