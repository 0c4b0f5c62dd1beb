"""What dengine says: no handler holds up who says it, and nothing is said too often."""
from __future__ import annotations

import asyncio
import itertools
import logging
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from pathlib import Path

import pytest

from dengine._system import log_queue, logs
from tests.support.cluster import eventually
from tests.support.processes import child, finish, in_fork

ROOT = Path(__file__).resolve().parents[2]
LOG = logging.getLogger("dengine.node")


class Slow(logging.Handler):
    """One that blocks until it is released."""

    def __init__(self) -> None:
        super().__init__()
        self.go_on = threading.Event()
        self.begun = threading.Event()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.begun.set()
        self.go_on.wait(20)
        self.texts.append(record.getMessage())


@pytest.fixture
def slow() -> Iterator[Slow]:
    handler, logger = Slow(), logging.getLogger("dengine")
    before = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    yield handler
    handler.go_on.set()
    logger.removeHandler(handler)
    logger.setLevel(before)
    eventually("all is delivered", lambda: not logs._queue.behind, 10)


def in_loop(say: Callable[[], None]) -> float:
    """How long it took in an event loop."""
    async def main() -> float:
        began = time.monotonic()
        say()
        return time.monotonic() - began

    return asyncio.run(main())


def test_a_handler_that_blocks_holds_up_no_loop_and_little_memory(slow: Slow) -> None:
    count = log_queue.MAX_LINES + 50
    assert in_loop(lambda: LOG.info("first")) < 0.5
    assert slow.begun.wait(10)
    assert in_loop(lambda: [LOG.info("line %d", i) for i in range(count)] and None) < 5
    assert len(logs._queue._lines) == log_queue.MAX_LINES
    slow.go_on.set()
    eventually("all is delivered", lambda: not logs._queue.behind, 10)
    first, missing, *rest = slow.texts
    assert (first, missing.split()[0]) == ("first", "50")
    assert rest == [f"line {i}" for i in range(50, count)]


def test_a_blocking_call_finds_its_lines_handled_or_goes_on(slow: Slow) -> None:
    slow.go_on.set()
    LOG.info("handled")
    assert slow.texts == ["handled"]
    slow.go_on.clear()
    began = time.monotonic()
    for i in range(5):
        LOG.info("waits %d", i)
    assert time.monotonic() - began < 2 * logs.FLUSH_TIMEOUT_S       # once, not for each


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_thread_that_was_ended_is_replaced() -> None:
    threads: list[threading.Thread] = []

    def deliver(line: str, lost: int) -> None:
        threads.append(threading.current_thread())
        if line == "exit":
            raise SystemExit

    lines = log_queue.LogQueue(deliver, "dengine-test")
    lines.put("exit")
    assert lines.wait(10)
    threads[0].join()
    lines.put("next")
    assert lines.wait(10)
    assert threads[1] not in (threads[0], threading.current_thread())


def test_a_handler_that_raises_loses_no_later_line(
        slow: Slow, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: logging.LogRecord) -> None:
        raise ConnectionError("no server")

    slow.go_on.set()
    monkeypatch.setattr(slow, "emit", fail)
    LOG.info("lost")
    monkeypatch.undo()
    LOG.info("there")
    assert slow.texts == ["there"]


def test_a_handler_sees_the_context_of_who_speaks(
        slow: Slow, monkeypatch: pytest.MonkeyPatch) -> None:
    request: ContextVar[str] = ContextVar("request")
    seen: list[tuple[str, str]] = []
    monkeypatch.setattr(slow, "emit", lambda record: seen.append(
        (request.get(), record.threadName)))
    request.set("GET /")
    LOG.info("line")
    assert seen == [("GET /", threading.current_thread().name)]


def test_a_forked_child_says_its_own_lines(slow: Slow) -> None:
    in_loop(lambda: LOG.info("of the parent"))
    assert slow.begun.wait(10)

    def check() -> None:
        slow.go_on.set()
        LOG.info("of the child")
        assert slow.texts == ["of the child"], slow.texts

    in_fork(check)


def test_the_last_lines_are_there_when_the_interpreter_ends() -> None:
    code = """
import asyncio, logging, sys, time
import dengine._system.logs
class Handler(logging.Handler):
    def createLock(self):
        self.lock = None        # logging.shutdown waits for it
    def handle(self, record):
        time.sleep(float(sys.argv[1]))
        print(record.getMessage(), flush=True)
logging.getLogger("dengine").addHandler(Handler())
async def main():
    logging.getLogger("dengine.node").warning("the last line")
asyncio.run(main())
"""
    assert finish(child(code, 0.1)) == (0, "the last line\n", "")
    began = time.monotonic()
    assert finish(child(code, 30)) == (0, "", "")
    assert time.monotonic() - began < 15


def test_no_logger_of_dengine_is_forgotten() -> None:
    sources = itertools.chain((ROOT / "dengine").rglob("*.py"), (ROOT / "dengine").rglob("*.pyx"))
    named = {name for path in sources
             for name in re.findall(r'getLogger\("(dengine[^"]*)"\)', path.read_text())}
    assert named == set(logs.LOGGERS)


# ------------------------------------------------------------------------------------- how often
@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [1000.0]
    monkeypatch.setattr(logs.time, "monotonic", lambda: now[0])
    return now


def test_the_same_is_said_once_then_rarely_with_a_count(clock: list[float]) -> None:
    seldom, said = logs.LogRateLimiter(), []
    for second in range(3600):
        times = seldom.due("a stranger", second)
        said += [(second, times)] if times else [(second, n) for _, n in seldom.overdue()]
        clock[0] += 1
    assert said == [(0, 1), (60, 60), (180, 120), (420, 240), (900, 480), (1860, 960)]
    clock[0] += 3600
    assert [line for line, _ in seldom.overdue()] == [3599]        # what came last is not lost
    clock[0] += 7200
    assert (seldom.due("a stranger"), seldom.due("another")) == (1, 1)


def test_changes_are_followed_unless_there_are_too_many(clock: list[float]) -> None:
    seldom = logs.LogRateLimiter()
    assert [seldom.due("link", i, burst=3) for i in range(5)] == [1, 1, 1, None, None]
    assert seldom.overdue() == []
    clock[0] += logs.PAUSE_S
    assert seldom.overdue() == [(4, 2)]
    seldom.due("link")
    seldom.forget("link")
    clock[0] += logs.PAUSE_S
    assert seldom.overdue() == []
    for i in range(3 * logs.MAX_KEYS):
        seldom.due(i)
    assert len(seldom._entries) <= logs.MAX_KEYS


def test_a_warning_of_any_module_does_not_flood(slow: Slow) -> None:
    slow.go_on.set()
    for _ in range(100):
        logging.getLogger("dengine.http").error("a request was not taken: %s", "no memory")
    assert len(slow.texts) == logs.BURST


def test_an_error_that_no_task_took_is_a_line_too(slow: Slow) -> None:
    slow.go_on.set()

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(logs.log_loop_error)
        loop.call_soon(lambda: 1 / 0)
        await asyncio.sleep(0)

    asyncio.run(main())
    eventually("it is said", lambda: any("lambda" in text for text in slow.texts), 10)
