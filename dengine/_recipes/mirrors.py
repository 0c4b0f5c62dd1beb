"""Mirrors: read-only dicts that a thread or a task keeps in sync with the keys under a prefix.

A mirror applies the events of a watch. If the watch falls behind compaction, the mirror reads all
keys again and reports the difference as one event. Its owner supplies the read and the watch.
"""

from __future__ import annotations

import logging
import os
import threading
import weakref
from abc import abstractmethod
from collections.abc import Awaitable, Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from inspect import isawaitable, iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, NamedTuple, Self, TypeVar, overload

from dengine import errors
from dengine._model.types import Change, Event, public
from dengine._recipes.interfaces import AsyncWatch, Watch
from dengine._recipes.sets import TextSet
from dengine._recipes.tasks import release_cancellation
from dengine._system.threads import start_thread

if TYPE_CHECKING:
    import asyncio

RETRY_DELAY_S = 0.5  # delay after the cluster was unavailable
CALLBACK_FAILED = "on_change raised an exception; the mirror keeps running"
NOT_AWAITED = (
    "on_change is async, but this mirror is blocking; pass a plain function, or use "
    "Engine.mirror or AsyncClient.mirror"
)
CLOSED = "the mirror is closed"
IDLE_CHECK_S = 1.0  # watch timeout, after which an idle mirror checks that it is still referenced
T = TypeVar("T")
log = logging.getLogger("dengine.mirror")


class State(NamedTuple):
    """All mirrored keys, and the store revision at which they were read."""

    items: dict[bytes, bytes]
    revision: int


class Keys(TextSet[bytes], KeysView[bytes]):
    """A keys view whose `in` also accepts str."""

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key.encode() if isinstance(key, str) else key)

    def __reversed__(self) -> Iterator[bytes]:
        return reversed(list(self))


class Items(TextSet[tuple[bytes, bytes]], ItemsView[bytes, bytes]):
    """An items view whose `in` also accepts str keys and values."""

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2:
            return False
        key, value = (each.encode() if isinstance(each, str) else each for each in item)
        return super().__contains__((key, value))

    def __reversed__(self) -> Iterator[tuple[bytes, bytes]]:
        return reversed(list(self))


class BaseMirror(Mapping[bytes, bytes]):
    """The dict behind Mirror and AsyncMirror. Every read sees a whole revision."""

    def __init__(self, on_change: Callable[[Event], object] | None) -> None:
        self.revision: int = 0
        """The store revision that the mirror reflects."""
        self.stale: bool = False
        """True while no node with a leader is reachable, so the keys may be out of date."""
        self._on_change = on_change
        self._items: dict[bytes, bytes] = {}
        self._lock = threading.RLock()  # a signal handler may read in the middle of a read
        self._error: errors.Error | None = errors.ClosedError(
            "the mirror is not open; use it inside its `with` block"
        )

    @abstractmethod
    def _is_running(self) -> bool:
        """Return whether the thread or task that updates the mirror exists in this process."""

    def _check(self) -> None:
        """Call this before taking the lock, which a fork may have left held."""
        if self._error is not None:
            raise self._error.again()
        if not self._is_running():
            raise errors.ForkedError("the mirror belongs to the parent process; create a new one")

    def __getitem__(self, key: bytes | str) -> bytes:
        self._check()
        with self._lock:
            return self._items[key.encode() if isinstance(key, str) else key]

    if TYPE_CHECKING:  # the inherited method accepts text too

        @overload
        def get(self, key: bytes | str, /) -> bytes | None: ...
        @overload
        def get(self, key: bytes | str, /, default: T) -> bytes | T: ...
        def get(self, key: bytes | str, /, default: object = None) -> object: ...

    def __len__(self) -> int:
        self._check()
        with self._lock:
            return len(self._items)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._snapshot())

    def keys(self) -> KeysView[bytes]:
        """Return a snapshot of the keys."""
        return Keys(self._snapshot())

    def values(self) -> ValuesView[bytes]:
        """Return a snapshot of the values."""
        return self._snapshot().values()

    def items(self) -> ItemsView[bytes, bytes]:
        """Return a snapshot of the (key, value) pairs."""
        return Items(self._snapshot())

    def __repr__(self) -> str:
        return (
            f"<dengine.{type(self).__name__} of {len(self._items)} keys at revision "
            f"{self.revision}>"
        )

    def _snapshot(self) -> dict[bytes, bytes]:
        self._check()
        with self._lock:
            return dict(self._items)

    # --------------------------------------------------------------------------------- updates
    @abstractmethod
    def _notify(self) -> None:
        """Wake the callers of `wait`."""

    def _begin(self, state: State) -> None:
        self._items, self.revision = state
        self._error = None

    def _end(self, error: errors.Error) -> None:
        if self._error is None:
            self._error = error
            self._notify()

    def _advance(self, revision: int) -> None:
        """Move on to a revision that changed none of the mirrored keys."""
        if revision > self.revision:
            self.revision = revision
            self._notify()

    def _process(self, found: Event | State | errors.UnavailableError) -> object:
        """Process what the watch produced, and return the result of `on_change`, if it ran."""
        was_stale = self.stale
        self.stale = isinstance(found, errors.UnavailableError)
        if isinstance(found, errors.UnavailableError):
            if not was_stale:
                log.warning("a mirror is not being updated: %s", found)
            return None
        if isinstance(found, State):
            return self._resync(found)
        if found.changes:
            return self._apply(found)
        self._advance(found.revision)
        return None

    def _check_wait(self, revision: int, in_callback: bool) -> None:
        if in_callback and self.revision < revision:
            raise RuntimeError(
                "wait() inside on_change would never return, because the mirror "
                "advances only after on_change returns"
            )

    def _apply(self, event: Event) -> object:
        """Apply an event, then call `on_change`."""
        changes = []
        with self._lock:
            for change in event.changes:
                changes.append(change._replace(previous=self._items.get(change.key)))
                if change.value is None:
                    self._items.pop(change.key, None)
                else:
                    self._items[change.key] = change.value
            self.revision = event.revision
        self._notify()
        return self._call_on_change(event.revision, changes)

    def _resync(self, state: State) -> object:
        """Replace the contents after a gap. Changes that cancelled out are not reported."""
        items, revision = state
        before = self._items
        changes = [
            Change(key, items.get(key), revision, before.get(key))
            for key in {**before, **items}
            if items.get(key) != before.get(key)
        ]
        with self._lock:
            self._items = items
            self.revision = revision
        self._notify()
        return self._call_on_change(revision, changes)

    def _call_on_change(self, revision: int, changes: list[Change]) -> object:
        if self._on_change is None or not changes:
            return None
        try:
            return self._on_change(Event(revision, tuple(changes)))
        except KeyboardInterrupt:
            if threading.current_thread() is threading.main_thread():
                raise
            log.exception(CALLBACK_FAILED)
        except BaseException:  # sys.exit() would end only the thread or task of the mirror
            log.exception(CALLBACK_FAILED)
        return None


@public
class Mirror(BaseMirror):
    """A read-only dict that follows the keys under a prefix. Returned by `mirror`.

    A background thread updates it and calls `on_change` after each event. The thread runs until the
    mirror is closed or, if there is no `on_change`, garbage collected. Any thread may read it.
    """

    def __init__(
        self,
        read: Callable[[], State],
        watch: Callable[[int], Watch],
        on_change: Callable[[Event], object] | None,
    ) -> None:
        """`read` returns the current state, and `watch` the events after a revision."""
        if iscoroutinefunction(on_change):
            raise errors.RequestError(NOT_AWAITED)
        super().__init__(on_change)
        self._change = threading.Condition()
        self._pid = os.getpid()  # after a fork by uWSGI, the thread still seems to be alive
        self._begin(read())
        self._watch = watch(self.revision)
        reference = weakref.ref(self) if on_change is None else lambda: self
        self._thread = threading.Thread(
            target=_follow,
            daemon=True,
            name="dengine-mirror",
            args=(reference, read, watch, self._watch),
        )
        start_thread(self._thread)

    def wait(self, revision: int, timeout: float | None = None) -> None:
        """Block until the mirror reflects `revision`, such as the one that a write returned.

        Raises TimeoutError after `timeout` seconds.
        """
        self._check()
        self._check_wait(revision, self._thread is threading.current_thread())
        with self._change:
            if not self._change.wait_for(
                lambda: self.revision >= revision or self._error is not None, timeout
            ):
                raise TimeoutError(
                    f"timed out waiting for revision {revision}; the mirror is at "
                    f"revision {self.revision}"
                )
        self._check()

    def _notify(self) -> None:
        with self._change:
            self._change.notify_all()

    def _is_running(self) -> bool:
        return self._pid == os.getpid()

    def _replace_watch(self, watch: Watch) -> None:
        """Record the watch that the thread follows after a gap, so that `close` can end it."""
        self._watch = watch

    def close(self) -> None:
        """Stop updating the mirror. Later reads raise ClosedError."""
        self._end(errors.ClosedError(CLOSED))
        if not self._is_running():
            return
        self._watch.close()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _follow(
    reference: Callable[[], Mirror | None],
    read: Callable[[], State],
    watch: Callable[[int], Watch],
    events: Watch,
) -> None:
    """The body of a mirror's thread. The watch has a timeout of IDLE_CHECK_S."""
    ended: errors.Error = errors.ClosedError("the mirror's watch was closed")
    try:
        while (found := _next(events, read)) is not None:
            mirror = reference()
            if mirror is None or mirror._error is not None:
                break
            if iscoroutine(result := mirror._process(found)):
                result.close()
                log.error(NOT_AWAITED)
            if isinstance(found, State):
                events.close()
                events = watch(found.revision)
                mirror._replace_watch(events)
            del mirror
    except errors.Error as error:
        ended = error
    except Exception as error:
        ended = errors.ClosedError(f"the mirror stopped because of {error!r}; create a new one")
    events.close()
    if (mirror := reference()) is not None:
        mirror._end(ended)


def _next(
    events: Watch, read: Callable[[], State]
) -> Event | State | errors.UnavailableError | None:
    """Return the next event (empty on a timeout), a new state after a gap, or None once closed."""
    try:
        try:
            return next(events, None)
        except errors.CompactedError:
            return read()
    except errors.UnavailableError as error:
        threading.Event().wait(RETRY_DELAY_S)
        return error
    except TimeoutError:
        return Event(events.revision, ())


@public
class AsyncMirror(BaseMirror):
    """A read-only dict that follows the keys under a prefix during an `async with` block.

    A task in the current event loop updates it. `on_change` may be a coroutine function.
    """

    _first_watch: AsyncWatch  # set together with the task

    def __init__(
        self,
        read: Callable[[], Awaitable[State]],
        watch: Callable[[int], AsyncWatch],
        on_change: Callable[[Event], object] | None,
    ) -> None:
        super().__init__(on_change)
        self._read = read
        self._watch = watch
        self._waiting: set[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = set()
        self._task: asyncio.Task[None] | None = None

    async def wait(self, revision: int, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Wait until the mirror reflects `revision`. Raise TimeoutError after `timeout` seconds."""
        import asyncio

        self._check_wait(revision, self._task is asyncio.current_task())
        changed = asyncio.Event()
        waiter = asyncio.get_running_loop(), changed
        self._waiting.add(waiter)  # before the check, as the mirror may run in another thread
        try:
            async with asyncio.timeout(timeout):
                while self.revision < revision and self._error is None:
                    await changed.wait()
                    changed.clear()
        finally:
            self._waiting.discard(waiter)
        self._check()

    def _notify(self) -> None:
        for loop, changed in self._waiting.copy():
            with suppress(RuntimeError):  # that loop is closed
                loop.call_soon_threadsafe(changed.set)

    def _is_running(self) -> bool:
        return self._task is not None

    async def __aenter__(self) -> Self:
        from asyncio import create_task

        self._begin(await self._read())
        self._first_watch = self._watch(self.revision)
        self._task = create_task(self._follow(self._first_watch))
        self._task.add_done_callback(release_cancellation)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Stop updating the mirror. Later reads raise ClosedError."""
        self._end(errors.ClosedError(CLOSED))
        from asyncio import current_task, get_running_loop, wait

        task = self._task
        if task is None or task is current_task():
            return
        if task.get_loop() is get_running_loop():
            task.cancel()
            await wait([task])
            await self._first_watch.aclose()  # in case the task was cancelled before it started
        else:
            with suppress(RuntimeError):  # that loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _follow(self, events: AsyncWatch) -> None:
        ended: errors.Error = errors.ClosedError("the mirror's watch was closed")
        try:
            while self._error is None and (found := await self._next(events)) is not None:
                result = self._process(found)
                if isinstance(found, State):
                    await events.aclose()
                    events = self._watch(found.revision)
                if isawaitable(result):
                    await self._await_callback(result)
        except errors.Error as error:
            ended = error
        finally:
            await events.aclose()
            self._end(ended)

    async def _next(self, events: AsyncWatch) -> Event | State | errors.UnavailableError | None:
        """The async version of the module's `_next`."""
        from asyncio import sleep

        try:
            try:
                return await anext(events, None)
            except errors.CompactedError:
                return await self._read()
        except errors.UnavailableError as error:
            await sleep(RETRY_DELAY_S)
            return error
        except TimeoutError:
            return Event(events.revision, ())

    async def _await_callback(self, result: Awaitable[object]) -> None:
        from asyncio import CancelledError

        try:
            await result
        except (Exception, SystemExit):
            log.exception(CALLBACK_FAILED)
        except CancelledError:
            if self._task is not None and self._task.cancelling():
                raise
            log.exception(CALLBACK_FAILED)  # something that on_change awaited was cancelled
