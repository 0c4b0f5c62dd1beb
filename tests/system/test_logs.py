"""Logging: slow handlers never block the caller, and repeated messages are rate-limited."""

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

from dengine._system import log_queue, logs, rate_limiter
from tests.support.cluster import eventually
from tests.support.processes import child, finish, in_fork

ROOT = Path(__file__).resolve().parents[2]
LOG = logging.getLogger("dengine.node")


class BlockingHandler(logging.Handler):
    """A handler that blocks until it is released."""

    def __init__(self) -> None:
        super().__init__()
        self.released = threading.Event()
        self.begun = threading.Event()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.begun.set()
        self.released.wait(20)
        self.texts.append(record.getMessage())


@pytest.fixture
def slow() -> Iterator[BlockingHandler]:
    handler, logger = BlockingHandler(), logging.getLogger("dengine")
    before = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    yield handler
    handler.released.set()
    logger.removeHandler(handler)
    logger.setLevel(before)
    eventually("the queue is empty", lambda: not logs._queue.behind, 10)


def in_loop(emit: Callable[[], object], seconds: float = 0.5) -> None:
    """Call `emit` inside an event loop, where it must not wait for a blocked handler."""

    async def main() -> None:
        began = time.monotonic()
        emit()
        assert time.monotonic() - began < seconds

    asyncio.run(main())
    assert logs._queue.behind
    assert not logs._queue.late, "a wait for the handler timed out"


@pytest.mark.timing
def test_blocked_handler_neither_stalls_the_loop_nor_exhausts_memory(slow: BlockingHandler) -> None:
    count = log_queue.MAX_LINES + 50
    in_loop(lambda: LOG.info("first"))
    assert slow.begun.wait(10)
    in_loop(lambda: [LOG.info("line %d", i) for i in range(count)], 5)
    assert len(logs._queue._lines) == log_queue.MAX_LINES
    slow.released.set()
    eventually("the queue is empty", lambda: not logs._queue.behind, 10)
    first, missing, *rest = slow.texts
    assert (first, missing.split()[0]) == ("first", "50")
    assert rest == [f"line {i}" for i in range(50, count)]


@pytest.mark.timing
@pytest.mark.long
def test_blocking_caller_waits_briefly_for_its_records(slow: BlockingHandler) -> None:
    slow.released.set()
    LOG.info("handled")
    assert slow.texts == ["handled"]
    slow.released.clear()
    began = time.monotonic()
    for i in range(5):
        LOG.info("waits %d", i)
    assert time.monotonic() - began < 2 * logs.FLUSH_TIMEOUT_S  # waits only once


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_dead_delivery_thread_is_replaced() -> None:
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


def test_kept_thread_logs_when_no_other_can_start() -> None:
    program = """
import logging, threading
from dengine._system import log_queue, logs
log_queue.IDLE_S = 0.001
logs.keep_thread()
(thread,) = set(threading.enumerate()) - {threading.current_thread()}
thread.join(0.1)
threading.stack_size(1 << 60)
logging.basicConfig(format="%(message)s")
logging.root.handlers[0].addFilter(lambda _: threading.current_thread() is thread)
logging.getLogger("dengine").warning("memory is full")
"""
    assert finish(child(program)) == (0, "", "memory is full\n")


def test_handler_that_raises_loses_no_later_line(
    slow: BlockingHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: logging.LogRecord) -> None:
        raise ConnectionError("no server")

    slow.released.set()
    monkeypatch.setattr(slow, "emit", fail)
    LOG.info("lost")
    monkeypatch.undo()
    LOG.info("there")
    assert slow.texts == ["there"]


def test_handler_sees_the_context_of_the_caller(
    slow: BlockingHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    request: ContextVar[str] = ContextVar("request")
    seen: list[tuple[str, str]] = []
    monkeypatch.setattr(
        slow, "emit", lambda record: seen.append((request.get(), record.threadName))
    )
    request.set("GET /")
    LOG.info("line")
    assert seen == [("GET /", threading.current_thread().name)]


@pytest.mark.timing
def test_forked_child_logs_only_its_own_lines(slow: BlockingHandler) -> None:
    in_loop(lambda: LOG.info("of the parent"))
    assert slow.begun.wait(10)

    def check() -> None:
        slow.released.set()
        LOG.info("of the child")
        assert slow.texts == ["of the child"], slow.texts

    in_fork(check)


@pytest.mark.timing
@pytest.mark.long
def test_queue_is_flushed_at_interpreter_exit() -> None:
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


def test_every_logger_is_registered() -> None:
    sources = itertools.chain((ROOT / "dengine").rglob("*.py"), (ROOT / "dengine").rglob("*.pyx"))
    named = {
        name
        for path in sources
        for name in re.findall(r'Logger\("(dengine[^"]*)"\)', path.read_text())
    }
    assert named == set(logs.LOGGERS)


# ------------------------------------------------------------------------------------ rate limiting
@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [1000.0]
    monkeypatch.setattr(logs.time, "monotonic", lambda: now[0])
    return now


def test_repeats_are_logged_with_backoff_and_a_count(clock: list[float]) -> None:
    limiter, logged = rate_limiter.LogRateLimiter(), []
    for second in range(3600):
        times = limiter.due("a key", second)
        logged += [(second, times)] if times else [(second, n) for _, n in limiter.overdue()]
        clock[0] += 1
    assert logged == [(0, 1), (60, 60), (180, 120), (420, 240), (900, 480), (1860, 960)]
    clock[0] += 3600
    assert [line for line, _ in limiter.overdue()] == [3599]  # the last one is not lost
    clock[0] += 7200
    assert (limiter.due("a key"), limiter.due("another")) == (1, 1)


def test_changes_are_logged_up_to_the_burst_limit(clock: list[float]) -> None:
    limiter = rate_limiter.LogRateLimiter()
    assert [limiter.due("link", i, burst=3) for i in range(5)] == [1, 1, 1, None, None]
    assert limiter.overdue() == []
    clock[0] += rate_limiter.PAUSE_S
    assert limiter.overdue() == [(4, 2)]
    limiter.due("link")
    limiter.forget("link")
    clock[0] += rate_limiter.PAUSE_S
    assert limiter.overdue() == []
    for i in range(3 * rate_limiter.MAX_KEYS):
        limiter.due(i)
    assert len(limiter._entries) <= rate_limiter.MAX_KEYS


def test_errors_of_any_logger_are_rate_limited(slow: BlockingHandler) -> None:
    slow.released.set()
    for _ in range(100):
        logging.getLogger("dengine.http").error("a request was not taken: %s", "no memory")
    assert len(slow.texts) == logs.BURST


def test_unhandled_loop_error_is_logged(slow: BlockingHandler) -> None:
    slow.released.set()

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(logs.log_loop_error)
        loop.call_soon(lambda: 1 / 0)
        await asyncio.sleep(0)

    asyncio.run(main())
    eventually("it is logged", lambda: any("lambda" in text for text in slow.texts), 10)
