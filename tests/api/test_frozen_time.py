"""Timeouts keep running in an application's tests that freeze the time."""

import subprocess
import sys

import pytest

from tests.support.cluster import free_ports

pytestmark = pytest.mark.long

PROGRAM = """
import sys, freezegun
freezegun.freeze_time("2020-01-01").start()
import dengine

def fails(call):
    try:
        call()
    except Exception as error:
        print(type(error).__name__)

for shared in (False, True):
    with dengine.open(sys.argv[1], shared=shared) as store, store.lock("job", ttl=60):
        fails(store.lock("job", timeout=0.05).__enter__)
        fails(store.watch("k", timeout=0.05).__next__)
        fails(lambda: store.transact(lambda t: (t.get("n"), store.add("n"), t.put("k", "")),
                                     timeout=0.05))
        fails(lambda: dengine.open(sys.argv[1], lock_timeout=0.05))
fails(lambda: dengine.Client(sys.argv[2], timeout=0.05).get("k"))
"""


def test_timeouts_end_under_freezegun(tmp_path):
    [port] = free_ports(1)
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path, f"127.0.0.1:{port}"],
        stdout=subprocess.PIPE,
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout.split() == 2 * [
        "TimeoutError",
        "TimeoutError",
        "ConflictError",
        "LockedError",
    ] + ["UnavailableError"]
