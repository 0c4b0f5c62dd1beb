"""Notices that files which a restart needs have vanished, as when a cleaner deletes old ones.

The node still has all data in memory, so the error gives the operator a chance to save it.
"""

from __future__ import annotations

import logging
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
    "its data is still in memory, so before it stops, write any key, take a backup (`dengine "
    "backup`, or `snapshot()` of a store) and restore that into a new directory"
)
RESTORE = "put the files back, or restore a backup"


class MissingFiles:
    """Checks the directory of one node, and logs at most one error."""

    def __init__(self, files: Files) -> None:
        self.files = files
        self.due = monotonic() + CHECK_S
        self.is_reported = False

    def check_if_due(self, driver: Driver) -> float:
        """Return the seconds until the next check."""
        if (now := monotonic()) >= self.due:
            self.due = now + CHECK_S
            self.check(driver, SAVE)
        return self.due - now

    def check(self, driver: Driver, advice: str = RESTORE) -> None:
        if self.is_reported or not (missing := self.find(driver)):
            return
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
