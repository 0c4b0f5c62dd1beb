"""A Store with a full disk, and one that is forked, closed or interrupted.

Each error explains what happened to the data, and no acknowledged write is lost.
"""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Store, config
from dengine._core.node import control, status
from dengine._node.datadir import Directory, setup_of
from dengine.errors import ClosedError, Error, ForkedError, LockedError, OutcomeUnknownError
from tests.support.background import settle
from tests.support.cluster import eventually
from tests.support.data_directory import segments
from tests.support.processes import WAIT_S, child, finish, in_fork, waiting_fork

PAGE = 4096


# ---------------------------------------------------------------------------------------- full disk
FULL = """
import contextlib, resource, sys, time
import dengine
from dengine.errors import NoSpaceError
directory, strategy = sys.argv[1:]
def allow(size):
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
def refused(*calls):
    for call in calls * 3:
        try:
            call()
        except NoSpaceError as error:
            assert "nothing was changed" in str(error), error
        else:
            raise AssertionError(call)
allow(2 << 20)      # a full log retries with segments of 4 MiB, which must not fit either
s = dengine.open(directory, strategy=strategy)
n = 0
with contextlib.suppress(NoSpaceError):
    while n < 2000:
        s[b"%d" % n] = b"v" * 10000
        n += 1
assert 50 < n < 2000, n
def batch():
    with s.batch() as b:
        b[b"k"] = b""
        del b[b"0"]
refused(lambda: s.put(b"k", b""), lambda: s.__setitem__(b"k", b""), batch)
assert len(s) == n and b"k" not in s and s[b"0"] == b"v" * 10000
allow(resource.RLIM_INFINITY)
until = time.monotonic() + 10
while True:
    try:
        s[b"%d" % n] = b"v" * 10000
        break
    except NoSpaceError:
        assert time.monotonic() < until, "the free space was not noticed"
        time.sleep(0.01)
for n in range(n + 1, n + 1001):
    s[b"%d" % n] = b"v" * 10000
s.close()
print(n + 1)
"""


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
@pytest.mark.long
def test_full_disk_rejects_writes_until_space_is_freed(directory: Path, strategy: Any) -> None:
    code, out, err = finish(child(FULL, directory, strategy))
    assert (code, err) == (0, "")
    with dengine.open(directory) as store:
        assert len(store) == int(out)
        assert all(store[b"%d" % i] == b"v" * 10000 for i in range(int(out)))


def test_evicted_preallocated_pages_are_not_read_back(store: Store, directory: Path) -> None:
    """Otherwise, after memory pressure, a write would wait for the disk to read zeros."""

    def read_bytes() -> int:
        """Count only the writer. The allocator thread may read the file system's metadata."""
        lines = Path("/proc/thread-self/io").read_text().splitlines()
        return int(dict(line.split(": ") for line in lines)["read_bytes"])

    store["k"] = "v"
    settle(store)
    for segment in segments(directory):
        with segment.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = read_bytes()
    for n in range(500):
        store[f"k{n}"] = b"v" * 300
    assert read_bytes() - before <= 4 * PAGE  # first record, header, sync watermarks


def test_open_fails_if_the_first_segment_cannot_be_allocated(directory: Path) -> None:
    code, _, err = finish(
        child(
            """
import resource, sys
import dengine
resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, 100_000))
try:
    dengine.open(sys.argv[1])
except dengine.errors.StorageError as error:
    assert "extended with a new segment: " in str(error), error
    sys.exit(3)
""",
            directory,
        )
    )
    assert (code, err) == (3, "")
    with dengine.open(directory) as store:
        store["a"] = "1"


# --------------------------------------------------------------------------------------------- fork
def every_call(s: Store) -> list[Callable[[], object]]:
    return [
        lambda: s[b"k"],
        lambda: s.get(b"k"),
        lambda: b"k" in s,
        lambda: len(s),
        s.items,
        lambda: list(s),
        lambda: s.put(b"k", b""),
        lambda: s.__setitem__(b"k", b""),
        lambda: s.delete(b"k"),
        lambda: s.__delitem__(b"k"),
        lambda: s.revision,
        s.__enter__,
        s.batch,
    ]


def test_forked_child_gets_an_error_and_the_parent_continues(store: Store, directory: Path) -> None:
    store["before"] = "1"

    def use() -> None:
        for call in every_call(store):
            with pytest.raises(ForkedError, match="opened in the parent"):
                call()
        store.close()
        with pytest.raises(LockedError):
            dengine.open(directory, lock_timeout=0)
        with dengine.open(directory.parent / "child") as own:
            own["k"] = "v"

    in_fork(use)
    store["after"] = "2"
    assert len(store) == 2


def test_forked_child_does_not_hold_the_directory_lock(directory: Path) -> None:
    store = dengine.open(directory)
    with waiting_fork():  # the child closes the inherited descriptors
        store.close()
        dengine.open(directory).close()


@pytest.mark.long
def test_fork_in_the_middle_of_writes(store: Store) -> None:
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            store["k"] = "v"

    threads = [threading.Thread(target=write) for _ in range(4)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(5):

            def use() -> None:
                with pytest.raises(ForkedError):
                    store["k"] = "child"

            in_fork(use)
    finally:
        stop.set()
        for thread in threads:
            thread.join(WAIT_S)
    assert store["k"] == b"v"


# ---------------------------------------------------------------------------------- close and exit
def test_close(store: Store, directory: Path) -> None:
    store["k"] = "v"
    held = store.items()
    store.close()
    store.close()
    for call in every_call(store):
        with pytest.raises(ClosedError, match="the store is closed") as error:
            call()
        assert type(error.value) is ClosedError
    assert list(held) == [(b"k", b"v")]
    dengine.open(directory).close()


def test_close_while_threads_write(directory: Path) -> None:
    """Each write is either acknowledged or fails with an error that describes its outcome."""
    store = dengine.open(directory)
    acknowledged: list[bytes] = []
    ended: list[type[BaseException]] = []

    def write(number: int) -> None:
        i = 0
        try:
            while True:
                key = b"%d/%d" % (number, i)
                store[key] = b"v"
                acknowledged.append(key)
                i += 1
        except Error as error:
            ended.append(type(error))

    threads = [threading.Thread(target=write, args=(i,)) for i in range(8)]
    for thread in threads:
        thread.start()
    eventually("some writes are acknowledged", lambda: len(acknowledged) > 50, WAIT_S)
    store.close()
    for thread in threads:
        thread.join(WAIT_S)
    assert len(ended) == 8
    assert set(ended) <= {ClosedError, OutcomeUnknownError}
    with dengine.open(directory) as again:
        assert not [key for key in acknowledged if key not in again]


def test_exception_inside_with(directory: Path) -> None:
    with contextlib.suppress(ZeroDivisionError), dengine.open(directory) as store:
        store["k"] = "v"
        raise ZeroDivisionError
    with dengine.open(directory) as store:
        assert store["k"] == b"v"


@pytest.mark.long
@pytest.mark.parametrize("ending", ["pass", "raise SystemExit(3)", "1 / 0", "del s"])
@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_exit_without_close_leaves_a_clean_directory(
    directory: Path, ending: str, strategy: str
) -> None:
    code, _, err = finish(
        child(
            "import dengine, sys\ns = dengine.open(sys.argv[1], strategy=sys.argv[2])\n"
            f"for i in range(100): s[str(i)] = 'v'\n{ending}",
            directory,
            strategy,
        )
    )
    assert code == {"pass": 0, "del s": 0, "1 / 0": 1}.get(ending, 3)
    assert "ZeroDivisionError" in err if code == 1 else err == ""
    assert {p.name for p in directory.iterdir()} == {"clock", "lock", "log", "meta", "snapshot"}
    with contextlib.closing(Directory(directory)) as opened:
        driver = opened.open_driver(setup_of(config.single(directory), from_directory=True))
        assert not driver.core.warnings
        assert status.report(driver)["last"] == 103
        control.close(driver)


def test_exit_while_daemon_threads_write(directory: Path) -> None:
    code, out, err = finish(
        child(
            "import dengine, sys, threading\ns = dengine.open(sys.argv[1])\n"
            "def write():\n    while True: s['k'] = 'v'\n"
            "threads = [threading.Thread(target=write, daemon=True) for _ in range(4)]\n"
            "threading.excepthook = lambda a: None\n"
            "[t.start() for t in threads]\nwhile s.revision < 10: pass\nprint('end')",
            directory,
        )
    )
    assert (code, out, err) == (0, "end\n", "")
    dengine.open(directory).close()


# ------------------------------------------------------------------------------------------ signals
INTERRUPTED = """
import os, signal, sys, threading, time
import dengine
s = dengine.open(sys.argv[1])
armed, hits, done = False, 0, 0
stop = threading.Event()

def on_interrupt(number, frame):            # raise only where the loop below expects it
    global armed
    if armed:
        armed = False
        raise KeyboardInterrupt
signal.signal(signal.SIGINT, on_interrupt)

def interrupt():
    while not stop.wait(0.002):
        os.kill(os.getpid(), signal.SIGINT)

def write():
    while not stop.is_set():
        s[b"o"] = b"v"

threads = [threading.Thread(target=t) for t in [interrupt] + [write] * int(sys.argv[2])]
for t in threads: t.start()
while hits < 20 or done < 50:
    try:
        armed = True
        s[b"k"] = b"%d" % done
        armed = False
        done += 1
    except KeyboardInterrupt:
        hits += 1
stop.set()
for t in threads: t.join()
s[b"k"] = b"after"
assert s[b"k"] == b"after"
s.close()
print("ok")
"""


@pytest.mark.parametrize("others", [0, 3])
def test_interrupts_raise_and_the_store_stays_usable(directory: Path, others: int) -> None:
    assert finish(child(INTERRUPTED, directory, others)) == (0, "ok\n", "")


def test_signal_handler_may_use_the_store(directory: Path) -> None:
    with dengine.open(directory) as store:
        handled = 0

        def on_alarm(_number: int, _frame: object) -> None:
            nonlocal handled
            store[b"handled"] = b"%d" % handled
            handled += 1

        before = signal.signal(signal.SIGALRM, on_alarm)
        signal.setitimer(signal.ITIMER_REAL, 0.002, 0.005)
        try:
            deadline = time.monotonic() + WAIT_S
            while handled < 20 and time.monotonic() < deadline:
                store[b"k"] = b"v"
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)
        assert handled >= 20
        assert b"handled" in store
