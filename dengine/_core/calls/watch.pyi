import asyncio
from typing import Self

from dengine._core.calls.engine import LocalEngine
from dengine._core.calls.store import LocalStore
from dengine._core.store.watchers import Watcher
from dengine._model.types import Bytes, Event

class ThreadWatcher(Watcher):
    """A blocking iterator over the changes of a store, with one `Event` per revision."""

    def __init__(
        self,
        store: LocalStore,
        key: Bytes | None,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        since: int | None,
        previous: bool,
        timeout: float | None,
    ) -> None: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> Event:
        """Block until the next event, and return it.

        Raises `CompactedError` if the watch has fallen behind the history, `TimeoutError` if
        its timeout passes without an event, and the errors of a read.
        """
    def close(self) -> None:
        """End the watch, and wake any threads that are waiting on it."""

class TaskWatcher(Watcher):
    """A watcher for asyncio tasks of any event loop, advanced by calling `step`."""

    def __init__(
        self,
        engine: LocalEngine,
        key: Bytes | None,
        prefix: Bytes | None,
        start: Bytes | None,
        end: Bytes | None,
        since: int | None,
        detail: int,
    ) -> None:
        """Start watching. `detail` selects what each event contains.

        0: a Change per key. 1: a Change with the previous value. 2: (key, before, after) for
        every change, where each side is None or a tuple (key, value, mod_revision,
        create_revision, version, lease).
        """
    @property
    def closed(self) -> bool:
        """Whether the watch has been closed."""
    def close(self) -> None:
        """End the watch, and wake any tasks that are waiting on it."""
    def is_pending(self) -> bool:
        """Return whether the node has not yet reached the watch's start revision."""
    def skip_to(self, revision: int) -> None:
        """Skip the changes up to `revision`, which the node must have applied."""
    def ahead_error(self) -> Exception:
        """Return the error to raise if the node does not reach the start revision."""
    def step(self) -> Event | asyncio.Future[bool | None] | None:
        """Return the next event, or a future that completes when there may be one.

        None means that the watch is closed, or that `step` should be called again immediately.
        Raises `CompactedError` and the errors of a read.
        """
    def remove_waiter(self, future: asyncio.Future[bool | None]) -> None:
        """Discard a future from `step` that is no longer awaited."""
