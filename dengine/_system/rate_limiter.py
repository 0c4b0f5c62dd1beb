"""Keeps a repeated message from flooding the log."""

import time
from collections.abc import Hashable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from logging import Logger

PAUSE_S = 60.0  # the first interval between repeats
LONGEST_PAUSE_S = 3600.0
MAX_KEYS = 200  # maximum keys that a rate limiter remembers


class _Entry:
    def __init__(self, since: float, burst: int, line: object) -> None:
        self.since = since  # start of the current interval
        self.burst = burst
        self.line = line
        self.pause = PAUSE_S
        self.times = 1  # times logged in this interval
        self.suppressed = 0


class LogRateLimiter:
    """Logs a repeated message once, and then at increasing intervals with a count.

    Call `due` on every occurrence, and `overdue` periodically so that the last occurrences are not
    suppressed forever. There is no lock, so concurrent calls may miscount by one.
    """

    def __init__(self) -> None:
        self._entries: dict[Hashable, _Entry] = {}

    def due(self, key: Hashable, line: object = None, burst: int = 1) -> int | None:
        """Record an occurrence. Return the count to report, or None to suppress it.

        `burst` is the number of occurrences that are logged before suppression starts.
        """
        now = time.monotonic()
        entry = self._entries.get(key)
        if entry is None or (now >= entry.since + entry.pause and not entry.suppressed):
            for oldest in list(self._entries)[: 1 + len(self._entries) - MAX_KEYS]:
                self._entries.pop(oldest, None)
            self._entries.pop(key, None)
            self._entries[key] = _Entry(now, burst, line)
            return 1
        entry.line = line
        if entry.times < burst:
            entry.times += 1
            return 1
        entry.suppressed += 1
        return self._next_interval(entry, now) if now >= entry.since + entry.pause else None

    def warn(self, log: "Logger", key: Hashable, text: str) -> None:
        """Record an occurrence, and log `text` as a warning unless it is suppressed."""
        if times := self.due(key):
            log.warning("%s", with_count(text, times), stacklevel=2)

    def overdue(self) -> list[tuple[Any, int]]:
        """Return (latest line, count) for each suppressed message that is now due."""
        now = time.monotonic()
        return [
            (entry.line, self._next_interval(entry, now))
            for entry in list(self._entries.values())
            if entry.suppressed and now >= entry.since + entry.pause
        ]

    def forget(self, key: Hashable) -> None:
        """Forget a resolved problem, so that its suppressed occurrences are never logged."""
        self._entries.pop(key, None)

    def _next_interval(self, entry: _Entry, now: float) -> int:
        times, entry.suppressed = entry.suppressed, 0
        entry.times = entry.burst
        entry.since = now
        if entry.burst == 1:
            entry.pause = min(2 * entry.pause, LONGEST_PAUSE_S)
        return times


def with_count(text: str, times: int) -> str:
    """Return `text`, with the repeat count appended if it is more than one."""
    return text if times == 1 else f"{text} ({times} times since it was last logged)"
