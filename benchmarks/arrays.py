"""The time to read an array of 768 floats by key, beside lmdb with `numpy.frombuffer(...).copy()`.

python -m benchmarks.arrays [KEYS]      20,000 by default
"""

import random
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from statistics import median
from typing import Any

import lmdb
import numpy

import dengine

ROUNDS, READS, FLOATS = 41, 20_000, 768
Read = Callable[[Any], Any]


def readers(stack: ExitStack, vectors: dict[str, Any]) -> dict[str, tuple[Read, list[Any]]]:
    """Return each way to read, with the keys in the form that it takes."""
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    env = stack.enter_context(lmdb.open(f"{directory}/lmdb", map_size=1 << 36, sync=False))
    with env.begin(write=True) as txn:
        for key, vector in vectors.items():
            txn.put(f"v/{key}".encode(), vector.tobytes())
    begin, frombuffer, dtype = env.begin, numpy.frombuffer, numpy.dtype("float32")
    keys = random.Random(1).choices([*vectors], k=READS)
    encoded = [f"v/{key}".encode() for key in keys]
    found: dict[str, tuple[Read, list[Any]]] = {
        "lmdb": (lambda key: frombuffer(begin().get(key), dtype).copy(), encoded)
    }
    for name, shared in (("dengine.open", False), ("dengine.connect", True)):
        store = dengine.open(f"{directory}/{name}", strategy="MemFirst", shared=shared)
        view = stack.enter_context(store).typed("v/", numpy.ndarray, codec="npy")
        view.update(vectors)
        found[name] = view.get, keys
    return found


def main(count: int) -> None:
    rows = numpy.random.default_rng(1).random((count, FLOATS), dtype="float32")
    with ExitStack() as stack:
        ways = readers(stack, {f"{n:08}": row for n, row in enumerate(rows)})
        times: dict[str, list[float]] = {name: [] for name in ways}
        for _ in range(ROUNDS):
            for name, (read, keys) in ways.items():
                began = time.perf_counter()
                for key in keys:
                    read(key)
                times[name].append((time.perf_counter() - began) / READS * 1e6)
    for name, each in times.items():
        ratio = median(theirs / ours for ours, theirs in zip(each, times["lmdb"], strict=True))
        print(f"{name:16} {median(each):5.2f} µs  {ratio:4.2f} times as fast as lmdb")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 20_000)
