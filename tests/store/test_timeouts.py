"""The `timeout` of a single node's writes, on a disk whose syncs hang."""

import os
import subprocess
import sys

import pytest

from tests.campaigns.torture.disks import Mode, library
from tests.support.cluster import ROOT

pytestmark = pytest.mark.long

START = """
import asyncio, os, sys
from concurrent.futures import ThreadPoolExecutor
import dengine
from dengine._core.node import status

def set_disk(mode):
    with open(os.environ["TORTURE_DISK"], "r+b") as file:
        file.write(mode.to_bytes(4, sys.byteorder))

def error_of(write, *args):
    try:
        write(*args, timeout=0.05)
    except dengine.errors.Error as error:
        return type(error).__name__
"""
TIMING_OUT = f"""
with dengine.open(sys.argv[1]) as store, ThreadPoolExecutor() as pool:
    for is_behind_another_thread in (False, True):
        store["n"] = "0"
        last = status.report(store._driver)["last"]
        set_disk({Mode.ALL_HANG})
        if is_behind_another_thread:
            patient = pool.submit(store.put, "other", "v")
            while status.report(store._driver)["last"] == last:
                os.sched_yield()
        print(error_of(store.add, "n"), store["n"])
        set_disk({Mode.FINE})
        assert store.add("n", 0, timeout=30) == 1
    assert patient.result()
    store.transact(lambda t: t.put("k", "v"), timeout=0)  # limits only the retries
"""
PILING_UP = f"""
def flood(put):
    set_disk({Mode.ALL_HANG})
    errors = [error_of(put, "k", bytes(4 << 20)) for _ in range(50)]
    set_disk({Mode.FINE})
    kept = errors.count("OutcomeUnknownError")
    assert put("k", "v", timeout=30) == kept + 1
    print(0 < 4 * kept <= 128, errors[-1])

async def put(*args, timeout):
    return await engine.put(*args, timeout=timeout)

with dengine.open(sys.argv[1] + "/store") as store:
    flood(store.put)
with asyncio.Runner() as runner:
    runner.run((engine := dengine.Engine.open(sys.argv[1] + "/engine")).start())
    flood(lambda *args, timeout: runner.run(put(*args, timeout=timeout)))
    runner.run(engine.close())
"""


def output_of(program, tmp_path):
    (tmp_path / "mode").write_bytes(bytes(4))
    preload = f"{os.environ.get('LD_PRELOAD', '')} {library(tmp_path)}"
    done = subprocess.run(
        [sys.executable, "-c", START + program, tmp_path / "data"],
        env=os.environ | {"LD_PRELOAD": preload, "TORTURE_DISK": str(tmp_path / "mode")},
        cwd=ROOT,
        text=True,
        capture_output=True,
        timeout=50,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_write_gives_up_on_a_hung_disk(tmp_path):
    assert output_of(TIMING_OUT, tmp_path) == "OutcomeUnknownError b'0'\n" * 2


def test_writes_that_time_out_do_not_fill_the_memory(tmp_path):
    assert output_of(PILING_UP, tmp_path) == "True NotProposedError\n" * 2
