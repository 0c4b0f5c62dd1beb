"""Reads a store's memory while another process changes it at random.

    python -m tests.shared.fuzzer [--rounds 20000] [--seed 1]

The memory is a copy of a real node's, between two guard pages. Its sequence never changes, so only
the reader's own checks protect it. A crash, a hang or a large allocation fails the run.
"""

import argparse
import ctypes
import faulthandler
import mmap
import multiprocessing
import os
import random
import struct
import sys
import tempfile
import tracemalloc
from collections import Counter
from pathlib import Path

import numpy as np

import dengine
from dengine._core.shared.calls import StoreCalls
from dengine._core.shared.direct import NodeMemory
from dengine._core.shared.pool import Pool
from dengine._shared.handshake import greet
from tests.support.results import print_result

SIZE = 128 << 20  # so that a length above the largest result's can be within the file
MAX_ALLOCATION = 34 << 20
BASE, SEQUENCE, EXTENT, END = 41, 48, 50, 58  # words of the table: see store/published.pxd
TREE, PINS = END - 3, END + 1
SERIAL = 1  # of a pin that stays published
MAP_FIXED_NOREPLACE = 0x100000
HANG_S = 60
KEYS = [b"%s/%04d" % (stem, i) for stem in (b"a", b"long" * 20) for i in range(700)]
FORK = multiprocessing.get_context("fork")


class NeedsNode(Exception):
    pass


class NoNode(Pool):
    def reopen(self):
        return False

    def closed_error(self):
        return NeedsNode()


def copy_of_a_node():
    """Return descriptors of a table and a store."""
    with tempfile.TemporaryDirectory() as path, dengine.connect(path) as db:
        db.update({key: bytes(9000 if i % 200 == 0 else i % 50) for i, key in enumerate(KEYS)})
        for i, key in enumerate(KEYS[::20]):
            db.put(key, "leased", ttl=10**6 + i)
        welcome, copies = greet(path, os.urandom(16), lambda: None), []
        for fd, size in zip(welcome.files, (mmap.PAGESIZE, SIZE), strict=True):
            copies.append(ctypes.CDLL(None).memfd_create(b"fuzzed", 0))
            os.write(copies[-1], os.pread(fd, 4 << 20, 0))
            os.ftruncate(copies[-1], size)
        welcome.close_files()
        os.close(welcome.fd)
    return copies


class Memory:
    """Changes the words that matter most: pointers, and the fields of what they point to."""

    def __init__(self, table, store):
        self.table = np.frombuffer(mmap.mmap(table, 0), np.uint64)
        self.store = np.frombuffer(mmap.mmap(store, 0), np.uint8)
        self.table[EXTENT], self.table[END - 1] = SIZE, 0  # every lease is looked up
        self.table[PINS + SERIAL] = SERIAL
        self.base, self.roots = int(self.table[BASE]), self.table.copy()
        self.intact = self.store[: 4 << 20].copy()
        self.pointers = [  # those of the hash table are not aligned
            int(i) * 8 + shift
            for shift in (0, 4)
            for i in np.flatnonzero(
                self.intact[shift : shift - 8].view(np.uint64) - np.uint64(self.base) < SIZE
            )
        ]
        targets = {self.word(at) - self.base for at in self.pointers}
        self.targets = sorted(at for at in targets if at < len(self.intact) - 1024)
        self.inner = [  # a tree node's reference count, size and height
            at
            for at in (int(root) - self.base for root in self.roots[END - 3 : END - 1])
            for at in [at, *(self.word(at + 448 + 8 * i) - self.base for i in range(2))]
        ]

    def word(self, at):
        return int.from_bytes(self.intact[at : at + 8], "little")

    def write(self, at, data):
        self.store[at : at + len(data)] = np.frombuffer(data, np.uint8)

    def address(self, rng):
        near = [rng.choice(self.targets), rng.choice(self.inner), SIZE, 0, rng.randrange(SIZE)]
        shift = rng.choice([0, 0, 0, rng.randint(-800, 64)])
        return rng.choice([self.base + rng.choice(near) + shift] * 9 + [rng.getrandbits(64), 0])

    def damage(self, rng):
        kind, at = rng.randrange(100), rng.choice(rng.choice([self.targets] * 9 + [self.inner]))
        if kind < 45:
            self.write(rng.choice(self.pointers), struct.pack("Q", self.address(rng)))
        elif kind < 70:
            size = rng.choice([0, 33, 5000, SIZE // 2, SIZE - at - 48, rng.getrandbits(32)])
            self.write(at + rng.choice([4, 8]), struct.pack("I", size))
        elif kind < 90:
            self.write(at + rng.randrange(48), rng.randbytes(1))
        elif kind < 96:  # cycles
            self.write(rng.choice(self.inner) + 448, struct.pack("Q", self.address(rng)) * 32)
        elif kind < 99:  # a bucket without an empty slot
            self.write(at, rng.randbytes(7000))
        else:
            self.table[rng.randrange(SEQUENCE + 1, END)] = self.address(rng)

    def restore(self):
        self.store[: len(self.intact)], self.table[:] = self.intact, self.roots


def keep_changing(memory, seed, active):
    rng = random.Random(seed)
    while active.acquire(timeout=HANG_S):
        for _ in range(200):
            memory.damage(rng)


def add_guard_pages():
    libc = ctypes.CDLL(None)
    for line in Path("/proc/self/maps").read_text().splitlines():
        start, end = (int(each, 16) for each in line.split()[0].split("-"))
        if "memfd:fuzzed" in line and " r--s " in line and end - start == SIZE:
            flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | MAP_FIXED_NOREPLACE
            for at in (start - mmap.PAGESIZE, end):
                libc.mmap(ctypes.c_void_p(at), mmap.PAGESIZE, 0, flags, -1, ctypes.c_long(0))
            return
    raise AssertionError("the store is not mapped")


def read(store, memory, rng):
    key = rng.choice(KEYS) + rng.choice([b""] * 5 + [b"?"])
    if (kind := rng.randrange(4)) == 0:
        return store.get(key)
    if kind == 1:
        return store._get_many(rng.choices(KEYS, k=40), "linearizable", None)
    of = key[: rng.choice([0, 2, 5, 84])], rng.choice([b"", key]), b"", rng.choice([None, 10])
    of = (*of, rng.random() < 0.5, rng.random() < 0.5)  # reverse and skip_locks
    part = rng.randrange(4)
    if kind == 2:
        rows = store._direct_range(of, part, None, None)
    else:
        tree = SERIAL, int(memory.table[TREE]), int(memory.table[EXTENT])
        limit = rng.choice([1, 100, 5000])
        rows = store._direct_page(tree, of, part, limit, rng.choice([0, 10_000, 1 << 20]))
    if rows is None:
        raise NeedsNode
    return rows


def fuzz(rounds, seed):
    table, heap = copy_of_a_node()
    memory, store, rng = Memory(table, heap), StoreCalls(), random.Random(seed)
    store._attach(NoNode(), True, 1, "linearizable")
    node = store._attachment.node = NodeMemory(table, True)
    node.map(heap)
    assert None not in store._get_many(KEYS, "linearizable", None)
    tree = SERIAL, int(memory.table[TREE]), SIZE
    assert store._direct_page(tree, (b"", b"", b"", None, False, False), 0, 9, 999)[0] == KEYS[:9]
    add_guard_pages()
    active, outcomes = FORK.Semaphore(0), Counter()
    other = FORK.Process(target=keep_changing, args=(memory, seed, active), daemon=True)
    other.start()
    tracemalloc.start()
    for number in range(rounds):
        faulthandler.dump_traceback_later(HANG_S, exit=True)
        memory.restore()
        for _ in range(rng.choice([1, 10, 100])):
            memory.damage(rng)
        if number % 2:
            active.release()
        for _ in range(100):
            try:
                read(store, memory, rng)
                outcomes["answered"] += 1
            except NeedsNode:
                outcomes["refused"] += 1
        assert tracemalloc.get_traced_memory()[1] < MAX_ALLOCATION, "a large allocation"
    faulthandler.cancel_dump_traceback_later()
    assert other.is_alive()
    assert min(outcomes.values()) > rounds
    other.kill()
    other.join()
    return {"rounds": rounds, **outcomes, "peak_bytes": tracemalloc.get_traced_memory()[1]}


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--rounds", type=int, default=20_000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    print_result(fuzz(options.rounds, options.seed))


if __name__ == "__main__":
    sys.exit(main())
