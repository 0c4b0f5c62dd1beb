"""Waits for the work that a node in this process does in the background."""

from dengine import Engine, Store
from dengine._core.node import control, status
from dengine.cli.fsck.scan import scan_directory
from tests.sim.workers import are_idle
from tests.support.cluster import eventually

WAIT_S = 20.0


def drop_past(store: Store) -> None:
    """Take a snapshot, and keep only that and the log after it, which may begin in mid-segment."""
    store.snapshot()
    settle(store)
    eventually(
        "the old files are deleted",
        lambda: (store._tick(), control.drop_past(store._driver, 0))[1],
        WAIT_S,
    )


def settle(db: Store | Engine) -> None:
    """Wait until the log is synced, its watermark is written, and the worker threads are idle.

    Call it before you inject a fault or count resources, or a worker may get there first. For an
    Engine on the current event loop, call it in a thread.
    """
    if isinstance(db, Store):
        driver, directory, step = db._driver, db._directory.path, db._tick
    else:
        driver, directory, step = db._node.driver, db.config.cluster.db_root_dir, lambda: None

    def is_settled() -> bool:
        step()  # a Store collects finished jobs only during calls
        last = status.report(driver)["last"]
        return scan_directory(directory).mark["index"] >= last and are_idle(driver)

    eventually("the background work ends", is_settled, WAIT_S)
