"""What dengine says through Python's `logging`: nobody waits for a handler, nothing floods a log.

The handlers of the loggers "dengine..." are called in a thread of their own: one that blocks holds
up no node. Decides also how often the same is said, and how a line of a server looks. Knows nothing
of the events. An application that embeds dengine sets up the logger "dengine" as it likes and calls
nothing here.
"""
from __future__ import annotations

import asyncio
import atexit
import contextlib
import logging
import os
import sys
import threading
import time
import traceback
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dengine._system.log_queue import Spool
from dengine._system.stdio import write
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Hashable

LEVELS = ("debug", "info", "warning", "error")
VARIABLE = "DENGINE_LOG"
# All loggers of dengine: a filter hears only what is said to its own.
LOGGERS = ("dengine", "dengine.audit", "dengine.engine", "dengine.http", "dengine.join",
           "dengine.leases", "dengine.lock", "dengine.locks", "dengine.machines", "dengine.mirror",
           "dengine.node", "dengine.ports", "dengine.server", "dengine.storage", "dengine.store",
           "dengine.tls")
PATIENCE_S = 1.0  # of who waits for the handlers: a blocking call, a node that has closed
PAUSE_S, LONGEST_PAUSE_S = 60.0, 3600.0  # until the same is said again, the second time and later
KEPT = 200  # things that are remembered for that
OFTEN = 10  # times in PAUSE_S that any line may come, whoever says it


# -------------------------------------------------------------------------- how often, how a line
@dataclass
class _Said:
    since: float  # when it was said last, or first of `often`
    often: int
    line: object
    pause: float = PAUSE_S
    times: int = 1  # said since then
    unsaid: int = 0


class Seldom:
    """The same thing is said once, then rarely, with a count. `due` is asked each time it happens,
    `late` now and then, so that what came last is not held back for good. No lock: a count may be
    wrong by one where threads meet."""

    def __init__(self) -> None:
        self._said: dict[Hashable, _Said] = {}

    def due(self, thing: Hashable, line: object = None, often: int = 1) -> int | None:
        """How often it happened since it was said; None: it is not to be said now. `often`: so
        many times at once, for changes that a reader wants to follow."""
        now = time.monotonic()
        said = self._said.get(thing)
        if said is None or (now >= said.since + said.pause and not said.unsaid):
            for oldest in list(self._said)[:1 + len(self._said) - KEPT]:
                self._said.pop(oldest, None)
            self._said.pop(thing, None)
            self._said[thing] = _Said(now, often, line)
            return 1
        said.line = line
        if said.times < often:
            said.times += 1
            return 1
        said.unsaid += 1
        return self._again(said, now) if now >= said.since + said.pause else None

    def late(self) -> list[tuple[Any, int]]:
        """What was held back and is due now: its newest line, and how often it happened."""
        now = time.monotonic()
        return [(said.line, self._again(said, now)) for said in list(self._said.values())
                if said.unsaid and now >= said.since + said.pause]

    def over(self, thing: Hashable) -> None:
        """It happens no more: what was held back of it would mislead."""
        self._said.pop(thing, None)

    def _again(self, said: _Said, now: float) -> int:
        times, said.unsaid, said.times, said.since = said.unsaid, 0, said.often, now
        if said.often == 1:
            said.pause = min(2 * said.pause, LONGEST_PAUSE_S)
        return times


def counted(text: str, times: int) -> str:
    """The line for something that `Seldom` says is due."""
    return text if times == 1 else f"{text} ({times} times since this was said last)"


# ------------------------------------------------------------------------- who waits for handlers
class _Aside(logging.Filter):
    """Takes a record out of the call that made it; the handlers get it in another thread."""

    def filter(self, record: logging.LogRecord) -> bool:
        if getattr(_now, "record", None) is record:
            return True
        text = record.getMessage()
        times = 1 if record.levelno < logging.WARNING else _lines.due(text, often=OFTEN)
        if times is not None:
            if times > 1:
                record.msg, record.args = "%s", (counted(text, times),)
            _spool.put((record, LINES.term, copy_context()))
            if _may_wait(record):
                _spool.wait(PATIENCE_S)
        return False


def _may_wait(record: logging.LogRecord) -> bool:
    """A blocking call of the application: its lines are there when it returns."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return not (record.threadName or "").startswith("dengine")
    return False


def _handle(said: tuple[logging.LogRecord, int, Context], lost: int) -> None:
    record, _now.term, context = said
    if lost:
        _give(logging.makeLogRecord({
            "name": "dengine", "levelno": logging.WARNING, "levelname": "WARNING", "args": (lost,),
            "msg": "%d lines are missing here: the log was not read, or a handler was too slow"}))
    context.run(_give, record)  # a filter may look up the request that this belongs to
    _now.term = None


def _give(record: logging.LogRecord) -> None:
    _now.record = record
    try:
        logging.getLogger(record.name).handle(record)
    except Exception:  # of a handler of the application
        if logging.raiseExceptions and sys.stderr is not None:
            with contextlib.suppress(OSError, ValueError):  # it is closed, or nobody reads
                traceback.print_exc()
    finally:
        _now.record = None


def loop_fault(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """An event loop's handler for errors that nobody took: asyncio itself would wait for whoever
    reads them."""
    logging.getLogger("dengine").error("%s", context["message"],
                                       exc_info=context.get("exception"))


async def delivered() -> None:
    """Returns when the handlers had all that was said, or after PATIENCE_S."""
    end = time.monotonic() + PATIENCE_S
    while _spool.behind and not _spool.late:
        await asyncio.sleep(0.005)
        _spool.late = time.monotonic() > end


_now = threading.local()  # the record that this thread gives to the handlers, and its term
_lines = Seldom()
_spool = Spool(_handle, "dengine-log")
for _name in LOGGERS:
    logging.getLogger(_name).filters.insert(0, _Aside())  # those of the application hear it later
atexit.register(_spool.wait, PATIENCE_S)


# ------------------------------------------------------------------------------ the log of a server
class Lines(logging.Formatter):
    """One process is one node: its id and current term stand in every line."""

    node = 0
    term = 0

    def format(self, record: logging.LogRecord) -> str:
        at = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(record.created))
        head = f"{at}.{int(record.msecs):03} {record.levelname:<7} "
        text = record.getMessage()
        if record.exc_info:
            text += "\n" + self.formatException(record.exc_info)
        term = getattr(_now, "term", None)
        term = self.term if term is None else term
        return f"{head}node={self.node} term={term} " + text.replace("\n", "\\n")


class Stderr(logging.Handler):
    """Writes to what sys.stderr is now; past its buffer. One thread calls it, so it has no lock:
    the exit of the interpreter would wait for whoever holds one, and for a reader that reads no
    more."""

    def createLock(self) -> None:
        self.lock = None

    def handle(self, record: logging.LogRecord) -> bool:
        """From Python 3.13 on, that of `logging` needs the lock."""
        if said := self.filter(record):
            self.emit(said if isinstance(said, logging.LogRecord) else record)
        return bool(said)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self.format(record) + "\n"
            if sys.stderr is not sys.__stderr__:
                sys.stderr.write(line)
            elif sys.stderr is not None:
                with contextlib.suppress(OSError):  # nobody reads any more
                    write(sys.stderr.fileno(), line.encode(errors="backslashreplace"))
        except Exception:
            self.handleError(record)


LINES = Lines()
HANDLER = Stderr()
HANDLER.setFormatter(LINES)


def setup(level: str | None = None, node_id: int = 0) -> str:
    """`level`, else $DENGINE_LOG, else info: returned. Called again when the node is known."""
    origin = "--log-level" if level else f"${VARIABLE}"
    name = (level or os.environ.get(VARIABLE) or "info").lower()
    if name not in LEVELS:
        raise ConfigError(f"{origin}: log level = {name!r}: unknown; use {', '.join(LEVELS)}")
    LINES.node = node_id
    logger = logging.getLogger("dengine")
    logger.setLevel(name.upper())
    logger.addHandler(HANDLER)  # adding it twice is adding it once
    return name


def set_term(term: int) -> None:
    """The term that lines show from now on."""
    LINES.term = term
