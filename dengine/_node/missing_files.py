"""Writes files that a restart needs again if they vanish, as when a cleaner deletes old ones.

The node has all data in memory, so a snapshot replaces any part of the log. If that fails, a member
of a cluster stops. A single node has the only copy, so it keeps serving reads, and refuses writes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from dengine import _later as later
from dengine._core.node import control
from dengine._core.node.status import restart_files
from dengine._model.interrupts import ignoring
from dengine._node.snapshot_request import SnapshotRequest
from dengine._system.clock import monotonic
from dengine._system.directories import printable
from dengine._system.files import Files
from dengine.errors import StorageError

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver

log = later.Logger("dengine.storage")

CHECK_S = 10.0
RECHECK_S = 1.0  # while files are missing
CLOSE_S = 60.0  # that closing waits for the snapshot
POLL_S = 0.005


class MissingFiles:
    """Checks the directory of one node."""

    def __init__(self, files: Files) -> None:
        self.files = files
        self.due = monotonic() + CHECK_S
        self.loss = ""  # what the last check found
        self.saving: SnapshotRequest | None = None
        self.reopen_log: Callable[[], None] = lambda: None  # for a log in the same directory

    def check_if_due(self, driver: Driver) -> float:
        """Return the seconds until the next check."""
        if (now := monotonic()) >= self.due:
            self.due = now + CHECK_S
            try:
                self.check(driver)
            except StorageError as error:
                self.stop_writing(driver, error)
            if self.loss:
                self.due = min(self.due, now + RECHECK_S)
        return self.due - now

    def check_at_close(self, driver: Driver) -> None:
        end = monotonic() + CLOSE_S
        try:
            while self.check(driver):
                if driver.core.failed is not None or monotonic() > end:
                    raise StorageError("the node has stopped")
                time.sleep(POLL_S)
        except StorageError as error:
            log.error(
                "%s, and %s; put the files back, or restore a backup; in a cluster, replace this "
                "node instead",
                self.loss,
                error,
            )

    def check(self, driver: Driver) -> bool:
        """Return whether files are missing, and begin to write them. Raise StorageError."""
        saving, self.saving = self.saving, None
        missing = self.find(driver)
        if missing and not self.loss:
            more = f" and {len(missing) - 1} more" if missing[1:] else ""
            self.loss = f"{printable(self.files.path)} has lost {missing[0]}{more}"
            self.reopen_log()
            log.warning("%s; writing the data again; keep cleaners of old files away", self.loss)
        if "meta" in missing:
            control.rewrite_meta(driver)
            missing = self.find(driver)
        if not missing:
            self.loss = ""
            driver.core.lacks_files = False
        elif missing != ["meta"]:
            is_saving = saving is not None and not saving.done()
            self.saving = saving if is_saving else SnapshotRequest(driver, self.files)
            driver.run()
        return bool(missing)

    def stop_writing(self, driver: Driver, error: StorageError) -> None:
        if not driver.core.single_node:
            control.stop(driver, StorageError(f"{self.loss}, and {error}; replace this node"))
        elif not driver.core.lacks_files:
            driver.core.lacks_files = True
            log.error(
                "%s, and %s; writes are refused meanwhile; before the node stops, copy its keys "
                "with `dengine export` or `items()`",
                self.loss,
                error,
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
