"""Helpers that create stores, and snapshots of them on a simulated disk."""

import random

from dengine._core.store.kv import KV
from tests.sim.bench_snapshot import LIMITS, ReaderBench, WriterBench, put
from tests.sim.disk import Disk
from tests.sim.store import check, remove, store

PAGE, FRAME_HEADER = 4096, 16
NAME = "snapshot/0000000000000005.snap"
NEW = NAME + ".new"  # name of an incomplete snapshot
Entry = tuple[bytes, bytes, int, int, int, int]


def store_of(seed: int, keys: int, value_bytes: int) -> tuple[KV, list[Entry]]:
    """Return a store after random puts, overwrites and deletes, with its expected entries."""
    rng = random.Random(seed)
    kv, model, revision = KV(), {}, 0
    while len(model) < keys or revision < 1.3 * keys:
        key = b"%05d" % rng.randrange(2 * keys)
        revision += 1
        if key in model and rng.random() < 0.5:
            remove(kv, key)
            del model[key]
            continue
        create, version = (model[key][2], model[key][4] + 1) if key in model else (revision, 1)
        value = rng.choice(
            [
                b"",
                b"v",
                rng.randbytes(rng.randrange(value_bytes)),
                b"x" * rng.randrange(value_bytes),
            ]
        )
        put(kv, key, value, 0)
        model[key] = (key, value, create, revision, version, 0)
    return kv, [model[key] for key in sorted(model)]


def small() -> tuple[Disk, KV, bytes]:
    """Return the disk, store and file contents of a small snapshot with one frame of each kind."""
    disk, kv = Disk(1, 64 << 10), store_of(1, 9, 30)[0]
    WriterBench(disk, "snapshot", kv, b"engine").run()
    return disk, kv, disk.read(NAME)


def several() -> tuple[Disk, KV, bytes]:
    """Like `small`, but with three engine frames and several store frames."""
    disk, kv = Disk(1, 128 << 10), KV()
    for n in range(40):
        store(kv, b"%d" % n, bytes(LIMITS["frame"] // 8))
    WriterBench(
        disk, "snapshot", kv, b"".join(bytes([n]) * LIMITS["frame"] for n in range(3))
    ).run()
    return disk, kv, disk.read(NAME)


def loaded(disk: Disk | None, path: str = NAME) -> tuple[KV, bytes]:
    kv = KV()
    engine = ReaderBench(disk, path, kv).run()
    check(kv)
    return kv, engine
