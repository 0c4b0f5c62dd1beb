"""Shared fixtures, the markers, test ordering, and the leak check.

In a debug build, tests of the core and of Store fail if they leave memory of the core allocated.
See dengine/_core/base/live.h.
"""

import fcntl
import gc
import importlib.util
import logging
import os
import re
import signal
import socket
import sys
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

import dengine
from dengine._system import logs
from dengine.cli.credentials import NAMES as CREDENTIALS
from tests.released import versions
from tests.support import requirements
from tests.support.client_clock import ClientClock
from tests.support.cluster import ROOT, SLOWDOWN, eventually
from tests.support.compiled import SkipUnbuilt
from tests.support.fake_node import Peer, serving
from tests.support.sample import outside_the_sample

pytest.register_assert_rewrite("tests.released.checks", "tests.support.limited_tokens")

COMPILED = importlib.util.find_spec("tests.sim.live") is not None
LEAK_CHECKED = (
    "tests/core/",
    *(
        f"tests/store/test_{name}.py"
        for name in ("store", "directory", "faults", "resources", "snapshots")
    ),
)
FAILED = pytest.StashKey[bool]()
COLLECTIONS = 5
GARBAGE = 50_000  # allocations between two garbage collections
# The debug build runs only the tests that profit from its assertions and failpoints.
DEBUGGED = (
    *LEAK_CHECKED,
    "tests/http/",
    "tests/campaigns/chaos/test_parts.py",
    "tests/campaigns/torture/test_torture.py::test_kills",
    *(f"tests/store/test_{name}.py" for name in ("batch", "foreign_files", "mapping", "ranges")),
    *(f"tests/engine/test_{name}.py" for name in ("engine", "lifecycle")),
    *(
        f"tests/node/test_{name}.py"
        for name in ("failpoints", "format_upgrade", "peer", "peer_connections")
    ),
)
# Each worker starts with its share of the longest tests, so that none of them is left for the end.
LONG = (
    "tests/campaigns/chaos/test_chaos.py",
    "tests/store/test_corruption.py",
    "tests/http/test_generated_clients.py",
    "tests/campaigns/operations/",
    "tests/node/test_membership.py",
    "tests/pure/test_wheel.py::test_contract_suite",
    "tests/campaigns/torture/",
)
ALL_LONG = re.compile(r"^pytestmark = .*pytest\.mark\.long", re.MULTILINE)
LONG_TIMEOUT_S = 600  # pyproject.toml has the limit of a quick test
WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
HASH_SEED = os.environ.get("PYTHONHASHSEED")  # `make` chooses one
# Background jobs ignore SIGINT and nohup ignores SIGHUP; the nodes would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
# Property tests draw the same examples on every run, however slow the machine is.
settings.register_profile(
    "dengine",
    derandomize=True,
    deadline=None,
    max_examples=200,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("dengine")


@pytest.fixture(params=("DiskFirst", "MemFirst"))
def strategy(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def store(tmp_path: Path, strategy: Any) -> Iterator[dengine.Store]:
    """An empty store, once with each persistence strategy."""
    with dengine.open(tmp_path / "s", strategy=strategy) as opened:
        yield opened


@pytest.fixture
def peer() -> Iterator[Peer]:
    with serving() as peer:
        yield peer


@pytest.fixture
def client_clock(monkeypatch: pytest.MonkeyPatch) -> ClientClock:
    return ClientClock(monkeypatch)


class DrainedLogCapture(pytest.LogCaptureFixture):
    """A caplog that first waits for the log queue, whose thread delivers records later."""

    @property
    def records(self) -> list[logging.LogRecord]:
        drain_log()
        return super().records

    @property
    def text(self) -> str:
        drain_log()
        return super().text


def drain_log() -> None:
    eventually("the log queue is empty", lambda: not logs._queue.behind, 10)


@pytest.fixture
def caplog(request: pytest.FixtureRequest) -> Iterator[DrainedLogCapture]:
    capture = DrainedLogCapture(request.node, _ispytest=True)
    yield capture
    capture._finalize()


@pytest.fixture
def closed() -> Iterator[str]:
    """The URL of a reserved port that refuses connections."""
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{s.getsockname()[1]}"


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before pytest-timeout starts its clock
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Let no other worker run a test beside one that is marked `timing`."""
    if not hasattr(item.config, "workerinput"):
        return (yield)
    shared = Path(item.config.option.basetemp).parent
    mode = fcntl.LOCK_EX if item.get_closest_marker("timing") else fcntl.LOCK_SH
    with open(shared / "running", "a+") as running:
        with open(shared / "waiting", "a") as waiting:  # so that later tests cannot overtake
            fcntl.lockf(waiting, fcntl.LOCK_EX)
            fcntl.lockf(running, mode)
        return (yield)


def pytest_runtest_setup(item: pytest.Item) -> None:
    requirements.tier = tier_of(item)
    for mark in item.iter_markers("needs"):
        requirements.require(*mark.args)
    for mark in item.iter_markers("feature"):
        is_present, reason = mark.args
        if not is_present():
            pytest.skip(reason)
    if item.get_closest_marker("released") and not versions.is_built():
        pytest.skip(f"release {versions.PREVIOUS} is not built: make released")


@pytest.fixture(autouse=True)
def _isolate_logging() -> Iterator[None]:
    """Keep log settings, queued records and repeated warnings from affecting later tests."""
    logger = logging.getLogger("dengine")
    level, handlers = logger.level, logger.handlers[:]
    yield
    drain_log()
    if logger.level != level:
        logger.setLevel(level)
    logger.handlers[:] = handlers
    logs._limiter._entries.clear()


@pytest.fixture(autouse=True)
def _forget_credentials() -> Iterator[None]:
    """Commands that run in this process leave their token and certificates in the environment."""
    before = {name: os.environ.get(name) for name in CREDENTIALS.values()}
    yield
    for name, value in before.items():
        os.environ.pop(name, None)
        os.environ.update({} if value is None else {name: value})


@pytest.fixture(autouse=True, scope="module")
def _collect_garbage(request: pytest.FixtureRequest) -> Iterator[None]:
    """Free simulated clusters, which are reference cycles, after each test file.

    Their disks reserve gigabytes of address space, which Linux merges into one mapping. Once that
    mapping is larger than the machine's memory, os.fork() fails with ENOMEM.

    Few tests outside tests/core simulate anything. There, the young generations are enough, which
    saves scanning the reports of all earlier tests.
    """
    yield
    gc.collect(2 if request.node.nodeid.startswith("tests/core/") else 1)


def pytest_sessionstart() -> None:
    gc.set_threshold(GARBAGE)


def pytest_collection_finish() -> None:
    gc.freeze()  # keep the collected tests out of later collections
    # Nodes must agree whatever their seeds are, so each process that a test starts gets its own.
    os.environ.pop("PYTHONHASHSEED", None)


def pytest_terminal_summary(terminalreporter: Any, exitstatus: int) -> None:
    if exitstatus and HASH_SEED:
        terminalreporter.write_line(f"repeat this run with PYTHONHASHSEED={HASH_SEED}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        choices=["quick", "long", "released", "all"],
        help="see tests/README.md; the default is all if a file is named, and quick otherwise",
    )
    parser.addoption("--part", choices=["sample", "rest"], help="see tests/sample.toml")


def pytest_configure(config: pytest.Config) -> None:
    names_a_file = any(each.partition("::")[0].endswith(".py") for each in config.args)
    config.option.tier = config.option.tier or ("all" if names_a_file else "quick")
    sys.meta_path.append(SkipUnbuilt())


def tier_of(item: pytest.Item) -> str:
    marks = {mark.name for mark in item.iter_markers()}
    return "released" if "released" in marks else "long" if marks & {"long", "needs"} else "quick"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import files of which no test would run."""
    if not collection_path.match("test_*.py"):
        return None
    if config.option.tier == "quick" and ALL_LONG.search(collection_path.read_text()):
        return True  # such a file may import packages that `make test` does not install
    if not COMPILED:
        return None
    from tests.sim.live import COUNTED

    name = str(collection_path.relative_to(ROOT))
    wanted = name.startswith(tuple(test.partition("::")[0] for test in DEBUGGED))
    return True if COUNTED and not wanted else None


def spread(items: list[pytest.Item]) -> list[pytest.Item]:
    """Order the tests for xdist, which gives each worker a consecutive share of them.

    Tests marked `timing` come first, while no worker has a long test for them to wait for.
    """
    first = [item for item in items if item.get_closest_marker("timing")]
    others = [item for item in items if not item.get_closest_marker("timing")]
    long = [item for item in others if item.nodeid.startswith(LONG)]
    rest = iter([item for item in others if not item.nodeid.startswith(LONG)])
    order: list[pytest.Item] = []
    for i in range(WORKERS):
        share = (len(items) - len(order)) // (WORKERS - i)
        own = [*(first[i::WORKERS] or islice(rest, 1)), *long[i::WORKERS]]
        order += [*own, *islice(rest, max(0, share - len(own)))]
    assert len(order) == len(items)
    return order


@pytest.hookimpl(trylast=True)  # after -m and -k have selected the tests
def pytest_collection_modifyitems(items: list[pytest.Item], config: pytest.Config) -> None:
    if (tier := config.option.tier) != "all":
        config.hook.pytest_deselected(items=[item for item in items if tier_of(item) != tier])
        items[:] = [item for item in items if tier_of(item) == tier]
    if part := config.option.part:
        rest = outside_the_sample(items)
        left_out = rest if part == "sample" else set(items) - rest
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
    for item in items:
        if (tier_of(item) != "quick" or SLOWDOWN > 1) and config.option.timeout is None:
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))
    if WORKERS > 1:
        items[:] = spread(items)
    if not COMPILED:
        return
    from tests.sim.live import COUNTED

    for item in items:
        if COUNTED and not item.nodeid.startswith(DEBUGGED):
            item.add_marker(pytest.mark.skip(reason="runs with the release build only"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    report = yield
    if report.failed:
        item.stash[FAILED] = True
    return report


@pytest.fixture(autouse=True)
def _check_for_leaks(request: pytest.FixtureRequest) -> Iterator[None]:
    if not COMPILED or not request.node.nodeid.startswith(LEAK_CHECKED):
        yield
        return
    from tests.sim.live import COUNTED, blocks

    before = blocks() if COUNTED else {}
    yield
    if not COUNTED or FAILED in request.node.stash:  # the traceback keeps its objects alive
        return
    request.node.funcargs.clear()
    for _ in range(COLLECTIONS):  # a generator's locals need one more collection
        if not leaked(before, blocks()):
            break
        gc.collect()
    left = leaked(before, blocks())
    assert not left, f"the core leaked these blocks: {left}"


def leaked(before: dict[str, int], now: dict[str, int]) -> dict[str, int]:
    return {name: n - before.get(name, 0) for name, n in now.items() if n > before.get(name, 0)}
