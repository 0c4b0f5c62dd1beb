"""Non-blocking, rate-limited logging on top of the standard `logging` module.

The handlers of the "dengine..." loggers run in a background thread, so a blocking handler cannot
stall a node. This module also formats the server's log. An application that embeds dengine
configures the "dengine" logger as usual and does not need to call anything here.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import logging
import os
import re
import sys
import threading
import time
import traceback
from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Any

from dengine import _later as later
from dengine._system.log_queue import LogQueue
from dengine._system.rate_limiter import LogRateLimiter, with_count
from dengine._system.reasons import traceback_of
from dengine._system.stdio import write_or_undo
from dengine.errors import ConfigError

if TYPE_CHECKING:
    import asyncio

LEVELS = ("debug", "info", "warning", "error")
VARIABLE = "DENGINE_LOG"
# Every dengine logger must be listed, because a filter only sees its own logger's records.
LOGGERS = (
    "dengine",
    "dengine.audit",
    "dengine.cache",
    "dengine.clients",
    "dengine.contrib",
    "dengine.engine",
    "dengine.http",
    "dengine.join",
    "dengine.leases",
    "dengine.lock",
    "dengine.locks",
    "dengine.machines",
    "dengine.mirror",
    "dengine.node",
    "dengine.ports",
    "dengine.server",
    "dengine.shared",
    "dengine.storage",
    "dengine.store",
    "dengine.tls",
)
FLUSH_TIMEOUT_S = 1.0  # how long a blocking call or a closing node waits for the handlers
BURST = 10  # how often the same warning may be logged per minute, across all loggers
CONTROLS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f]")  # all but the tab


def escaped(text: str) -> str:
    """Return `text` with escapes for control characters, which a terminal would obey."""
    return CONTROLS.sub(lambda found: repr(found[0])[1:-1], text)


# ------------------------------------------------------------------------------ background delivery
class _QueueFilter(logging.Filter):
    """Diverts each record to the queue, so that the handlers run in the background thread."""

    def filter(self, record: logging.LogRecord) -> bool:
        if getattr(_current, "record", None) is record:
            return True
        text = record.getMessage()
        times = 1 if record.levelno < logging.WARNING else _limiter.due(text, burst=BURST)
        if times is not None:
            if times > 1:
                record.msg, record.args = "%s", (with_count(text, times),)
            _queue.put((record, FORMATTER.term, copy_context()))
            if _may_wait(record):
                _queue.wait(FLUSH_TIMEOUT_S)
        return False


def _may_wait(record: logging.LogRecord) -> bool:
    """Return whether this is a blocking application call, whose lines must precede its return."""
    try:
        sys.modules["asyncio"].get_running_loop()
    except (KeyError, AttributeError, RuntimeError):  # not loaded, being loaded, or no loop
        return not (record.threadName or "").startswith("dengine")
    return False


def _handle(entry: tuple[logging.LogRecord, int, Context], lost: int) -> None:
    record, _current.term, context = entry
    if lost:
        _dispatch(
            logging.makeLogRecord(
                {
                    "name": "dengine",
                    "levelno": logging.WARNING,
                    "levelname": "WARNING",
                    "args": (lost,),
                    "msg": "%d log lines were dropped: the log was not read, or a handler was too "
                    "slow",
                }
            )
        )
    context.run(_dispatch, record)  # filters may read context variables
    _current.term = None


def _dispatch(record: logging.LogRecord) -> None:
    _current.record = record
    try:
        logging.getLogger(record.name).handle(record)
    except Exception:  # raised by an application's handler
        if logging.raiseExceptions and sys.stderr is not None:
            with contextlib.suppress(OSError, ValueError):  # stderr is closed or broken
                traceback.print_exc()
    finally:
        _current.record = None


def log_now(logger: logging.Logger, level: int, texts: list[str]) -> None:
    """Log printable lines that must not be dropped. This blocks until the handlers have them.

    Raise OSError if the server's log cannot be written.
    """
    if not logger.isEnabledFor(level):
        return
    if _queue.behind:  # or a long run of calls could make the queue overflow
        _queue.wait(FLUSH_TIMEOUT_S)
    is_server = reaches_server_log(logger)
    with _queue.delivering:
        if is_server:  # with a record for each line, bulk writes would miss their deadlines
            head = FORMATTER.format(logger.makeRecord(logger.name, level, "", 0, "", (), None))
            write_or_undo(sys.stderr.fileno(), "".join(f"{head}{x}\n" for x in texts).encode())
        if not is_server or len(_handlers_of(logger)) > 1:
            for text in texts:
                record = logger.makeRecord(logger.name, level, __file__, 0, "%s", (text,), None)
                if is_server:
                    record.is_in_stderr = True
                _dispatch(record)


def reaches_server_log(logger: logging.Logger) -> bool:
    has_handler = any(isinstance(each, StderrHandler) for each in _handlers_of(logger))
    return has_handler and sys.stderr is sys.__stderr__ is not None


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    parent = logger.parent if logger.propagate else None
    return logger.handlers + (_handlers_of(parent) if parent else [])


def log_loop_error(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """An event loop exception handler. asyncio's default one would block on an unread stderr."""
    logging.getLogger("dengine").error("%s", context["message"], exc_info=context.get("exception"))


async def delivered() -> None:
    """Wait until all queued records have been handled, for at most FLUSH_TIMEOUT_S."""
    end = time.monotonic() + FLUSH_TIMEOUT_S
    while _queue.behind and not _queue.late:
        await later.asyncio.sleep(0.001)
        _queue.late = time.monotonic() > end


_current = threading.local()  # the record that this thread is delivering, and its term
_limiter = LogRateLimiter()
_queue = LogQueue(_handle, "dengine-log")
for _name in LOGGERS:
    logging.getLogger(_name).filters.insert(0, _QueueFilter())  # before application filters
atexit.register(_queue.wait, FLUSH_TIMEOUT_S)


# --------------------------------------------------------------------------------- the server's log
class LineFormatter(logging.Formatter):
    """Prefixes each line with the time, level, node id and term. A server runs only one node."""

    node = 0
    term = 0

    def format(self, record: logging.LogRecord) -> str:
        at = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(record.created))
        head = f"{at}.{int(record.msecs):03} {record.levelname:<7} "
        text = record.getMessage()
        if record.exc_info and (error := record.exc_info[1]) is not None:
            text += "\n" + traceback_of(error)
        term = getattr(_current, "term", None)
        term = self.term if term is None else term
        return f"{head}node={self.node} term={term} " + escaped(text)


class StderrHandler(logging.Handler):
    """Writes to the current sys.stderr, bypassing its buffer.

    One thread calls it at a time, so it has no lock. With one, interpreter exit would hang whenever
    the lock's holder is blocked on an unread stderr.
    """

    def createLock(self) -> None:
        self.lock = None

    def handle(self, record: logging.LogRecord) -> bool:
        """Handle without the lock, which the inherited method requires since Python 3.13."""
        if entry := self.filter(record):
            self.emit(entry if isinstance(entry, logging.LogRecord) else record)
        return bool(entry)

    def emit(self, record: logging.LogRecord) -> None:
        if getattr(record, "is_in_stderr", False):  # see `log_now`
            return
        try:
            line = self.format(record) + "\n"
            if sys.stderr is not sys.__stderr__:
                sys.stderr.write(line)
            elif sys.stderr is not None:
                with contextlib.suppress(OSError):  # the reader has gone, or the disk is full
                    write_or_undo(sys.stderr.fileno(), line.encode(errors="backslashreplace"))
        except Exception:
            self.handleError(record)


FORMATTER = LineFormatter()


@functools.cache
def server_handler() -> StderrHandler:
    """Only a server makes one. Under gevent, an unused handler fails when it is freed at exit."""
    handler = StderrHandler()
    handler.setFormatter(FORMATTER)
    return handler


def setup(level: str | None = None, node_id: int = 0) -> str:
    """Configure the server's log, and return the level used: `level`, $DENGINE_LOG or "info".

    Called again once the node id is known.
    """
    origin = "--log-level" if level else f"${VARIABLE}"
    name = (level or os.environ.get(VARIABLE) or "info").lower()
    if name not in LEVELS:
        raise ConfigError(f"{origin}: log level = {name!r}: unknown; use {', '.join(LEVELS)}")
    FORMATTER.node = node_id
    logger = logging.getLogger("dengine")
    logger.setLevel(name.upper())
    logger.addHandler(server_handler())  # idempotent
    return name


def keep_thread() -> None:
    """Keep the logging thread: a server that is out of memory could not start one to say so."""
    _queue.keep_thread()


def set_term(term: int) -> None:
    """Set the term shown in subsequent lines."""
    FORMATTER.term = term
