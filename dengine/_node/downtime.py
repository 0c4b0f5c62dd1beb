"""The setting cluster.count_downtime: TTLs keep running while a single node is closed.

The replicated clock then never pauses, so it stays a constant distance behind the wall clock. The
file DIR/clock holds that distance in ms, which tells the next start what time it is, even after a
crash. A start without the setting lets the clock pause, and therefore removes the file.
"""
from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine._core.node import downtime
from dengine._model.names import CLOCK_FILE
from dengine._system.backend import fsync
from dengine._system.dirlock import printable, unusable

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._system.files import Files

log = logging.getLogger("dengine.storage")

CONTENT = rb"[-\d \n]+\Z"  # tells DIR/clock from another program's file


def start_clock(driver: Driver, files: Files, count_downtime: bool) -> Callable[[], bool]:
    """Set the clock once the log is replayed. Raise StorageError.

    Return a function that is true until the TTLs reflect the downtime and the expired keys are
    gone. The caller runs steps meanwhile.
    """
    try:
        if files.is_foreign(CLOCK_FILE, CONTENT):
            if count_downtime:
                log.warning("downtime is not counted: %s/%s is damaged or belongs to another "
                            "program; move it away", printable(files.path), CLOCK_FILE)
            return lambda: False
        if count_downtime:
            wall_ms, saved = time.time_ns() // 1_000_000, read_distance(files)
            now_ms = max(downtime.clock_ms(driver), 0 if saved is None else wall_ms - saved)
            if downtime.resume(driver, now_ms):
                if wall_ms - now_ms != saved:  # the first start, or the wall clock was set back
                    write_distance(files, wall_ms - now_ms)
                return lambda: downtime.is_expiring(driver, now_ms)
        if files.stat(CLOCK_FILE):
            files.remove(CLOCK_FILE)
            files.sync()
    except OSError as error:
        raise unusable(files.path, error) from None
    return lambda: False


def read_distance(files: Files) -> int | None:
    """Return None for a missing or damaged file, so that no key expires early."""
    with suppress(FileNotFoundError, ValueError), open(CLOCK_FILE, "rb", opener=files.open) as file:
        first, second = map(int, file.read().split())
        return first if first == second else None
    return None


def write_distance(files: Files, distance_ms: int) -> None:
    """Write the number twice, which reveals a torn write."""
    with open(CLOCK_FILE, "wb", opener=files.open) as file:
        file.write(b"%d %d\n" % (distance_ms, distance_ms))
        file.flush()
        fsync(file.fileno())
    files.sync()
