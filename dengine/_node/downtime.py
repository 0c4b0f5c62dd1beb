"""The setting cluster.count_downtime: TTLs keep running while a single node is closed.

The replicated clock then never pauses, so it stays a constant distance behind the wall clock. The
file DIR/clock holds that distance in ms, which tells the next start what time it is, even after a
crash. A start without the setting lets the clock pause, and therefore removes the file.
"""
from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from dengine._core.node import downtime
from dengine._model.names import CLOCK_FILE
from dengine._system.backend import fsync
from dengine._system.dirlock import sync_directory, unusable

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver


def start_clock(driver: Driver, directory: str, count_downtime: bool) -> Callable[[], bool]:
    """Set the clock once the log is replayed. Raise StorageError.

    Return a function that is true until the TTLs reflect the downtime and the expired keys are
    gone. The caller runs steps meanwhile.
    """
    path = Path(directory, CLOCK_FILE)
    try:
        if count_downtime:
            wall_ms, saved = time.time_ns() // 1_000_000, read_distance(path)
            now_ms = max(downtime.clock_ms(driver), 0 if saved is None else wall_ms - saved)
            if downtime.resume(driver, now_ms):
                if wall_ms - now_ms != saved:  # the first start, or the wall clock was set back
                    write_distance(path, wall_ms - now_ms)
                return lambda: downtime.is_expiring(driver, now_ms)
        if os.path.lexists(path):
            path.unlink()
            sync_directory(directory)
    except OSError as error:
        raise unusable(directory, error) from None
    return lambda: False


def read_distance(path: Path) -> int | None:
    """Return None for a missing or damaged file, so that no key expires early."""
    with suppress(FileNotFoundError, ValueError):
        first, second = map(int, path.read_bytes().split())
        return first if first == second else None
    return None


def write_distance(path: Path, distance_ms: int) -> None:
    """Write the number twice, which reveals a torn write."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600),
              "wb") as file:
        file.write(b"%d %d\n" % (distance_ms, distance_ms))
        file.flush()
        fsync(file.fileno())
    sync_directory(str(path.parent))
