"""Notices that files which a restart needs have vanished, as when a cleaner deletes old ones.

The node still has all data in memory, so the error gives the operator a chance to save it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from dengine._core.node.status import restart_files
from dengine._model.interrupts import ignoring
from dengine._system.clock import monotonic
from dengine._system.dirlock import printable
from dengine._system.files import Files

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver

log = logging.getLogger("dengine.storage")

CHECK_S = 10.0
SAVE = (
    "its data is still in memory, so before it stops, pause writes and take a backup (`dengine "
    "backup` or `snapshot()`), or copy the keys if that gives no file (`dengine export` or "
    "`items()`), and continue in a new directory"
)
RESTORE = "put the files back, or restore a backup"


class MissingFiles:
    """Checks the directory of one node, and logs at most one error."""

    def __init__(self, files: Files) -> None:
        self.files = files
        self.due = monotonic() + CHECK_S
        self.is_reported = False
        self.reopen_log: Callable[[], None] = lambda: None  # for a log in the same directory

    def check_if_due(self, driver: Driver) -> float:
        """Return the seconds until the next check."""
        if (now := monotonic()) >= self.due:
            self.due = now + CHECK_S
            if not self.is_reported and (missing := self.find(driver)):
                self.reopen_log()
                self.report(missing, SAVE)
        return self.due - now

    def check_at_close(self, driver: Driver) -> None:
        if not self.is_reported and (missing := self.find(driver)):
            self.report(missing, RESTORE)

    def report(self, missing: list[str], advice: str) -> None:
        self.is_reported = True
        log.error(
            "%s has lost %s, which the next start needs; %s; in a cluster, replace this node "
            "instead; keep cleaners of old files away from the directory",
            printable(self.files.path),
            missing[0] + (f" and {len(missing) - 1} more" if missing[1:] else ""),
            advice,
        )

    def find(self, driver: Driver) -> list[str]:
        """Return the missing names. A directory that was deleted as a whole has none."""
        choices = restart_files(driver)
        with ignoring(OSError):
            missing = [[name for name in each if not self.files.stat(name)] for each in choices]
            # Another thread's write may have replaced files meanwhile.
            if all(missing) and choices == restart_files(driver) and self.files.names():
                return missing[0]
        return []
