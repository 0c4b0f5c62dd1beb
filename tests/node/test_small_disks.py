"""Small volumes never fill up with old data, and can be emptied when full of live data."""

from pathlib import Path

import pytest

from tests.support.volumes import needs_mounts, run_on_volume

KEYS, SIZE = 10, 100_000
REFUSED_S = 10.0  # longest time that writes may fail while a snapshot frees space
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
from dengine._system.files import Files
from tests.sim.bench_log import discard

volume, size = os.fsencode(sys.argv[1]), 8 << 20
files = Files(sys.argv[1])
empty = free_bytes(files)

def taken():
    return round((empty - free_bytes(files)) / size)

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

EMPTIED = """
import os, subprocess, sys, dengine
from dengine.errors import NoSpaceError
from tests.support.cluster import eventually

path, strategy, how = sys.argv[1] + "/store", sys.argv[2], sys.argv[3]

def put(key, **more):
    try:
        return store.put(key, os.urandom(100 if how == "tiny" else 20_000), **more)
    except NoSpaceError:
        return 0

def fill(**more):
    n = refused = 0
    while refused < 3:
        refused = 0 if put(b"k%06d" % n, **more) else refused + 1
        n += not refused
    return n

store = dengine.open(path, strategy=strategy)
lease = store.lease(3600).__enter__() if how == "lease" else None
first = fill(lease=lease) if how == "lease" else fill(ttl=3) if how == "expiry" else fill()
if how == "shared":                     # another program fills the rest
    for size in ("1M", "4k"):
        subprocess.run(["dd", "if=/dev/zero", f"of={path}.{size}", f"bs={size}"],
                       stderr=subprocess.DEVNULL)
if how == "restart":
    store.close()
    store = dengine.open(path, strategy=strategy)
    assert len(store) == first
if how in ("delete", "tiny"):
    for key in list(store):
        del store[key]
elif how == "lease":
    lease.__exit__(None, None, None)
elif how == "expiry":
    eventually("the keys expire", lambda: not store, 20)
else:
    store.clear()
assert not store
eventually("writes succeed again", lambda: put(b"again"), 10)
second = fill()
assert second > (0.3 if how == "shared" else 0.7) * first > 80, (first, second)
store.close()
with dengine.open(path) as store:
    assert len(store) == second + 1
"""
FAILED_SNAPSHOT = """
import os, sys, dengine
from dengine.errors import NoSpaceError, StorageError

path = sys.argv[1] + "/store"
with dengine.open(path, strategy="MemFirst") as store:
    store["k"] = "v"
    os.rename(path + "/snapshot", path + "/moved")
    open(path + "/snapshot", "w").close()       # or the directory would be created again
    try:
        store.snapshot()
        sys.exit("the snapshot did not fail")
    except StorageError:
        os.remove(path + "/snapshot")
        os.rename(path + "/moved", path + "/snapshot")
    for _ in range(2500):
        try:
            store["k"] = bytes(20_000)
        except NoSpaceError:            # the disk just became full; the next write waits for space
            store["k"] = bytes(20_000)
"""
CLUSTER = """
import os, sys, subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from dengine import Client
from dengine.errors import NoSpaceError, NotProposedError, OutcomeUnknownError
from tests.support.cluster import Cluster, eventually

cluster = Cluster(Path(sys.argv[1]))
for node in cluster.nodes.values():
    node.data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m", "none", node.data], check=True)

def put(key):
    try:
        return client.put(key, os.urandom(500_000))
    except (NoSpaceError, NotProposedError, OutcomeUnknownError):   # a full leader steps down
        return 0

with cluster:
    follower = cluster.nodes[1 + cluster.wait_leader() % 3]
    with Client(f"http://127.0.0.1:{follower.http}") as client:
        with ThreadPoolExecutor(16) as writers:     # concurrent writes must not fill the disks
            n = sum(map(bool, writers.map(put, (b"k%d" % i for i in range(100)))))
        assert 10 < n < 100
        client.delete(b"k0")
        assert client.delete_range(b"k") >= n - 1
        for i in range(n // 2):
            eventually("writes succeed again", lambda: put(b"again%d" % i), 10)
"""
SHARED_BLOCKS = """
import os, subprocess, sys, time, dengine
from dengine.errors import NoSpaceError
from tests.support.cluster import eventually

volume, strategy, mmap = sys.argv[1:]
store = dengine.open(volume + "/store", strategy=strategy, mmap=mmap)
for n in range(200):
    store[b"%d" % n] = bytes(10_000)
subprocess.run(["btrfs", "-q", "subvolume", "snapshot", "-r", volume, volume + "/old"], check=True)
for size in ("1M", "4k"):
    subprocess.run(["dd", "if=/dev/urandom", f"of={volume}/{size}", f"bs={size}", "oflag=sync"],
                   stderr=subprocess.DEVNULL)

def put(n):
    try:
        return store.put(b"%d" % n, os.urandom(10_000))
    except NoSpaceError:
        return 0

n = 200
while put(n):
    n += 1
assert len(store) == n
os.unlink(volume + "/1M")
eventually("writes succeed again", lambda: put(n), 40)
store.close()
with dengine.open(volume + "/store") as store:
    assert len(store) == n + 1
"""
COMPRESSED = """
import os, subprocess, sys, dengine

volume = sys.argv[1]
subprocess.run([*sys.argv[2].replace("VOLUME", volume).split()], check=True)
with dengine.open(volume + "/store") as store:
    store.update({b"%d" % n: os.urandom(200) for n in range(300)})
    flags = subprocess.check_output(["lsattr", volume + "/store/meta", volume + "/store/log"])
    lines = [line for line in flags.splitlines() if not line.endswith(b"/times")]  # it may fail
    assert all(b"C" in line.split()[0] for line in lines), flags
    for size in ("1M", "4k"):
        subprocess.run(["dd", "if=/dev/urandom", f"of={volume}/{size}", f"bs={size}", "oflag=sync"],
                       stderr=subprocess.DEVNULL)
    for n in range(300):
        del store[b"%d" % n]
"""

pytestmark = needs_mounts


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.parametrize(
    ("kind", "megabytes"), [("tmpfs", 32), ("ext4", 32), ("xfs", 300), ("btrfs", 128)]
)
def test_volume_accepts_more_writes_than_its_size(
    tmp_path: Path, kind: str, megabytes: int, strategy: str
) -> None:
    writes = 3 * (megabytes << 20) // (2 * SIZE)
    run_on_volume(tmp_path, kind, megabytes, PROGRAM, strategy, str(writes))


@pytest.mark.parametrize(
    ("kind", "megabytes"), [("ext4", 32), ("btrfs", 128), ("btrfs --mixed", 64)]
)
def test_free_space_reflects_file_changes_immediately(
    tmp_path: Path, kind: str, megabytes: int
) -> None:
    """The log's space budget relies on this, although statfs on btrfs lags by up to 30 s.

    XFS is excluded because it frees files in a kernel thread shortly after they are closed.
    """
    run_on_volume(tmp_path, kind, megabytes, COUNTED)


@pytest.mark.parametrize(
    ("kind", "strategy", "how"),
    [
        ("tmpfs", "MemFirst", "delete"),
        ("tmpfs", "DiskFirst", "clear"),
        ("ext4", "MemFirst", "lease"),
        ("tmpfs", "MemFirst", "expiry"),
        ("ext4", "DiskFirst", "restart"),
        ("tmpfs", "MemFirst", "tiny"),
        ("xfs", "MemFirst", "shared"),
    ],
)
def test_volume_full_of_live_data_can_be_emptied(tmp_path, kind, strategy, how):
    run_on_volume(tmp_path, kind, 300 if kind == "xfs" else 32, EMPTIED, strategy, how)


def test_failed_snapshot_is_retried_as_soon_as_the_disk_is_full(tmp_path):
    run_on_volume(tmp_path, "tmpfs", 32, FAILED_SNAPSHOT)


@pytest.mark.long
def test_full_cluster_can_be_emptied_through_a_follower(tmp_path):
    run_on_volume(tmp_path, "tmpfs", 8, CLUSTER)


@pytest.mark.long
@pytest.mark.parametrize(("strategy", "mmap"), [("DiskFirst", "Auto"), ("MemFirst", "Always")])
def test_full_btrfs_with_a_snapshot_refuses_writes(tmp_path, strategy, mmap):
    """Overwriting a shared block needs free space. In a mapping, the lack of it is a fault."""
    run_on_volume(tmp_path, "btrfs", 128, SHARED_BLOCKS, strategy, mmap)


@pytest.mark.parametrize(
    "command",
    ["chattr +c VOLUME", "chattr +m VOLUME", "btrfs property set VOLUME compression zstd"],
)
def test_full_btrfs_with_a_compression_flag_accepts_deletes(tmp_path: Path, command: str) -> None:
    run_on_volume(tmp_path, "btrfs", 128, COMPRESSED, command)
