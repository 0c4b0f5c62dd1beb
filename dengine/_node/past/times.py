"""The files log/times and log/times.1, which say which revision a node had when.

They are a series of samples, each with three i64: a time in ms by the system clock, the revision at
that time, and a check value. The check depends on the directory's incarnation, so a sample that a
crash has damaged or another store has left is ignored. Of the samples with one revision, only the
first and the last are written. The files are never synced: losing them only makes times unknown.

They never contribute to a state. A time is only a name for a revision, which the log must have.

Times are kept here and not in the log, since the log's format would have to change.
"""

from __future__ import annotations

import os
import struct
import threading
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import TYPE_CHECKING

from dengine._core.node.downtime import system_clocks
from dengine._model.interrupts import ignoring

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._system.files import Files

OLDER, NEWER = NAMES = "log/times.1", "log/times"
SAMPLE = struct.Struct("=3q")
PERIOD_MS = 450  # the least time between samples; a node checks every 250 ms
KNOWN_MS = 1500  # a sample stands for this long, unless the next one has the same revision
STEP_MS = 1000  # the clock was set if it differs by more from the time that has passed
# The newer file replaces the older at the first size if that has no revision within reach, and at
# the second in any case. That is after four days of constant writes.
ROTATE_BYTES, MAX_BYTES = 64 << 10, 16 << 20
MAX_UNWRITTEN = 10_000  # samples, while the disk does not respond
Sample = tuple[int, int]  # a time and a revision


class Recorder:
    """Takes the samples of one node. Only `write` uses the disk, and may run in any thread."""

    def __init__(self, files: Files, driver: Driver, incarnation: int) -> None:
        self.files = files
        self.driver = driver
        self.incarnation = incarnation
        self.last: Sample | None = None
        self.queued: Sample | None = None  # the latest one that was put into `unwritten`
        self.unwritten: deque[Sample] = deque(maxlen=MAX_UNWRITTEN)
        self.taken_ms = self.unobserved_until_ms = 0  # by the clock that is never set
        self.lock = threading.RLock()  # a signal handler may write to the store

    def is_due(self) -> bool:
        _, now_ms = system_clocks(self.driver)
        return now_ms >= self.taken_ms + PERIOD_MS

    def note(self, revision: int) -> None:
        """Take a sample of a node that has this revision now."""
        wall_ms, self.taken_ms = system_clocks(self.driver)
        self.add(wall_ms, revision)

    def note_after_idle(self, before: int, revision: int) -> None:
        """The same for a Store, which takes samples only when it writes.

        It has had the revision `before` since the period after the last such call has ended.
        """
        wall_ms, now_ms = system_clocks(self.driver)
        idle_ms = now_ms - max(self.unobserved_until_ms, self.taken_ms)
        if self.last is not None and idle_ms > PERIOD_MS:
            expected_ms = self.last[0] + now_ms - self.taken_ms
            # If the clock was set, it is not known when. So the interval counts by both clocks.
            for end_ms in [expected_ms] * (abs(wall_ms - expected_ms) > STEP_MS) + [wall_ms]:
                self.add(end_ms - idle_ms, before)
                self.add(end_ms, before)
        self.note(revision)
        self.unobserved_until_ms = now_ms + PERIOD_MS

    def add(self, time_ms: int, revision: int) -> None:
        last_ms, last_revision = self.last or (time_ms, None)
        is_set_back = time_ms < last_ms - STEP_MS
        is_new = revision != last_revision or is_set_back
        if is_new:
            self.queue_last()
        self.last = time_ms if is_set_back else max(time_ms, last_ms), revision
        if is_new:
            self.queue_last()

    def queue_last(self) -> None:
        if (last := self.last) is not None and last != self.queued:
            self.unwritten.append(last)
            self.queued = last

    def write(self, reach: Callable[[], int]) -> None:
        """Append the queued samples. `reach` returns the oldest revision that can be replayed."""
        with self.lock, ignoring(OSError):
            samples = [self.unwritten.popleft() for _ in range(len(self.unwritten))]
            if not (samples and self.files.fd >= 0 and self.files.stat("meta")):
                return  # a file in a directory that was emptied would look like a partial loss
            data = b"".join(SAMPLE.pack(*each, check(*each, self.incarnation)) for each in samples)
            with self.files.opened(NEWER, os.O_RDWR | os.O_CREAT | os.O_NONBLOCK) as fd:
                size = os.fstat(fd).st_size // SAMPLE.size * SAMPLE.size  # without a torn one
                os.pwrite(fd, data, size)
                if size // ROTATE_BYTES != (size + len(data)) // ROTATE_BYTES:
                    _, first, _ = SAMPLE.unpack(os.pread(fd, SAMPLE.size, 0).ljust(SAMPLE.size))
                    if (
                        size + len(data) >= MAX_BYTES
                        or first <= reach()
                        or not self.files.stat(OLDER)
                    ):
                        self.files.rename(NEWER, OLDER)


class Timeline:
    """The samples of one node, in the order in which they were taken."""

    def __init__(self, parts: list[bytes], incarnation: int) -> None:
        self.data = b"".join(part[: len(part) // SAMPLE.size * SAMPLE.size] for part in parts)
        self.incarnation = incarnation
        self.revisions = memoryview(self.data).cast("q")[1::3]

    def samples(self) -> Iterator[Sample]:
        for time_ms, revision, value in SAMPLE.iter_unpack(self.data):
            if value == check(time_ms, revision, self.incarnation):
                yield time_ms, revision

    def sample(self, number: int) -> Sample | None:
        if not 0 <= number < len(self.revisions):
            return None
        time_ms, revision, value = SAMPLE.unpack_from(self.data, number * SAMPLE.size)
        return (time_ms, revision) if value == check(time_ms, revision, self.incarnation) else None

    def spans(self) -> Iterator[tuple[int, int, int]]:
        """Yield the start, the end and the revision of each interval that is known."""
        last = None
        for (start_ms, revision), last in pairwise(self.samples()):
            next_ms, next_revision = last
            is_unchanged = next_revision == revision and next_ms >= start_ms
            is_near = start_ms <= next_ms <= start_ms + KNOWN_MS
            yield start_ms, next_ms if is_unchanged or is_near else start_ms + KNOWN_MS, revision
        for start_ms, revision in self.samples() if last is None else [last]:
            yield start_ms, start_ms + KNOWN_MS, revision

    def first_from(self, revision: int) -> Sample | None:
        """Return the first sample that has this revision or a later one."""
        return self.sample(bisect_left(self.revisions, revision))

    def time_of(self, revision: int) -> tuple[int | None, int]:
        """Return about when a revision was made, if known, and the last one with that answer."""
        number = bisect_left(self.revisions, revision)
        before, after = self.sample(number - 1), self.sample(number)
        if after is None or after[1] < revision:
            return None, revision
        time_ms, last = after
        is_near = before is not None and 0 <= time_ms - before[0] <= KNOWN_MS
        return time_ms if is_near else None, last


def check(time_ms: int, revision: int, incarnation: int) -> int:
    mixed = (time_ms * 0x9E3779B97F4A7C15 + revision * 0xC2B2AE3D27D4EB4F) ^ incarnation
    return mixed & (2**63 - 1)
