"""The memory-mapped log on a real kernel: when it is used, and that I/O faults raise exceptions."""

import os
import re
import signal
from pathlib import Path

import pytest

import dengine
from dengine._core.node import status
from tests.support.cluster import Cluster
from tests.support.processes import child, finish, in_fork
from tests.support.volumes import needs_mounts, run_on_volume

# SIGBUS handlers that a program may install: (before importing dengine, after the first put)
HANDLERS = {
    "none": ("", ""),
    "faulthandler before": ("faulthandler.enable()", ""),
    "faulthandler after": ("", "faulthandler.enable()"),
    "faulthandler disabled": ("faulthandler.enable()", "faulthandler.disable()"),
    "faulthandler again and again": (
        "",
        """
for _ in range(10):
    faulthandler.enable(); store["k"] = "v"; faulthandler.disable(); store["k"] = "v"
""",
    ),
}
OPEN = """
import faulthandler, glob, mmap, os, signal, sys, threading, time
{}
import dengine
from dengine.errors import Error
path = sys.argv[1] + "/store"
store = dengine.open(path, strategy="MemFirst", mmap="Always")
store["k"] = "v"
{}
def put_until_it_fails():
    for n in range(10_000_000):
        try:
            store["k"] = bytes(300)
        except Error as error:
            print(type(error).__name__, error.__cause__ or error)
            return
"""
TRUNCATE = """
for segment in glob.glob(path + "/log/*.seg"):
    os.truncate(segment, 0)
"""
FOREIGN = """
store["k"] = "w"
with open(sys.argv[1] + "/other", "w+b") as file:
    file.truncate(4096)
    mapped = mmap.mmap(file.fileno(), 4096)
    file.truncate(0)
    mapped[0]
"""
SHUT_DOWN = """
import fcntl, struct
EXT4_IOC_SHUTDOWN, NOLOGFLUSH = 0x8004587D, 2           # XFS has the same numbers
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), EXT4_IOC_SHUTDOWN, struct.pack("I", NOLOGFLUSH))
"""
BAD_BLOCKS = """
import subprocess
for n in range(100):
    store[b"%d" % n] = bytes(100)
os.sync()
for segment in glob.glob(path + "/log/*.seg"):          # force its pages to be read from disk
    with open(segment, "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
os.truncate(sys.argv[1] + "/../image", 0)               # the disk loses all its blocks
device = subprocess.check_output(["findmnt", "-no", "SOURCE", sys.argv[1]], text=True).strip()
subprocess.run(["losetup", "--set-capacity", device], check=True)
"""


def mapped_segments(pid="self"):
    return re.findall(r"rw-s .* (/\S+\.seg)$", Path(f"/proc/{pid}/maps").read_text(), re.M)


def io_counter(name):
    return int(re.search(rf"{name}: (\d+)", Path("/proc/thread-self/io").read_text())[1])


@pytest.mark.parametrize(
    ("strategy", "mmap", "writes", "reads"),
    [
        ("MemFirst", "Always", "mmap", "mmap"),
        ("DiskFirst", "Always", "pwrite", "mmap"),
        ("MemFirst", "Never", "pwrite", "pread"),
    ],
)
def test_setting_chooses_the_path(tmp_path, strategy, mmap, writes, reads):
    with dengine.open(tmp_path, strategy=strategy, mmap=mmap) as store:
        store["k"] = "v"
        report = status.report(store._driver)
        assert (report["log_writes"], report["log_reads"]) == (writes, reads)
        assert bool(mapped_segments()) == (mmap == "Always")
    assert not mapped_segments()


@pytest.mark.long
def test_puts_make_almost_no_write_calls(tmp_path):
    with dengine.open(tmp_path, strategy="MemFirst", mmap="Always") as store:
        before = io_counter("syscw")
        for n in range(100_000):
            store[b"%d" % (n % 1000)] = b"%0256d" % n
        assert io_counter("syscw") - before < 1000
    with dengine.open(tmp_path, mmap="Never") as store:
        assert all(store[b"%d" % (n % 1000)] == b"%0256d" % n for n in range(99_000, 100_000))


@pytest.mark.long
def test_kill_loses_no_mapped_write_and_causes_no_revision_jump(tmp_path):
    program = OPEN.format("", "") + "os.kill(os.getpid(), signal.SIGKILL)"
    assert finish(child(program, tmp_path))[0] == -signal.SIGKILL
    with dengine.open(tmp_path / "store", strategy="MemFirst") as store:
        assert (store["k"], store.put("k", "w")) == (b"v", 2)


def test_forked_child_inherits_no_mapping(tmp_path):
    def check():
        assert not mapped_segments()

    with dengine.open(tmp_path, strategy="MemFirst", mmap="Always") as store:
        store["k"] = "v"
        in_fork(check)
        assert mapped_segments()


@pytest.mark.long
def test_each_node_maps_its_log_and_reports_it(tmp_path):
    with Cluster(tmp_path, settings={"log.mmap": "Always"}) as cluster:
        assert cluster.put(1, "k", "v").status == 200
        for i, node in cluster.nodes.items():
            cluster.wait_caught_up(i)
            assert cluster.health(i)["log_writes"] == "mmap"
            assert mapped_segments(node.process.pid)


@needs_mounts
@pytest.mark.parametrize(("kind", "writes"), [("ext4", "mmap"), ("btrfs", "pwrite")])
def test_file_system_chooses_the_path(tmp_path, kind, writes):
    assert (
        run_on_volume(
            tmp_path,
            kind,
            128,
            """
import sys, dengine
from dengine._core.node import status
with dengine.open(sys.argv[1] + "/store", strategy="MemFirst") as store:
    print(status.report(store._driver)["log_writes"])
""",
        ).strip()
        == writes
    )


@pytest.mark.parametrize("handlers", HANDLERS)
def test_truncated_segment_stops_the_store(tmp_path, handlers):
    program = OPEN.format(*HANDLERS[handlers]) + TRUNCATE + "put_until_it_fails()"
    code, out, err = finish(child(program, tmp_path))
    assert code == 0, err
    assert "another process has truncated one of its files" in out
    assert "Bus error" not in err


def test_thread_that_blocks_sigbus_uses_system_calls(tmp_path):
    code, out, err = finish(
        child(
            OPEN.format("", "")
            + TRUNCATE
            + """
def write():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGBUS])
    put_until_it_fails()
threading.Thread(target=write).start()
""",
            tmp_path,
        )
    )
    assert (code, "truncated" in out) == (0, True), err


@needs_mounts
@pytest.mark.parametrize("handlers", list(HANDLERS)[:3])
@pytest.mark.parametrize("fault", [SHUT_DOWN, BAD_BLOCKS], ids=["shutdown", "bad blocks"])
def test_failed_disk_is_an_exception(tmp_path, fault, handlers):
    out = run_on_volume(
        tmp_path, "ext4", 64, OPEN.format(*HANDLERS[handlers]) + fault + "put_until_it_fails()"
    )
    assert "the log could not be" in out


@pytest.mark.parametrize("handlers", HANDLERS)
@pytest.mark.parametrize(
    "cause", [FOREIGN, "os.kill(os.getpid(), signal.SIGBUS); time.sleep(5)"], ids=["fault", "kill"]
)
@pytest.mark.long
def test_foreign_sigbus_ends_the_process(tmp_path, cause, handlers):
    code, _, err = finish(child(OPEN.format(*HANDLERS[handlers]) + cause, tmp_path, cwd=tmp_path))
    assert code == -signal.SIGBUS
    assert ("Bus error" in err) == (handlers in ("faulthandler before", "faulthandler after"))


def test_application_sigbus_handler_still_runs(tmp_path):
    program = OPEN.format("signal.signal(signal.SIGBUS, lambda *_: print('mine'))", "")
    assert finish(child(program + "signal.raise_signal(signal.SIGBUS)", tmp_path)) == (
        0,
        "mine\n",
        "",
    )


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_store_with_one_key_is_small(tmp_path, strategy):
    for _ in range(3):
        with dengine.open(tmp_path, strategy=strategy) as store:
            store["k"] = "v"
    assert sum(os.stat(path).st_blocks for path in tmp_path.rglob("*")) * 512 <= 512 << 10
