"""Mirrors: read-only dicts that a thread or a task keeps in sync with the keys under a prefix.

A mirror applies the events of a watch. After a gap or an error, it reads all keys again and reports
the difference as one event. feeds.py makes the requests.
"""

from __future__ import annotations

import math
import os
import threading
import weakref
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from inspect import isawaitable, iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, Self, TypeVar, overload

from dengine import _later as later
from dengine import errors
from dengine._api.blocking import resolve, run_blocking
from dengine._api.feeds import IDLE_CHECK_S, MAX_COMPARED, Feed, Source, State
from dengine._api.interfaces import Watch
from dengine._api.sets import TextSet
from dengine._model.arguments import check_consistency
from dengine._model.types import PAGE_ITEMS, Change, Consistency, Event, public
from dengine._system.clock import monotonic
from dengine._system.reasons import traceback_of
from dengine._system.threads import start_thread

if TYPE_CHECKING:
    import asyncio

EVENT_S = 0.002  # `wait` expects an event for this long, and then asks the store
ASK_S = 5.0  # the timeout of that request
JOIN_S = 0.5  # `close` waits for a callback, but only this long for a request
CALLBACK_FAILED = "on_change raised an exception; the mirror keeps running"
NOT_AWAITED = (
    "on_change is async, but this mirror is blocking; pass a plain function, or use "
    "Engine.mirror or AsyncClient.mirror"
)
CLOSED = "the mirror is closed"
T = TypeVar("T")
Misfits = dict[bytes, errors.DecodeError]  # the keys whose stored values do not fit their type
log = later.Logger("dengine.mirror")


class Checked:
    """What a typed view passes as `on_change`. The mirror then ignores values that fail `check`."""

    def __init__(
        self,
        check: Callable[[bytes, bytes], errors.DecodeError | None],  # takes a key and its value
        on_change: Callable[[Event], object] | None,
    ) -> None:
        self.check = check
        self.on_change = on_change

    def __call__(self, event: Event) -> object:
        return self.on_change and self.on_change(event)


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

    def __init__(
        self,
        feed: Feed,
        on_change: Callable[[Event], object] | None,
        consistency: Consistency | None,
    ) -> None:
        check_consistency(consistency)
        self.revision: int = 0
        """The store revision that the mirror reflects."""
        self.stale: bool = False
        """True while the mirror is not being updated, so the keys may be out of date."""
        self.error: Exception | None = None
        """The latest reason why the mirror is stale, or None. It keeps trying by itself."""
        self._feed = feed
        self._is_eventual = consistency == "eventual"
        checked = on_change if isinstance(on_change, Checked) else None
        self._check_value = checked.check if checked else None
        self._on_change = checked.on_change if checked else on_change
        # A key whose stored value does not fit its type has its last good value here, if any.
        self._items: dict[bytes, bytes] = {}
        self._misfits: Misfits = {}
        # The oldest misfit is kept apart, so that it can be read without the lock.
        self._misfit: errors.DecodeError | None = None
        self._generation = 0
        # The lock is reentrant, because a signal handler may read in the middle of a read.
        self._lock = threading.RLock()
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

    def _stored(self, key: bytes) -> bytes | None:
        self._check()
        with self._lock:
            return self._items.get(key)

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

    @abstractmethod
    async def _wait_for_change(self, revision: int, seconds: float) -> bool:
        """Return whether the mirror has left `revision`, or has ended, within `seconds`."""

    @abstractmethod
    async def _finish_callback(self, result: object) -> None:
        """Handle what `on_change` has returned."""

    async def _begin(self) -> None:
        feed = self._feed
        state = resolve(feed.source.read("eventual")) if self._is_eventual else feed.load()
        found = await state
        try:
            self._replace(found, await self._misfits_in(found))
        except BaseException:
            await feed.end_watch()
            raise
        self.stale = self._is_eventual
        self._error = None

    def _end(self, error: errors.Error) -> None:
        if self._error is None:
            self._error, self.stale = error, True
            self._notify()

    def _advance(self, revision: int, expected: int | None = None) -> None:
        """Move on to a revision that has the same keys, unless the mirror has left `expected`."""
        with self._lock:
            if revision <= self.revision or expected not in (None, self.revision):
                return
            self.revision = revision
        self._notify()

    async def _misfits_in(self, found: Event | State | Exception) -> Misfits:
        """Check the new values, and log the keys that have only now stopped to fit."""
        if self._check_value is None or isinstance(found, Exception):
            return {}
        pairs: Iterable[tuple[bytes, bytes | None]]
        if isinstance(found, State):
            pairs = found.items.items()
        else:
            pairs = ((change.key, change.value) for change in found.changes)
        misfits = {}
        for count, (key, value) in enumerate(pairs, 1):
            if value is not None and (error := self._check_value(key, value)):
                misfits[key] = error
            if count % PAGE_ITEMS == 0:  # other tasks run between pages
                await resolve(self._feed.sleep(0))
        log_misfits(error for key, error in misfits.items() if key not in self._misfits)
        return misfits

    def _discard(self, key: bytes, value: bytes, error: errors.DecodeError) -> None:
        """Drop a value that fitted when it arrived, such as a time that must be in the future."""
        with self._lock:
            if self._items.get(key) is not value:
                return
            del self._items[key]
            self._misfits.setdefault(key, error)
            self._misfit = next(iter(self._misfits.values()))
        log_misfits([error])

    def _process(self, found: Event | State | Exception, misfits: Misfits) -> object:
        """Process what the feed produced, and return the result of `on_change`, if it ran."""
        if isinstance(found, Exception):
            if type(found) is not type(self.error):
                log.warning("a mirror is not being updated, and keeps trying: %s", found)
            self.error, self.stale = found, True
            return None
        if self.error is not None:
            log.info("a mirror is being updated again")
        if isinstance(found, State):
            return self._resync(found, misfits)
        self.stale, self.error = False, None
        if found.changes:
            return self._apply(found, misfits)
        self._advance(found.revision)
        return None

    async def _wait(self, revision: int, seconds: float | None, in_callback: bool) -> None:
        self._check()
        if in_callback and self.revision < revision:
            raise RuntimeError(
                "wait() inside on_change would never return, because the mirror "
                "advances only after on_change returns"
            )
        end = monotonic() + (math.inf if seconds is None else seconds)
        asked: tuple[int, ...] = ()  # the revisions in the last request and its response
        while self._error is None:
            with self._lock:
                current = self.revision
                count = len(self._items) + len(self._misfits)
                if count <= MAX_COMPARED:
                    # The count will be compared with the store's, so no key may be counted twice.
                    count -= sum(key in self._items for key in self._misfits)
                is_comparable = self._generation == self._feed.source.generation()
            if current >= revision and is_comparable:
                break
            pause_s = IDLE_CHECK_S if current in asked else EVENT_S
            if await self._wait_for_change(current, max(0.0, min(pause_s, end - monotonic()))):
                continue
            if (left := min(end - monotonic(), ASK_S)) > 0:
                latest = await self._feed.unchanged_until(current, count, left)
                if self._generation == self._feed.source.generation():
                    self._advance(latest, current)
                asked = current, latest
            else:
                raise TimeoutError(
                    f"timed out waiting for revision {revision}; the mirror is at "
                    f"revision {self.revision}"
                )
        self._check()

    def _apply(self, event: Event, misfits: Misfits) -> object:
        """Apply an event, then call `on_change`."""
        changes = []
        with self._lock:
            # `wait` may have advanced the revision past changes that cancel out. Such an event must
            # not alter the items.
            items = self._items if event.revision > self.revision else {}
            for change in event.changes:
                if change.key in misfits:
                    continue
                previous = items.get(change.key)
                if self._misfits.pop(change.key, None) and previous is change.value is None:
                    # The deleted key had no good value, so it was missing from the mirror already.
                    continue
                changes.append(change._replace(previous=previous))
                if change.value is None:
                    items.pop(change.key, None)
                else:
                    items[change.key] = change.value
            self._misfits |= misfits
            self._misfit = next(iter(self._misfits.values()), None)
            self.revision = max(self.revision, event.revision)
        self._notify()
        return self._call_on_change(event.revision, changes)

    def _resync(self, state: State, misfits: Misfits) -> object:
        """Replace the contents after a gap. Changes that cancelled out are not reported."""
        before = self._items
        self._replace(state, misfits)
        self._notify()
        items, revision, _ = state
        changes = [
            Change(key, items.get(key), revision, before.get(key))
            for key in {**before, **items}
            if items.get(key) != before.get(key)
        ]
        return self._call_on_change(revision, changes)

    def _replace(self, state: State, misfits: Misfits) -> None:
        with self._lock:
            for key in misfits:
                if key in self._items:
                    state.items[key] = self._items[key]
                else:
                    del state.items[key]
            self._items, self.revision, self._generation = state
            self._misfits, self._misfit = misfits, next(iter(misfits.values()), None)
            self.stale, self.error = False, None

    def _call_on_change(self, revision: int, changes: list[Change]) -> object:
        if self._on_change is None or not changes:
            return None
        try:
            return self._on_change(Event(revision, tuple(changes)))
        except KeyboardInterrupt as error:
            if threading.current_thread() is threading.main_thread():
                raise
            log_failed_callback(error)
        except BaseException as error:
            # SystemExit is logged too, as it would end only the mirror's thread or task.
            log_failed_callback(error)
        return None


@public
class Mirror(BaseMirror):
    """A read-only dict that follows the keys under a prefix. Returned by `mirror`.

    A background thread updates it and calls `on_change` after each event. The thread runs until the
    mirror is closed or, if there is no `on_change`, garbage collected. Any thread may read it.
    """

    def __init__(
        self,
        source: Source,
        on_change: Callable[[Event], object] | None,
        consistency: Consistency | None,
    ) -> None:
        self._closed = threading.Event()
        super().__init__(feed := Feed(source, self._closed.wait), on_change, consistency)
        if iscoroutinefunction(self._on_change):
            raise errors.RequestError(NOT_AWAITED)
        self._change = threading.Condition()
        # The process ID reveals a fork by uWSGI, after which the thread still seems to be alive.
        self._pid = os.getpid()
        run_blocking(self._begin())
        reference = weakref.ref(self) if self._on_change is None else lambda: self
        self._thread = threading.Thread(
            target=lambda: run_blocking(follow(reference, feed)), daemon=True, name="dengine-mirror"
        )
        start_thread(self._thread)

    def wait(self, revision: int, timeout: float | None = None) -> None:
        """Block until the mirror reflects `revision`, such as the one that a write returned.

        Raises TimeoutError after `timeout` seconds.
        """
        run_blocking(self._wait(revision, timeout, self._thread is threading.current_thread()))

    async def _wait_for_change(self, revision: int, seconds: float) -> bool:
        with self._change:
            return self._change.wait_for(
                lambda: self.revision != revision or self._error is not None, seconds
            )

    async def _finish_callback(self, result: object) -> None:
        if iscoroutine(result):
            result.close()
            log.error(NOT_AWAITED)

    def _notify(self) -> None:
        with self._change:
            self._change.notify_all()

    def _is_running(self) -> bool:
        return self._pid == os.getpid()

    def close(self) -> None:
        """Stop updating the mirror. Later reads raise ClosedError."""
        self._end(errors.ClosedError(CLOSED))
        if not self._is_running():
            return
        self._feed.is_closed = True
        self._closed.set()
        if isinstance(watch := self._feed.watch, Watch):
            watch.close()
        while self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(JOIN_S)
            if self._feed.is_waiting:
                break

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def follow(reference: Callable[[], BaseMirror | None], feed: Feed) -> None:
    """The body of a mirror's thread or task."""
    ended = errors.ClosedError("the mirror's store, or its event loop, was closed")
    try:
        while (found := await feed.next()) is not None:
            if (mirror := reference()) is None or mirror._error is not None:
                break
            misfits = await mirror._misfits_in(found)
            if mirror._error is None:
                await mirror._finish_callback(mirror._process(found, misfits))
            if mirror._error is not None:
                break
            del mirror
    except errors.ClosedError as error:
        ended = error
    finally:
        await feed.end_watch()
        if (mirror := reference()) is not None:
            mirror._end(ended)


@public
class AsyncMirror(BaseMirror):
    """A read-only dict that follows the keys under a prefix during an `async with` block.

    A task in the current event loop updates it. `on_change` may be a coroutine function.
    """

    def __init__(
        self,
        source: Source,
        on_change: Callable[[Event], object] | None,
        consistency: Consistency | None,
    ) -> None:
        super().__init__(Feed(source, later.asyncio.sleep), on_change, consistency)
        self._waiting: set[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = set()
        self._task: asyncio.Task[None] | None = None

    async def wait(self, revision: int, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Wait until the mirror reflects `revision`. Raise TimeoutError after `timeout` seconds."""
        await self._wait(revision, timeout, self._task is later.asyncio.current_task())

    async def _wait_for_change(self, revision: int, seconds: float) -> bool:
        changed = later.asyncio.Event()
        waiter = later.asyncio.get_running_loop(), changed
        # The waiter is added before the check, because the mirror may run in another thread.
        self._waiting.add(waiter)
        try:
            if self.revision == revision and self._error is None:
                async with later.asyncio.timeout(seconds):
                    await changed.wait()
        except TimeoutError:
            return False
        finally:
            self._waiting.discard(waiter)
        return True

    def _notify(self) -> None:
        for loop, changed in self._waiting.copy():
            with suppress(RuntimeError):  # that loop is closed
                loop.call_soon_threadsafe(changed.set)

    def _is_running(self) -> bool:
        return self._task is not None

    async def __aenter__(self) -> Self:
        await self._begin()
        self._task = later.asyncio.create_task(follow(lambda: self, self._feed))
        self._task.add_done_callback(release_cancellation)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Stop updating the mirror. Later reads raise ClosedError."""
        self._end(errors.ClosedError(CLOSED))
        task = self._task
        if task is None or task is later.asyncio.current_task():
            return
        if task.get_loop() is later.asyncio.get_running_loop():
            task.cancel()
            await later.asyncio.wait([task])
            await self._feed.end_watch()  # in case the task was cancelled before it started
        else:
            with suppress(RuntimeError):  # that loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _finish_callback(self, result: object) -> None:
        if not isawaitable(result):
            return
        try:
            await result
        except (Exception, SystemExit) as error:
            log_failed_callback(error)
        except later.asyncio.CancelledError as error:
            if self._task is not None and self._task.cancelling():
                raise
            log_failed_callback(error)  # something that on_change awaited was cancelled


def release_cancellation(task: asyncio.Task[None]) -> None:
    """Take the CancelledError from a finished task, as awaiting it would.

    Until then the task keeps that error, whose traceback has frames that refer to the task.
    """
    if task.cancelled():
        with suppress(later.asyncio.CancelledError):
            task.result()


def log_misfits(found: Iterable[errors.DecodeError]) -> None:
    """Log each reason once. A message lacks the end of its key, so many may be the same."""
    for message, count in Counter(map(str, found)).items():
        keys = "a key" if count == 1 else f"{count} keys"
        log.error("a mirror ignores the stored value of %s: %s", keys, message)


def log_failed_callback(error: BaseException) -> None:
    log.error("%s\n%s", CALLBACK_FAILED, traceback_of(error))
