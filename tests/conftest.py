"""For every test: a store, and what must be gone after it.

In a debug build that is what the core allocated, for tests of the core and of Store, which run in
this process alone. What is counted is in dengine/_core/base/live.h.
"""
import gc
import importlib.util
import logging
import os
import signal
import socket
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine._system import logs
from tests.support.cluster import ROOT, eventually
from tests.support.fake_node import Peer, serving

COMPILED = importlib.util.find_spec("tests.sim.live") is not None
HELD_TO_IT = ("tests/core/", *(f"tests/store/test_{name}.py" for name in (
    "store", "directory", "faults", "resources", "snapshots")))
FAILED = pytest.StashKey[bool]()
COLLECTIONS = 5
GARBAGE = 50_000                # new objects until cycles among them are looked for
# A debug run has the tests that its checks and failpoints are for: of the core, of what
# embeds it, and of crashes at a chosen step. The rest is of processes, tools and text.
DEBUGGED = (*HELD_TO_IT, "tests/http/", "tests/chaos/test_parts.py",
            "tests/torture/test_torture.py::test_kills",
            *(f"tests/store/test_{name}.py" for name in (
                "batch", "foreign_files", "mapping", "ranges")),
            *(f"tests/engine/test_{name}.py" for name in ("engine", "lifecycle")),
            *(f"tests/node/test_{name}.py" for name in (
                "failpoints", "format_upgrade", "peer", "peer_connections")))
# Each worker begins with its share of the longest: else all wait for the one who ends with them.
LONG = ("tests/chaos/test_chaos.py", "tests/store/test_corruption.py", "tests/life/",
        "tests/node/test_membership.py", "tests/torture/")
WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
# A shell's background job ignores the one, and what nohup runs the other: so would the nodes.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)


@pytest.fixture(params=("DiskFirst", "MemFirst"))
def strategy(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def store(tmp_path: Path, strategy: Any) -> Iterator[dengine.Store]:
    """An empty one, of each strategy."""
    with dengine.open(tmp_path / "s", strategy=strategy) as opened:
        yield opened


@pytest.fixture
def peer() -> Iterator[Peer]:
    with serving() as peer:
        yield peer


class Told(pytest.LogCaptureFixture):
    """What was logged, all of it: a thread of its own hands on what an event loop says."""

    @property
    def records(self) -> list[logging.LogRecord]:
        self.settle()
        return super().records

    @property
    def text(self) -> str:
        self.settle()
        return super().text

    def settle(self) -> None:
        eventually("all is delivered", lambda: not logs._queue.behind, 10)


@pytest.fixture
def caplog(request: pytest.FixtureRequest) -> Iterator[Told]:
    told = Told(request.node, _ispytest=True)
    yield told
    told._finalize()


@pytest.fixture
def closed() -> Iterator[str]:
    """A URL whose port nobody listens on, and nobody else can take."""
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{s.getsockname()[1]}"


@pytest.fixture(autouse=True, scope="module")
def _collect_garbage() -> Iterator[None]:
    """Free simulated clusters, which are reference cycles, after each test file.

    Their disks reserve gigabytes of address space, which Linux merges into one mapping. Once that
    mapping is larger than the machine's memory, os.fork() fails with ENOMEM.
    """
    yield
    gc.collect()


def pytest_sessionstart() -> None:
    gc.set_threshold(GARBAGE)


def pytest_collection_finish() -> None:
    gc.freeze()                                 # the tests and their modules are no garbage


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """A debug run does not load the files whose tests it would all skip."""
    if not COMPILED or not collection_path.match("test_*.py"):
        return None
    from tests.sim.live import COUNTED

    name = str(collection_path.relative_to(ROOT))
    wanted = name.startswith(tuple(test.partition("::")[0] for test in DEBUGGED))
    return True if COUNTED and not wanted else None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if WORKERS > 1:
        long = [item for item in items if item.nodeid.startswith(LONG)]
        rest = iter([item for item in items if not item.nodeid.startswith(LONG)])
        order: list[pytest.Item] = []
        for i in range(WORKERS):
            order += long[i::WORKERS]
            order += islice(rest, len(items) * (i + 1) // WORKERS - len(order))
        items[:] = order
    if not COMPILED:
        return
    from tests.sim.live import COUNTED

    for item in items:
        if COUNTED and not item.nodeid.startswith(DEBUGGED):
            item.add_marker(pytest.mark.skip(reason="the release build's run has shown it"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    report = yield
    if report.failed:
        item.stash[FAILED] = True
    return report


@pytest.fixture(autouse=True)
def _nothing_is_left(request: pytest.FixtureRequest) -> Iterator[None]:
    if not COMPILED or not request.node.nodeid.startswith(HELD_TO_IT):
        yield
        return
    from tests.sim.live import COUNTED, blocks

    before = blocks() if COUNTED else {}
    yield
    if not COUNTED or FAILED in request.node.stash:     # its frames are kept, to be shown
        return
    request.node.funcargs.clear()
    for _ in range(COLLECTIONS):                # what a generator held goes after the generator
        if not left_after(before, blocks()):
            break
        gc.collect()
    left = left_after(before, blocks())
    assert not left, f"blocks of the core that nobody freed: {left}"


def left_after(before: dict[str, int], now: dict[str, int]) -> dict[str, int]:
    return {name: n - before.get(name, 0) for name, n in now.items() if n > before.get(name, 0)}
