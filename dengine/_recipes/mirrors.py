"""A read-only dict that follows the keys under a prefix, in a thread or in a task.

Decides what its user sees after each event, and after a gap: then the keys are read again, and what
differs is one more event. How keys are read and watched, its owner knows; this loads nothing.
"""
from __future__ import annotations

import logging
import threading
import weakref
from abc import abstractmethod
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    ItemsView,
    Iterator,
    KeysView,
    Mapping,
    ValuesView,
)
from inspect import isawaitable, iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, NamedTuple, Protocol, Self

from dengine import errors

if TYPE_CHECKING:
    from asyncio import Future, Task

    from dengine._core.base.interfaces import Change, Event

AGAIN_S = 0.5  # after a node did not answer
FAULT = "on_change of a mirror raised an error; the mirror goes on"
NOT_AWAITED = ("on_change is async, and this mirror cannot await it: give a plain function, or use "
               "the mirror of an Engine or an AsyncClient")
QUIET_S = 1.0  # between two looks whether somebody still refers to a mirror that is quiet
log = logging.getLogger("dengine.mirror")


class State(NamedTuple):
    """What a read of all keys gives; the revision is that of the store."""

    items: dict[bytes, bytes]
    revision: int


class Watched(Protocol):
    """The watch of a mirror."""

    @property
    def revision(self) -> int: ...
    def __iter__(self) -> Iterator[Event]: ...
    def __next__(self) -> Event: ...
    def close(self) -> None: ...


class AsyncWatched(Protocol):
    """The same for a task."""

    @property
    def revision(self) -> int: ...
    def __aiter__(self) -> AsyncIterator[Event]: ...
    def __anext__(self) -> Awaitable[Event]: ...
    async def aclose(self) -> None: ...


class Keys(KeysView[bytes]):
    """Takes text for a key, as the mirror does."""

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key.encode() if isinstance(key, str) else key)

    def __reversed__(self) -> Iterator[bytes]:
        return reversed(list(self))


class Items(ItemsView[bytes, bytes]):
    """Takes text for a key or a value."""

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2:
            return False
        key, value = (each.encode() if isinstance(each, str) else each for each in item)
        return super().__contains__((key, value))

    def __reversed__(self) -> Iterator[tuple[bytes, bytes]]:
        return reversed(list(self))


class Copy(Mapping[bytes, bytes]):
    """What both kinds have in common: the dict. Iteration is over one state of it."""

    def __init__(self, on_change: Callable[[Event], object] | None) -> None:
        self.revision = 0
        """Of the store, as this mirror shows it."""
        self.stale = False
        """True while no node with a leader can be reached: the keys may be out of date."""
        self._on_change = on_change
        self._items: dict[bytes, bytes] = {}
        self._lock = threading.Lock()
        self._error: errors.Error | None = errors.ClosedError(
            "the mirror is not open: use it inside its `with`")

    @abstractmethod
    def _follows(self) -> bool:
        """Is somebody there who keeps it up to date?"""

    def _now(self) -> dict[bytes, bytes]:
        if self._error is not None:
            raise self._error.again()
        if not self._follows():
            raise errors.ForkedError("the mirror is that of the parent of this process: make one "
                                     "here")
        return self._items

    def __getitem__(self, key: bytes | str) -> bytes:
        return self._now()[key.encode() if isinstance(key, str) else key]

    def __len__(self) -> int:
        return len(self._now())

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._copied())

    def keys(self) -> KeysView[bytes]:
        return Keys(self._copied())

    def values(self) -> ValuesView[bytes]:
        return self._copied().values()

    def items(self) -> ItemsView[bytes, bytes]:
        return Items(self._copied())

    def __repr__(self) -> str:
        return f"<mirror of {len(self._items)} keys at revision {self.revision}>"

    def _copied(self) -> dict[bytes, bytes]:
        with self._lock:
            return dict(self._now())

    # ------------------------------------------------------------------------------ what comes
    @abstractmethod
    def _moved(self) -> None:
        """Tells those who wait for a revision."""

    def _begin(self, state: State) -> None:
        self._items, self.revision = state
        self._error = None

    def _end(self, error: errors.Error) -> None:
        if self._error is None:
            self._error = error
            self._moved()

    def _pass(self, revision: int) -> None:
        """Nothing that it shows was changed up to there."""
        if revision > self.revision:
            self.revision = revision
            self._moved()

    def _follow_on(self, found: Event | State | errors.UnavailableError) -> object:
        """Takes what its watch has given. Returns what `on_change` returned."""
        was, self.stale = self.stale, isinstance(found, errors.UnavailableError)
        if isinstance(found, errors.UnavailableError):
            if not was:
                log.warning("a mirror is not being updated: %s", found)
            return None
        if isinstance(found, State):
            return self._renew(found)
        if found.changes:
            return self._take(found)
        self._pass(found.revision)
        return None

    def _check_wait(self, revision: int, in_callback: bool) -> None:
        if in_callback and self.revision < revision:
            raise RuntimeError("wait() inside on_change would never return: the mirror goes on "
                               "only when on_change has returned")

    def _take(self, event: Event) -> object:
        """Makes these changes, then tells of them."""
        changes = []
        with self._lock:
            for change in event.changes:
                changes.append(change._replace(previous=self._items.get(change.key)))
                if change.value is None:
                    self._items.pop(change.key, None)
                else:
                    self._items[change.key] = change.value
            self.revision = event.revision
        self._moved()
        return self._tell(event.revision, changes)

    def _renew(self, state: State) -> object:
        """After a gap. What came and went in it unseen is no difference."""
        from dengine._core.base.interfaces import Change

        items, revision = state
        before = self._items
        changes = [Change(key, items.get(key), revision, before.get(key))
                   for key in {**before, **items} if items.get(key) != before.get(key)]
        with self._lock:
            self._items, self.revision = items, revision
        self._moved()
        return self._tell(revision, changes)

    def _tell(self, revision: int, changes: list[Change]) -> object:
        from dengine._core.base.interfaces import Event

        if self._on_change is None or not changes:
            return None
        try:
            return self._on_change(Event(revision, tuple(changes)))
        except KeyboardInterrupt:
            if threading.current_thread() is threading.main_thread():
                raise
            log.exception(FAULT)
        except BaseException:  # sys.exit() would end only the thread or task of the mirror
            log.exception(FAULT)
        return None


class Mirror(Copy):
    """Of a Store or a Client, for all threads. A thread of its own follows the keys, until the
    mirror is closed or, without `on_change`, nobody refers to it. `on_change` is called there,
    after each event."""

    def __init__(self, read: Callable[[], State], watch: Callable[[int], Watched],
                 on_change: Callable[[Event], object] | None) -> None:
        """`read` gives the state, `watch` what follows a revision."""
        if iscoroutinefunction(on_change):
            raise errors.RequestError(NOT_AWAITED)
        super().__init__(on_change)
        self._change = threading.Condition()
        self._begin(read())
        self._watch = watch(self.revision)
        known = weakref.ref(self) if on_change is None else lambda: self
        self._thread = threading.Thread(target=_follow, daemon=True, name="dengine-mirror",
                                        args=(known, read, watch, self._watch))
        self._thread.start()

    def wait(self, revision: int, timeout: float | None = None) -> None:
        """Returns when it shows this revision, say that of a write. Raises TimeoutError."""
        self._now()
        self._check_wait(revision, self._thread is threading.current_thread())
        with self._change:
            if not self._change.wait_for(
                    lambda: self.revision >= revision or self._error is not None, timeout):
                raise TimeoutError(f"the mirror is at revision {self.revision}, not at {revision}")
        self._now()

    def _moved(self) -> None:
        with self._change:
            self._change.notify_all()

    def _follows(self) -> bool:
        return self._thread.is_alive() or self._error is not None

    def close(self) -> None:
        self._end(errors.ClosedError("the mirror is closed: make another one"))
        self._watch.close()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _follow(known: Callable[[], Mirror | None], read: Callable[[], State],
            watch: Callable[[int], Watched], watched: Watched) -> None:
    """The thread of a mirror. The watch has a timeout of QUIET_S."""
    ended: errors.Error = errors.ClosedError("the watch of this mirror was closed")
    try:
        while (found := _next(watched, read)) is not None:
            mirror = known()
            if mirror is None or mirror._error is not None:
                break
            if iscoroutine(told := mirror._follow_on(found)):
                told.close()
                log.error(NOT_AWAITED)
            if isinstance(found, State):
                watched.close()
                mirror._watch = watched = watch(found.revision)
            del mirror
    except errors.Error as error:
        ended = error
    except Exception as error:
        ended = errors.ClosedError(f"the mirror has stopped on {error!r}: make another one")
    watched.close()
    if (mirror := known()) is not None:
        mirror._end(ended)


def _next(watched: Watched,
          read: Callable[[], State]) -> Event | State | errors.UnavailableError | None:
    """An event, which has no changes if there were none; a new state after a gap; None: closed."""
    from dengine._core.base.interfaces import Event

    try:
        try:
            return next(watched, None)
        except errors.CompactedError:
            return read()
    except errors.UnavailableError as error:
        threading.Event().wait(AGAIN_S)
        return error
    except TimeoutError:
        return Event(watched.revision, ())


class AsyncMirror(Copy):
    """Of an Engine or an AsyncClient, for the loop in which `async with` begins it. A task follows
    the keys; it awaits what `on_change` gives, if that can be awaited."""

    def __init__(self, read: Callable[[], Awaitable[State]],
                 watch: Callable[[int], AsyncWatched],
                 on_change: Callable[[Event], object] | None) -> None:
        super().__init__(on_change)
        self._read, self._watch = read, watch
        self._waiting: list[Future[None]] = []
        self._task: Task[None] | None = None

    async def wait(self, revision: int, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Returns when it shows this revision, say that of a write. Raises TimeoutError."""
        import asyncio

        self._check_wait(revision, self._task is asyncio.current_task())
        async with asyncio.timeout(timeout):
            while self.revision < revision and self._error is None:
                self._waiting.append(asyncio.get_running_loop().create_future())
                await self._waiting[-1]
        self._now()

    def _moved(self) -> None:
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():  # cancelled
                future.set_result(None)

    def _follows(self) -> bool:
        return self._task is not None

    async def __aenter__(self) -> Self:
        from asyncio import create_task

        self._begin(await self._read())
        self._task = create_task(self._follow())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        self._end(errors.ClosedError("the mirror is closed: make another one"))
        from asyncio import current_task, wait

        if self._task is not None and self._task is not current_task():
            self._task.cancel()
            await wait([self._task])

    async def _follow(self) -> None:
        watched = self._watch(self.revision)
        ended: errors.Error = errors.ClosedError("the watch of this mirror was closed")
        try:
            while (found := await self._next(watched)) is not None:
                told = self._follow_on(found)
                if isinstance(found, State):
                    await watched.aclose()
                    watched = self._watch(found.revision)
                if isawaitable(told):
                    await self._finish(told)
        except errors.Error as error:
            ended = error
        finally:
            await watched.aclose()
            self._end(ended)

    async def _next(self, watched: AsyncWatched) -> Event | State | errors.UnavailableError | None:
        """See the function of this name."""
        from asyncio import sleep

        from dengine._core.base.interfaces import Event

        try:
            try:
                return await anext(watched, None)
            except errors.CompactedError:
                return await self._read()
        except errors.UnavailableError as error:
            await sleep(AGAIN_S)
            return error
        except TimeoutError:
            return Event(watched.revision, ())

    async def _finish(self, told: Awaitable[object]) -> None:
        from asyncio import CancelledError

        try:
            await told
        except (Exception, SystemExit):
            log.exception(FAULT)
        except CancelledError:
            if self._task is not None and self._task.cancelling():
                raise
            log.exception(FAULT)  # of something that on_change has awaited
