"""The store's allocator does not leak, and returns freed memory to the kernel."""

import os
import subprocess
import sys

import pytest

import tests.sim.store  # noqa: F401 - the child processes need it compiled

LEAKS = """
import ctypes, gc, random
from dengine._core.store.kv import KV
from tests.sim.store import blocks, bytes_used, check, limit_allocations, remove, store

class Info(ctypes.Structure):
    # uordblks, bytes in use, is the eighth of ten
    _fields_ = [(name, ctypes.c_size_t) for name in "a b c d e f g uordblks i j".split()]

mallinfo2 = ctypes.CDLL(None).mallinfo2
mallinfo2.restype = Info

def churn():
    rng = random.Random(5)
    kv, pins = KV(), []
    for step in range(40_000):                  # it grows, shrinks, and grows again
        key = b"%016d" % rng.randrange(3_000)
        growing = step % 10_000 < 5_000
        try:
            limit_allocations(rng.randrange(20))
            store(kv, key, bytes(rng.randrange(80))) if growing else remove(kv, key)
        except MemoryError:
            pass
        if step % 500 == 0:
            pins.append(kv.pin())
        if len(pins) > 5:
            del pins[rng.randrange(6)]
    limit_allocations()
    for order in (1, -1):                       # leaves are emptied beside full ones
        kv = KV()
        for n in range(3_000):
            store(kv, b"%016d" % n, b"")
        for n in range(3_000)[::order]:
            remove(kv, b"%016d" % n)

churn()
gc.collect()
before, blocks_before = mallinfo2().uordblks, blocks()
churn()
churn()
gc.collect()
print(mallinfo2().uordblks - before, blocks() - blocks_before)
"""


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="mallinfo2 is glibc's")
def test_nothing_leaks() -> None:
    env = {**os.environ, "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0"}  # counted as in use
    done = subprocess.run(
        [sys.executable, "-c", LEAKS], capture_output=True, text=True, check=False, env=env
    )
    if "mallinfo2" in done.stderr:
        pytest.skip("no mallinfo2 in this libc")
    assert done.returncode == 0, done.stderr
    malloced, blocks = map(int, done.stdout.split())
    assert malloced < 4_096  # leaking 1% of the items would be 60 KB
    assert blocks == 0


DROPPED = """
import os
from pathlib import Path
from dengine._core.store.kv import KV
from tests.sim.store import blocks, store

def resident():
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20

before, kv = resident(), KV()
for n in range(200_000):
    store(kv, b"%016d" % n, b"v" * (n % 100))
pin, full = kv.pin(), resident()
del kv
held = blocks()
del pin
print(full - before, resident() - before, held, blocks())
"""


def test_memory_of_a_dropped_store_is_released() -> None:
    done = subprocess.run(
        [sys.executable, "-c", DROPPED], capture_output=True, text=True, check=True
    )
    full, left, held, blocks = map(int, done.stdout.split())
    assert full > 25  # MiB
    assert held == 0 or held > 200_000  # 0: this build uses malloc, which keeps pages
    assert held == 0 or left < 8  # an arena or two, plus Python's own memory
    assert blocks == 0


GROWING = """
import os, random
from pathlib import Path
from dengine._core.store.kv import KV
from tests.sim.store import store

def resident():
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20

rng, kv, before = random.Random(1), KV(), resident()
values = [bytes(64 + 64 * step) for step in range(20)]
last = [rng.randrange(20) for _ in range(40_000)]
for step in range(20):                          # each value grows to a random size
    for n in rng.sample(range(40_000), 40_000):
        if step <= last[n]:
            store(kv, b"%08d" % n, values[step])
print(resident() - before, sum(128 + 64 * step for step in last) >> 20)
"""


@pytest.mark.long
def test_growing_values_cause_bounded_fragmentation() -> None:
    done = subprocess.run(
        [sys.executable, "-c", GROWING], capture_output=True, text=True, check=True
    )
    took, live = map(int, done.stdout.split())
    assert took < 3 * live + 16


THRASHING = """
from resource import RUSAGE_SELF, getrusage
from dengine._core.store.kv import KV
from tests.sim.store import remove, store

kv, most = KV(), 0
for n in range(200):                            # each round has a different arena fill level
    before = getrusage(RUSAGE_SELF).ru_minflt
    for _ in range(100):
        store(kv, b"x", bytes(2000))
        store(kv, b"y", bytes(3000))
        remove(kv, b"x")
        remove(kv, b"y")
    most = max(most, getrusage(RUSAGE_SELF).ru_minflt - before)
    store(kv, b"f%d" % n, bytes(16 + 31 * n))
print(most)
"""


def test_no_thrashing_at_arena_boundaries() -> None:
    """Repeatedly releasing memory to the kernel and requesting it again is a hundred times
    slower."""
    done = subprocess.run(
        [sys.executable, "-c", THRASHING], capture_output=True, text=True, check=True
    )
    assert int(done.stdout) < 50
