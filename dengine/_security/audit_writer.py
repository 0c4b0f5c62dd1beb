"""Writes audit lines in a thread, so that a full disk or a stalled reader cannot stall the node.

A line that cannot be written is retried. This module does not know what the lines say.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections import Counter, deque
from contextlib import suppress
from enum import Enum, auto
from itertools import islice
from typing import TYPE_CHECKING

from dengine._system import logs, stdio
from dengine._system.files import FILE_MODE
from dengine._system.threads import start_thread
from dengine._system.unpatched import open

if TYPE_CHECKING:
    from collections.abc import Callable


class Kind(Enum):
    """What a line records. Each kind has its own limit, so that none displaces another."""

    PUT = auto()  # never dropped, since new puts are refused instead
    DELETE = auto()
    ADMIN = auto()


MAX_BYTES = {Kind.PUT: 64 << 20, Kind.DELETE: 32 << 20, Kind.ADMIN: 4 << 20}  # of unwritten lines
PENDING_FILE = "audit.pending"  # in the data directory: lines that wait for the next start
STALL_S = 2.0  # after this long without progress, the destination counts as stuck
RETRY_S = 0.1  # delay after a failed write
# This much is written at once. After each write, the thread must wait for the GIL.
CHUNK_BYTES = 128 << 10
# A log handler gets small chunks, so that an application's slow handler does not count as stuck.
HANDLER_CHUNK_BYTES = 2 << 10
log = logging.getLogger("dengine.audit")
# The audit log has its own level, so that the level of the other loggers does not silence it.
log.setLevel(log.level or logging.INFO)


class AuditWriter:
    """Lines go to `file`, or to the regular log if `file` is empty. They are numbered from 1."""

    def __init__(self, file: str) -> None:
        self.file = file
        self.added = self.written = 0
        self.error = ""  # of the latest attempt to write
        self.on_written: Callable[[], object] | None = None  # called in the thread
        self._lines: deque[tuple[Kind, str]] = deque()
        self._bytes: Counter[Kind] = Counter()
        self._progress_at = 0.0
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._closed = False

    def add(self, kind: Kind, lines: list[str]) -> None:
        """Queue lines without blocking. The caller has checked that there is room."""
        with self._changed:
            if not self._lines:
                self._progress_at = time.monotonic()
            self._lines += [(kind, line) for line in lines]
            self._bytes[kind] += sum(map(len, lines))
            self.added += len(lines)
            self._changed.notify()
        self.start()

    def has_room(self, kind: Kind, reserved: int = 0) -> bool:
        return self._bytes[kind] + reserved < MAX_BYTES[kind]

    def takes_puts(self, reserved: int) -> bool:
        """Return whether to accept a put, while earlier ones have `reserved` further bytes."""
        return self.has_room(Kind.PUT, reserved) and not self.is_stuck()

    def is_stuck(self) -> bool:
        return bool(self._lines and (self.error or time.monotonic() > self._progress_at + STALL_S))

    def unwritten(self, after: int) -> list[tuple[Kind, str]]:
        """Return the queued lines whose number is above `after`."""
        with self._changed:
            return [*islice(reversed(self._lines), self.added - after)][::-1]

    def start(self) -> None:
        """Start the thread if it is needed. If none can be started, a later call tries again."""
        if self._lines and not self._closed and not (self._thread and self._thread.is_alive()):
            self._thread = threading.Thread(target=self._run, name="dengine-audit", daemon=True)
            with suppress(RuntimeError):
                start_thread(self._thread)

    def close(self) -> None:
        """Begin no further write. One that is blocked may still complete."""
        with self._changed:
            self._closed = True
            self.on_written = None
            self._changed.notify()
        if self._thread and self._thread.is_alive() and self._thread.ident != threading.get_ident():
            self._thread.join(RETRY_S)

    def _run(self) -> None:
        while chunk := self._next_chunk():
            try:
                self._write(chunk)
            except OSError as error:
                self.error = error.strerror or str(error)
                with self._changed:
                    self._changed.wait_for(lambda: self._closed, RETRY_S)
            else:
                self._remove(len(chunk))

    def _next_chunk(self) -> list[str]:
        """Wait for lines, and return the oldest ones. Return none once the writer is closed."""
        chunk: list[str] = []
        room = CHUNK_BYTES if self.file or logs.reaches_server_log(log) else HANDLER_CHUNK_BYTES
        with self._changed:
            self._changed.wait_for(lambda: self._lines or self._closed)
            for _, line in () if self._closed else self._lines:
                room -= len(line)
                if chunk and room < 0:
                    break
                chunk.append(line)
        return chunk

    def _write(self, lines: list[str]) -> None:
        if self.file:
            # The file is reopened each time, so that it can be rotated at any moment.
            append(self.file, lines, lambda path, flags: os.open(path, flags, FILE_MODE))
        else:  # without a handler, only warnings are printed
            logs.log_now(log, logging.INFO if log.hasHandlers() else logging.WARNING, lines)

    def _remove(self, count: int) -> None:
        with self._changed:
            self.error, self._progress_at = "", time.monotonic()
            for _ in range(count):
                kind, line = self._lines.popleft()
                self._bytes[kind] -= len(line)
            self.written += count
        if on_written := self.on_written:
            with suppress(RuntimeError):  # the node's loop is closed
                on_written()


def append(name: str, lines: list[str], opener: Callable[[str, int], int]) -> None:
    """Append all the lines to a file, or raise OSError and append none."""
    text = "".join(f"{line}\n" for line in lines)
    with open(name, "ab", buffering=0, opener=opener) as file:
        # The file may end in half a line, after a power cut or a failed write that could not be
        # truncated. The new lines then begin with a newline.
        if size := os.fstat(file.fileno()).st_size:
            with suppress(OSError), open(name, "rb", buffering=0, opener=opener) as old:
                if os.pread(old.fileno(), 1, size - 1) not in (b"\n", b""):
                    text = f"\n{text}"
        stdio.write_or_undo(file.fileno(), text.encode())
