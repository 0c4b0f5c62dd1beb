"""A Store limits and releases the memory, file descriptors and threads that it uses."""

import gc
import os
import weakref
from pathlib import Path

import pytest

import dengine
from dengine.errors import StorageError
from tests.store.resident_memory import resident_bytes
from tests.support.data_directory import overwrite, populate, segments
from tests.support.processes import child, finish


@pytest.mark.long
def test_log_with_more_segments_than_the_descriptor_limit(directory: Path) -> None:
    """The store leaves half of the descriptors to the application and does not raise the limit."""
    code, out, err = finish(
        child(
            """
import os, resource, subprocess, sys
from dengine import config
from dengine._node.datadir import Directory
from dengine.store import Store
_, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
settings = config.single(sys.argv[1], strategy="MemFirst",
                         overrides={"log.segment_bytes": 1 << 20})
for _ in range(2):
    resource.setrlimit(resource.RLIMIT_NOFILE, (40, hard))
    with Store(Directory(sys.argv[1]), settings) as store:
        for i in range(60):
            store[f"{i}"] = bytes(900_000)
        files = [os.open("/dev/null", os.O_RDONLY) for _ in range(15)]
        limit = subprocess.check_output(["sh", "-c", "ulimit -n"], text=True).strip()
        print(len(store), max(files) < 40, limit, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        for fd in files:
            os.close(fd)
""",
            directory,
        )
    )
    assert (code, out, err) == (0, "60 True 40 40\n60 True 40 40\n", "")


def test_writes_resume_when_descriptors_are_available_again(directory: Path) -> None:
    code, out, err = finish(
        child(
            """
import os, resource, sys, dengine
from dengine.errors import OverloadedError
store = dengine.open(sys.argv[1], strategy="DiskFirst")
store["0"] = bytes(1 << 19)
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
files = []
try:
    while True:
        files.append(os.open("/dev/null", os.O_RDONLY))
except OSError:
    pass
refused = 0
for i in range(40):
    try:
        store[f"{i}"] = bytes(1 << 19)
    except OverloadedError as error:
        assert "too many open files" in str(error) and "disk" not in str(error), error
        refused += 1
for fd in files:
    os.close(fd)
while refused:
    try:
        store["again"] = "v"
        break
    except OverloadedError:
        pass
store.close()
print(refused > 0)
""",
            directory,
        )
    )
    assert (code, out) == (0, "True\n")
    assert all("snapshot at entry" in line and "failed" in line for line in err.splitlines()), err


@pytest.mark.long
def test_open_and_close_leak_nothing(directory: Path, tmp_path: Path) -> None:
    def use(number: int) -> None:
        with dengine.open(directory, strategy="MemFirst") as store:
            store["k"] = "v"
            for refused in (directory, tmp_path / "damaged")[number % 10 :]:
                with pytest.raises(StorageError):
                    dengine.open(refused)

    populate(tmp_path / "damaged")
    file = segments(tmp_path / "damaged")[0]
    overwrite(file, file.read_bytes().index(b"key 050"), b"K")
    for i in range(20):
        use(i)
    gc.collect()
    fds = set(os.listdir("/proc/self/fd"))
    threads = set(os.listdir("/proc/self/task"))
    memory = resident_bytes()
    for i in range(200):
        use(i)
    gc.collect()
    assert set(os.listdir("/proc/self/fd")) <= fds
    assert set(os.listdir("/proc/self/task")) <= threads
    assert resident_bytes() - memory < 8 << 20


def test_unreferenced_store_closes_itself(directory: Path) -> None:
    store = dengine.open(directory)
    store["k"] = "v"
    gone = weakref.ref(store)
    del store
    assert gone() is None
    with dengine.open(directory) as again:
        assert again["k"] == b"v"


BROKEN = """
import os, pathlib, sys
import dengine
from dengine import errors
from tests.support.background import settle
from tests.support.data_directory import fail_log
s = dengine.open(sys.argv[1])
s["a"] = "1"
settle(s)
fail_log(pathlib.Path(sys.argv[1]))
try:
    s["b"] = "2"
except errors.OutcomeUnknownError as error:
    assert isinstance(error.__cause__, errors.StorageError), error.__cause__
    assert "may or may not be applied" in str(error), error
def call():
    try:
        s.get(b"a")
    except errors.StorageError as error:
        assert "the node stops" in str(error), error
    else:
        raise AssertionError
for other in (lambda: s.put(b"k", b""), lambda: len(s), s.items, s.check, lambda: s.revision,
              lambda: s.delete(b"a"), lambda: b"a" in s):
    try:
        other()
    except errors.StorageError:
        continue
    raise AssertionError(other)
call()
"""


def test_every_call_fails_after_a_disk_failure(directory: Path) -> None:
    import tests.support.background  # noqa: F401 - the child needs its compiled module

    assert finish(child(BROKEN, directory)) == (0, "", "")


@pytest.mark.long
def test_repeatedly_raised_error_does_not_accumulate_frames(directory: Path) -> None:
    code, out, err = finish(
        child(
            BROKEN
            + """
import gc, tracemalloc
tracemalloc.start()
for _ in range(100): call()
before = tracemalloc.get_traced_memory()[0]
for _ in range(10000): call()
print(tracemalloc.get_traced_memory()[0] - before < 100000)
""",
            directory,
        )
    )
    assert (code, err) == (0, "")
    assert out.endswith("True\n")


@pytest.mark.long
def test_write_in_a_finalizer(directory: Path) -> None:
    """The garbage collector can run at any allocation, including those inside a write."""
    done = finish(
        child(
            """
import gc, sys, dengine
store = dengine.open(sys.argv[1], strategy="MemFirst")
class Session:
    def __init__(self): self.me = self
    def __del__(self): store["last"] = "seen"
gc.set_threshold(1)
kept = []
for i in range(3000):
    Session()
    kept.append([i])                            # drain the free list so that new lists allocate
    store["k"] = str(i)
gc.collect()
assert store["last"] == b"seen" and store["k"] == b"2999" and gc.isenabled()
store.close()
""",
            directory,
        )
    )
    assert done == (0, "", "")


def test_exit_handlers_that_were_registered_first_can_use_a_store(tmp_path):
    status, _, err = finish(
        child(
            """if True:
        import atexit, os, sys
        atexit.register(lambda: store.put("last", "words"))
        import dengine
        store = dengine.open(sys.argv[1], strategy="MemFirst")
        store.close = lambda close=store.close: (close(), os.mkdir(sys.argv[1] + "/closed"))
        """,
            tmp_path,
        )
    )
    assert status == 0, err
    (tmp_path / "closed").rmdir()
    with dengine.open(tmp_path) as store:
        assert store["last"] == b"words"
