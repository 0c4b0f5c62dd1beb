"""The `timeout` of an unshared Store's writes, on a disk whose syncs hang."""

import os
import subprocess
import sys

from tests.support.cluster import ROOT
from tests.torture.disks import Mode, library

PROGRAM = f"""
import os, sys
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

with dengine.open(sys.argv[1]) as store, ThreadPoolExecutor() as pool:
    for is_behind_another_thread in (False, True):
        store["n"] = "0"
        last = status.report(store._driver)["last"]
        set_disk({Mode.ALL_HANG})
        if is_behind_another_thread:
            patient = pool.submit(store.put, "other", "v")
            while status.report(store._driver)["last"] == last:
                os.sched_yield()
        unknown = 0
        while unknown < 100 and (error := error_of(store.add, "n")) == "OutcomeUnknownError":
            unknown += 1
        print(error, error_of(store.put, "n", "refused"), store["n"])  # so they cannot pile up
        set_disk({Mode.FINE})
        assert store.add("n", 0, timeout=30) == unknown
        assert unknown or is_behind_another_thread
    assert patient.result()
    store.transact(lambda t: t.put("k", "v"), timeout=0)  # limits only the retries
"""


def test_a_write_gives_up_on_a_hung_disk(tmp_path):
    (tmp_path / "mode").write_bytes(bytes(4))
    preload = f"{os.environ.get('LD_PRELOAD', '')} {library(tmp_path)}"
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path / "data"],
        env=os.environ | {"LD_PRELOAD": preload, "TORTURE_DISK": str(tmp_path / "mode")},
        cwd=ROOT,
        text=True,
        capture_output=True,
        timeout=50,
    )
    assert (done.returncode, done.stdout) == (0, "NotProposedError NotProposedError b'0'\n" * 2), (
        done.stderr
    )
