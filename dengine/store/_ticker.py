"""A thread that steps an idle store while something can expire or is yet to be freed."""

from __future__ import annotations

import threading
import weakref
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

from dengine import _later as later
from dengine._core.calls.leases import is_expiring
from dengine._system.threads import start_unless_exiting

if TYPE_CHECKING:
    from dengine._core.calls.store import LocalStore
    from dengine._node.downtime import Downtime

log = later.Logger("dengine.store")
TICK_S = 0.1
BACKLOG_TICK_S = 0.0005  # while more keys have expired than one tick deletes


class Ticker:
    """The ticker thread of one store. Holds only a weak reference to the store."""

    def __init__(self, store: LocalStore, downtime: Downtime) -> None:
        self._stop: SimpleQueue[None] = SimpleQueue()  # Ctrl-C can leave an Event locked
        self._thread = threading.Thread(
            target=_run,
            name="dengine-time",
            daemon=True,
            args=(weakref.ref(store), downtime, self._stop),
        )

    def start(self) -> bool:
        """Return False on failure. The next write then expires keys and tries again."""
        try:
            return start_unless_exiting(self._thread)
        except RuntimeError as error:
            log.warning("cannot start the expiry thread, so keys expire only on writes: %s", error)
            return False

    def end(self) -> None:
        """Stop the thread and wait for it to exit."""
        self._stop.put(None)
        # It may not have started, or be this thread, which has dropped the store's last reference.
        with suppress(RuntimeError):
            self._thread.join()


def _run(reference: weakref.ref[LocalStore], downtime: Downtime, stop: SimpleQueue[None]) -> None:
    pause = TICK_S
    while True:
        with suppress(Empty):
            return stop.get(timeout=pause)
        store = reference()
        if store is None or not store._tick():
            return None
        downtime.update(store._driver)
        pause = BACKLOG_TICK_S if is_expiring(store) else TICK_S
        del store
