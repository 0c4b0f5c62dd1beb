"""Writes files that a restart needs again if they vanish, as when a cleaner deletes old ones.

The core copies the segments that it is writing from their open descriptors, as soon as a sync or a
check misses them. The node has all data in memory, so a snapshot replaces any other part of the
log. If that fails, a member of a cluster stops. A single node has the only copy, so it keeps
serving reads, and refuses writes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from dengine import _later as later
from dengine._core.node import control
from dengine._core.node.status import restart_files, writable_files
from dengine._model.interrupts import ignoring
from dengine._node.snapshot_request import SnapshotRequest
from dengine._system.clock import monotonic
from dengine._system.directories import printable
from dengine._system.files import Files
from dengine._system.ownership import SUBDIRECTORIES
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
        # Whether log files were deleted since the last check. The core may have written them again
        # by now, so the check itself might not notice.
        self.has_lost_log = False
        self.reopen_log: Callable[[], None] = lambda: None  # for a log in the same directory
        self.check_clock: Callable[[], None] = lambda: None

    def prepare_rewrite(self) -> bool:
        """Return whether the core may write deleted log files again. Called in a step."""
        with ignoring(OSError):
            if self.files.names():
                self.make_directories()
                self.has_lost_log = True
                self.due = 0
                return True
        return False

    def make_directories(self) -> None:
        """Cleaners also remove directories, once they are empty."""
        for name in SUBDIRECTORIES:
            if not self.files.stat(name):
                self.files.make_directory(name)
                self.files.sync()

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
        return max(self.due - now, 0)  # a step may have made it due again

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
        has_lost_log, self.has_lost_log = self.has_lost_log, False
        if (missing or has_lost_log) and not self.loss:
            first = missing[0] if missing else "a file of its log"
            more = f" and {len(missing) - 1} more" if missing[1:] else ""
            self.loss = f"{printable(self.files.path)} has lost {first}{more}"
            self.reopen_log()
            log.warning("%s; writing the data again; keep cleaners of old files away", self.loss)
        if "meta" in missing:
            control.rewrite_meta(driver)
            missing = self.find(driver)
        if writable := {*missing} & {*writable_files(driver)}:
            control.rewrite_log(driver)
            driver.run()
            missing = self.find(driver)
            self.has_lost_log = False
        if not missing:
            self.loss = ""
            driver.core.lacks_files = False
        elif {*missing} - {"meta", *writable}:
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
        """Return the missing names. A directory that was deleted as a whole has none.

        Subdirectories and the clock need nothing from the core, so they are dealt with here.
        """
        choices, writable = listed = restart_files(driver), writable_files(driver)
        with ignoring(OSError):
            lost = [self.absent(each) for each in choices]
            missing = (lost[0] if all(lost) else []) + self.absent(writable)
            # Another thread's write may have replaced files meanwhile.
            if listed == (restart_files(driver), writable_files(driver)) and self.files.names():
                self.make_directories()
                self.check_clock()
                return [*dict.fromkeys(missing)]
        return []

    def absent(self, names: list[str]) -> list[str]:
        return [name for name in names if not self.files.stat(name)]
