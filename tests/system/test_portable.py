"""The portable backend, selected with DENGINE_PORTABLE=1 in child processes.

`make test-portable` also runs the contract suite and the crash tests on it.
"""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import dengine
from tests.support.cluster import ROOT, Cluster
from tests.support.processes import WAIT_S, child, finish
from tests.support.requirements import program, require

JUMP = 1_000_000_000
# Every way in, with enough data for a second segment and a second arena of memory.
USE = """
import asyncio, os, pathlib, sys, threading
import dengine
from dengine.cli.fsck.scan import lock_holder
from dengine._system import fork
from tests.project import wheel_check

if os.environ["DENGINE_PORTABLE"] == "1":
    del os.eventfd  # strace cannot tell ours from that of libuv
top = pathlib.Path(sys.argv[1])
wheel_check.store(top / ("long" * 30))
asyncio.run(wheel_check.engine(top / "engine"))
wheel_check.cluster(top / "cluster")
with dengine.open(top / "large", strategy="MemFirst") as store:
    for i in range(2000):
        store[b"%d" % i] = bytes(4000)
    store.snapshot()
    assert lock_holder(str(top / "large"))
done = threading.Event()
fork.fork(bytes, lambda result, _: result == b"" and done.set())
assert done.wait(20)
"""
# The exceptions are calls of libuv and prometheus_client, which do without them elsewhere.
LINUX_ONLY = re.compile(
    r'"/proc/(?!(version_signature|stat|self/(stat|limits|fd))")'
    r'|"/sys/fs|"/dev/shm|\b(fallocate|fadvise64|statx|memfd_create|waitid|syncfs'
    r'|mincore|prctl(?!\(PR_SET_NAME, "libuv))\('
    r"|O_PATH|F_[GS]ET_RW_HINT|F_SETLEASE|F_ADD_SEALS|MADV_(HUGEPAGE|DONTFORK)"
    r"|RUSAGE_THREAD|SIOCOUTQ|TIOCOUTQ|TCP_(SYNCNT|NOTSENT_LOWAT|KEEPIDLE)"
)
# CPython makes these calls itself from 3.13 on, for its allocators and thread names.
INTERPRETER = re.compile(
    r'"/proc/(self/(exe|maps)|sys/vm/overcommit_memory)"'
    r"|prctl\(PR_SET_NAME|, (16384|1048576), MADV_HUGEPAGE"
)
WRITE_AND_DIE = """
import os, sys, dengine
store = dengine.open(sys.argv[1], strategy=sys.argv[2])
store[b"k"] = b"v"
os.kill(os.getpid(), 9)
"""


@pytest.fixture(autouse=True)
def _portable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DENGINE_PORTABLE", "1")


def output_of(code: str, *arguments: object) -> str:
    status, out, err = finish(child(code, *arguments))
    assert status == 0, err
    return out.strip()


def linux_calls(directory: Path) -> set[str]:
    """Run USE under strace, and return the facilities of Linux that it used."""
    directory.mkdir()
    trace = directory / "trace"
    subprocess.run(
        ["strace", "-f", "-o", trace, sys.executable, "-c", USE, directory],
        cwd=ROOT,
        check=True,
        timeout=10 * WAIT_S,
    )
    calls = trace.read_text()
    if sys.version_info >= (3, 13):
        calls = INTERPRETER.sub("", calls)
    return {match[0] for match in LINUX_ONLY.finditer(calls)}


@pytest.mark.long
def test_uses_no_facility_of_linux(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    failed = subprocess.call([program("strace"), "-o", os.devnull, "true"])
    require("strace may not trace" if failed else "")
    assert linux_calls(tmp_path / "portable") == set()
    monkeypatch.setenv("DENGINE_PORTABLE", "0")
    expected = {"fallocate(", "memfd_create(", '"/proc/', "O_PATH", "MADV_HUGEPAGE"}
    assert expected <= linux_calls(tmp_path / "linux")


@pytest.mark.parametrize(("strategy", "revision"), [("DiskFirst", 2), ("MemFirst", JUMP + 2)])
@pytest.mark.long
def test_a_killed_memfirst_store_assumes_a_power_cut(
    tmp_path: Path, strategy: str, revision: int
) -> None:
    assert finish(child(WRITE_AND_DIE, tmp_path, strategy))[0] == -signal.SIGKILL
    reopen = """
import sys, dengine
with dengine.open(sys.argv[1], strategy=sys.argv[2]) as store:
    assert store[b"k"] == b"v"
    print(store.put(b"other", b""))
"""
    assert output_of(reopen, tmp_path, strategy) == str(revision)
    assert output_of(reopen, tmp_path, strategy) == str(revision + 1), "it was closed this time"


def test_directories_move_between_backends(tmp_path: Path) -> None:
    with dengine.open(tmp_path) as store:
        store[b"first"] = b"1"
    output_of(
        """
import sys, dengine
with dengine.open(sys.argv[1]) as store:
    store[b"second"] = store[b"first"]
""",
        tmp_path,
    )
    with dengine.open(tmp_path) as store:
        assert dict(store.items()) == {b"first": b"1", b"second": b"1"}


def test_threads_wait_without_semaphores(tmp_path: Path) -> None:
    assert (
        output_of(
            """
import sys, dengine
from concurrent.futures import ThreadPoolExecutor
with dengine.open(sys.argv[1]) as store, ThreadPoolExecutor(20) as pool:
    print(len({*pool.map(lambda i: store.put(b"%d" % i, b""), range(200))}), len(store))
""",
            tmp_path,
        )
        == "200 200"
    )


@pytest.mark.long
def test_the_holder_of_a_directory_is_named(tmp_path: Path) -> None:
    holder = (
        "import sys; from dengine.cli.fsck.scan import lock_holder; print(lock_holder(sys.argv[1]))"
    )
    with dengine.open(tmp_path):
        assert output_of(holder, tmp_path) == str(os.getpid())
        _, _, error = finish(
            child("import sys, dengine; dengine.open(sys.argv[1], lock_timeout=0)", tmp_path)
        )
        assert f"is open in the parent of this process (pid {os.getpid()})" in error
    assert output_of(holder, tmp_path) == "0", "the file still has the pid, but it is not locked"


@pytest.mark.long
def test_the_socket_is_private(tmp_path: Path) -> None:
    assert (
        output_of(
            """
import os, sys, dengine
os.umask(0)
with dengine.open(sys.argv[1], shared=True):
    print(oct(os.stat(sys.argv[1] + "/socket").st_mode & 0o777))
""",
            tmp_path,
        )
        == "0o600"
    )


@pytest.mark.long
def test_port_is_not_bound_until_it_is_served() -> None:
    """macOS would leave connections to it unanswered."""
    program = """
import socket
from dengine import config, errors
from dengine._node import ports
from tests.support.cluster import free_ports
port = ports.engine_port(config.single("unused"), "127.0.0.1", *free_ports(1))
[held] = ports.bind(port, ["127.0.0.1"])
with socket.socket() as other:
    other.bind(held.getsockname())
    try:
        ports.ready(held)
    except errors.ConfigError as error:
        print(error)
ports.ready(held)
held.listen()
socket.create_connection(held.getsockname()).close()
"""
    assert "is already in use" in output_of(program)


@pytest.mark.long
def test_watch_follows_a_shared_store_that_cannot_count_unread_bytes(tmp_path: Path) -> None:
    """macOS has TIOCOUTQ only for terminals. Linux likewise refuses this other request."""
    (tmp_path / "sitecustomize.py").write_text("import termios\ntermios.TIOCOUTQ = termios.TCGETS")
    program = """
import contextlib, sys, dengine
sys.path.insert(0, sys.argv[2])  # the helper inherits it
with dengine.connect(sys.argv[1]) as db, db.watch(prefix="jobs/", timeout=0.05) as watch:
    revision = db.put("other", "1")
    while watch.revision < revision:
        with contextlib.suppress(TimeoutError):
            next(watch)
"""
    output_of(program, tmp_path / "data", tmp_path)
    assert "Traceback" not in (tmp_path / "data/node.log").read_text()


@pytest.mark.long
def test_shared_store_does_not_rely_on_msg_dontwait(tmp_path: Path) -> None:
    """macOS ignores it when sending, so a full socket would block the event loop."""
    program = """
import asyncio, os, sys, dengine
value = os.urandom(1_000_000)
async def main():
    async with dengine.connect_async(sys.argv[1]) as engine:
        await engine.put("b", await engine.get("a"))
        print({os.get_blocking(link.fd) for link in engine._attachment.links})
with dengine.connect(sys.argv[1]) as store:
    store["a"] = value
    asyncio.run(main())
    assert store["b"] == value
"""
    assert output_of(program, tmp_path) == "{False}"


@pytest.mark.long
def test_shared_store_with_a_full_backlog_is_waited_for(tmp_path: Path) -> None:
    """Where Linux reports EAGAIN, macOS refuses the connection."""
    program = """
import errno, socket, sys, dengine
refusals, connect = [OSError(errno.ECONNREFUSED, "")] * 2, socket.socket.connect
def busy(*arguments):
    if refusals:
        raise refusals.pop()
    connect(*arguments)
socket.socket.connect = busy
print(dengine.open(sys.argv[1], shared=True, lock_timeout=0).add("n"), refusals)
"""
    with dengine.connect(tmp_path):
        assert output_of(program, tmp_path) == "1 []"


@pytest.mark.long
def test_a_port_for_other_machines_is_refused(tmp_path: Path) -> None:
    """The port is bound, but nothing listens on it."""
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "dengine",
            "serve",
            Cluster(tmp_path, 1, settings={"access.trusted_network": True}).nodes[1].config,
            "--host",
            "0.0.0.0",
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    assert done.returncode == 2
    assert "http.host = 0.0.0.0, which other machines can reach, needs Linux" in done.stderr


def test_a_mapped_log_is_refused(tmp_path: Path) -> None:
    _, _, error = finish(
        child("import sys, dengine; dengine.open(sys.argv[1], mmap='Always')", tmp_path)
    )
    assert 'ConfigError: log.mmap = "Always" needs Linux' in error


@pytest.mark.long
def test_dengine_run_is_refused(tmp_path: Path, closed: str) -> None:
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "dengine",
            "run",
            "--endpoint",
            closed,
            "--lead",
            "job",
            "touch",
            tmp_path / "ran",
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    assert done.returncode == 2
    assert "`dengine run` needs Linux" in done.stderr
    assert not (tmp_path / "ran").exists()
