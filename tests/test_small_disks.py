"""Small volumes: a store that is overwritten again and again is never full of its own past."""
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.chaos.ground import missing
from tests.cluster import ROOT

WHY_NOT = missing()
RUN_S = 120.0
KEYS, SIZE = 10, 100_000
REFUSED_S = 10.0                # at most, while a snapshot makes room: a moment, mostly
PROGRAM = f"""
import sys, time, dengine

path, strategy, writes = sys.argv[1] + "/store", sys.argv[2], int(sys.argv[3])

def put(n):
    end = time.monotonic() + {REFUSED_S}
    while True:
        try:
            return store.put(b"%d" % (n % {KEYS}), b"%08d" % n * ({SIZE} // 8))
        except dengine.errors.NoSpaceError:
            if time.monotonic() > end:
                raise
            time.sleep(0.01)

for half in (range(writes // 2), range(writes // 2, writes)):       # and after a restart
    with dengine.open(path, strategy=strategy) as store:
        for n in half:
            put(n)
with dengine.open(path, strategy=strategy) as store:
    for n in range(writes - {KEYS}, writes):
        assert store[b"%d" % (n % {KEYS})] == b"%08d" % n * ({SIZE} // 8), n
"""
COUNTED = """
import os, sys
from dengine._core.base.kernel import free_bytes
from tests.sim.bench_log import discard

volume, size = os.fsencode(sys.argv[1]), 8 << 20
empty = free_bytes(volume)

def taken():
    return round((empty - free_bytes(volume)) / size)

with open(volume + b"/allocated", "wb") as file:
    os.posix_fallocate(file.fileno(), 0, size)
assert taken() == 1, taken()
with open(volume + b"/written", "wb") as file:
    file.write(os.urandom(size))
assert taken() == 2, taken()
os.sync()
assert taken() == 2, taken()
discard(volume + b"/allocated", -1)
assert taken() == 1, taken()
"""

pytestmark = pytest.mark.skipif(bool(WHY_NOT) and not os.environ.get("DENGINE_CI"), reason=WHY_NOT)


def run_on_volume(folder: Path, kind: str, megabytes: int, program: str, *arguments: str) -> None:
    """The program is given the volume first. The mount ends with the namespace of the program."""
    volume, image = folder / "volume", folder / "image"
    volume.mkdir()
    if kind == "tmpfs":
        mount = f"mount -t tmpfs -o size={megabytes}m none {volume}"
    else:
        image.touch()
        os.truncate(image, megabytes << 20)
        mount = f"mkfs.{kind} -q {image} && mount -o loop {image} {volume}"
    done = subprocess.run(
        ["unshare", "--mount", "--propagation", "private", "sh", "-ec",
         f'{mount}; exec "$@"', "sh", sys.executable, "-c", program, str(volume), *arguments],
        cwd=ROOT, text=True, capture_output=True, timeout=RUN_S)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.parametrize(("kind", "megabytes"),
                         [("tmpfs", 32), ("ext4", 32), ("xfs", 300), ("btrfs", 128)])
def test_a_volume_takes_many_times_its_size(tmp_path: Path, kind: str, megabytes: int,
                                            strategy: str) -> None:
    writes = 3 * (megabytes << 20) // (2 * SIZE)
    run_on_volume(tmp_path, kind, megabytes, PROGRAM, strategy, str(writes))


@pytest.mark.parametrize(("kind", "megabytes"),
                         [("ext4", 32), ("btrfs", 128), ("btrfs --mixed", 64)])
def test_the_free_room_follows_files_at_once(tmp_path: Path, kind: str, megabytes: int) -> None:
    """The budget of a log relies on it, and statfs on btrfs lags by up to 30 s. XFS is left
    out, because a thread of the kernel frees a file there a moment after it is closed."""
    run_on_volume(tmp_path, kind, megabytes, COUNTED)
