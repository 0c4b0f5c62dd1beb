"""Stores that are new, or open for only a moment at a time."""

import asyncio
import os

import pytest

import dengine
from dengine import config
from dengine._node.datadir import Directory
from tests.support.cluster import Cluster

SMALL = {"raft.snapshot.bytes": 1 << 20, "log.segment_bytes": 4 << 20}


def store_run(directory, pages):
    with dengine.Store(Directory(directory), config.single(directory, overrides=SMALL)) as store:
        store.update(pages)


def engine_run(directory, pages):
    async def run():
        async with dengine.Engine.open(directory, overrides=SMALL) as engine, engine.batch() as b:
            for key, value in pages.items():
                b[key] = value

    asyncio.run(run())


@pytest.mark.parametrize("run", [store_run, engine_run])
@pytest.mark.long
def test_short_runs_compact_the_log(tmp_path, run):
    for n in range(24):  # 45 MiB of writes to 7.5 MiB of data; two runs fill a segment
        run(tmp_path, {f"{n % 4}/{i}": os.urandom(16 << 10) for i in range(120)})
    assert sum(file.stat().st_size for file in tmp_path.glob("log/*.seg")) <= 32 << 20


def test_a_forming_cluster_accepts_a_large_batch(tmp_path):
    async def load():
        first, second = (dengine.Engine.open(n.config) for n in Cluster(tmp_path, 2).nodes.values())
        async with first:
            batch = first.batch(timeout=30)
            async with second, batch:
                for i in range(20):
                    batch[str(i)] = bytes(100_000)
            return batch.revision

    assert asyncio.run(load()) == 1
