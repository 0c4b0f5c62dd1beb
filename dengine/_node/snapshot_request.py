"""Has the core take a snapshot, and tells when its file exists."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dengine._core.node import control, status
from dengine._core.snapshot.file import snapshot_name
from dengine._model.interrupts import ignoring
from dengine.errors import StorageError

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._system.files import Files


def newest_snapshot(driver: Driver) -> str:
    """Return the name of the latest snapshot in the directory, or "" if there is none."""
    index = status.report(driver)["snapshot"]
    return f"snapshot/{snapshot_name(index)}" if index else ""


class SnapshotRequest:
    """A request for a snapshot of the applied state. The caller must keep the driver running."""

    def __init__(self, driver: Driver, files: Files, is_outdated: bool = False) -> None:
        """With `is_outdated`, a snapshot that has all applied entries already is replaced."""
        self._driver = driver
        report = status.report(driver)
        is_missing = is_outdated and report["snapshot"] == report["applied"]
        with ignoring(OSError):  # the directory may have been closed
            is_missing |= bool(name := newest_snapshot(driver)) and not files.stat(name)
        written, self._failed = self._counts()
        # A replacement may have the same index as the old snapshot, so only the count of snapshots
        # written can show that it is done.
        self._written = written + is_missing
        self._target = control.request_snapshot(driver, is_missing)

    def _counts(self) -> tuple[int, int]:
        counters = status.report(self._driver)["counters"]
        written = counters["snapshots_taken"] + counters["snapshots_installed"]
        return written, counters["snapshots_failed"]

    def done(self) -> bool:
        """Return whether the snapshot is complete. Raise StorageError if it failed."""
        written, failed = self._counts()
        if written >= self._written and status.report(self._driver)["snapshot"] >= self._target:
            return True
        if self._driver.core.failed is not None or failed > self._failed:
            raise StorageError(
                "the snapshot could not be written; see the log for the reason, "
                "then free disk space or repair the disk"
            )
        return False
