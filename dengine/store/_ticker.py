"""Time for a store that nobody writes to: while one of its keys has a deadline, or its disk is
full, a thread runs its turn.
"""
from __future__ import annotations

import logging
import threading
import weakref
from typing import TYPE_CHECKING

from dengine._core.calls.leases import is_expiring

if TYPE_CHECKING:
    from dengine._core.calls.store import LocalStore

log = logging.getLogger("dengine.store")
TICK_S = 0.1
HURRY_S = 0.0005  # while more keys have expired than one tick removes


class Ticking:
    """The thread of a store, to which it does not hold on."""

    def __init__(self, store: LocalStore) -> None:
        """Raises RuntimeError where no thread can be had."""
        self._over = threading.Event()
        self._thread = threading.Thread(target=_run, args=(weakref.ref(store), self._over),
                                        name="dengine-time", daemon=True)
        self._thread.start()

    def end(self) -> None:
        """Returns when it runs no turn any more."""
        self._over.set()
        if self._thread is not threading.current_thread():  # which dropped the store
            self._thread.join()


def _run(known: weakref.ref[LocalStore], over: threading.Event) -> None:
    pause = TICK_S
    while not over.wait(pause):
        store = known()
        if store is None or not store.tick():
            return
        pause = HURRY_S if is_expiring(store) else TICK_S
        del store


def keep_time(store: LocalStore) -> Ticking | None:
    """None: there is no thread to be had; the next write tries again, and lets time go on too."""
    try:
        return Ticking(store)
    except RuntimeError as error:
        log.warning("keys with a time to live stay until something is written: %s", error)
        return None
