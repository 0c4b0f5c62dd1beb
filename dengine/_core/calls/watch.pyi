import asyncio
from typing import Self

from dengine._core.base.interfaces import Event
from dengine._core.calls.engine import Gate
from dengine._core.calls.store import LocalStore
from dengine._core.store.batch import _Bytes

class ThreadWatcher:
    """The changes of a store, one revision after the other, for threads that wait for them."""

    def __init__(
        self,
        store: LocalStore,
        key: _Bytes | None,
        prefix: _Bytes | None,
        start: _Bytes | None,
        end: _Bytes | None,
        since: int | None,
        previous: bool,
        timeout: float | None,
    ) -> None: ...
    @property
    def revision(self) -> int:
        """Everything up to here was given, and the next event asked for: `since=watch.revision`
        goes on without a gap or a repeat."""
    def __iter__(self) -> Self: ...
    def __next__(self) -> Event:
        """Waits for it. Raises CompactedError, TimeoutError, and what a read raises."""
    def close(self) -> None:
        """Ends the watch, also for who waits."""

class TaskWatcher:
    """The same for tasks of any loop, step by step."""

    def __init__(
        self,
        gate: Gate,
        key: _Bytes | None,
        prefix: _Bytes | None,
        start: _Bytes | None,
        end: _Bytes | None,
        since: int | None,
        gives: int,
    ) -> None:
        """`gives`: 0, or 1 for values before, too; 2: instead of a Change (key, before, after) for
        each change, both (key, value, mod_revision, create_revision, version, lease) or None."""
    @property
    def revision(self) -> int:
        """See ThreadWatcher."""
    @property
    def closed(self) -> bool: ...
    def close(self) -> None:
        """Ends the watch, also for who waits."""
    def to_come(self) -> bool:
        """Has the node still to reach the revision that the watch begins at?"""
    def skip_to(self, revision: int) -> None:
        """Leaves out the changes up to this revision, which the node has applied."""
    def refused(self) -> Exception:
        """What to raise where it does not reach it."""
    def step(self) -> Event | asyncio.Future[bool | None] | None:
        """The next event; or a future that is done when there may be one; or None where it is to be
        asked again at once, unless it is closed. Raises CompactedError, and what a read raises."""
    def forget(self, future: asyncio.Future[bool | None]) -> None:
        """Nobody waits for this one any more."""
