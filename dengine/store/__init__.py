"""Store: one node in this process, blocking and dict-like.

    with dengine.open("./data") as s:
        s[b"k"] = b"v"
        s[b"k"]

Decides the life of the store: open, close, fork, exit. The calls themselves are compiled, see
_core/calls/store.pyx. Keys and values may be str (UTF-8); what is returned is bytes.
"""
from __future__ import annotations

import contextlib
import logging
import os
import time
import weakref
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    Sequence,
)
from itertools import islice
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from dengine import config as configuration
from dengine._core.calls import leases, writes
from dengine._core.calls.machines import orders
from dengine._core.calls.store import LocalStore, as_bytes
from dengine._core.node import control, status
from dengine._core.store.scan import Part
from dengine._local.ranges import range_of
from dengine._local.read_view import PinReader
from dengine._local.watches import Watch
from dengine._model.arguments import check_watch
from dengine._model.outcomes import Outcome, Steps, partly
from dengine._model.types import MOST_ITEMS, PAGE_BYTES, PAGE_ITEMS, Item, Page, item_of
from dengine._node.datadir import Directory, SnapshotRequest, setup_of, upgrade_warning
from dengine._recipes import transact
from dengine._recipes.leases import Lease, Renewer
from dengine._recipes.locks import WAITERS, Lock, Place, fenced, is_lock_key, lead
from dengine._recipes.mirrors import QUIET_S, Mirror, State
from dengine._recipes.transact import Transaction
from dengine._system.dirlock import LockTimeout
from dengine._system.exit_hooks import after_exit_handlers
from dengine._system.paths import user_path
from dengine.errors import (
    BatchFullError,
    ConflictError,
    Error,
    LockedError,
    NoSpaceError,
    RequestError,
    StorageError,
    without_machines,
)
from dengine.store._ticker import Ticking, keep_time
from dengine.store._views import Items, Keys, Pinned, Values

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Event
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._machines.base import Machine
    from dengine._machines.sync_runner import ThreadCalls, ThreadRunner
else:
    Bytes = bytes

log = logging.getLogger("dengine.store")
SAVING_S = 0.005  # between two looks at a snapshot under way
CLEARED = 10_000  # keys of one batch
T = TypeVar("T")
M = TypeVar("M", bound="Machine")
_open: weakref.WeakSet[Store] = weakref.WeakSet()
_NONE: Any = object()  # no default was given


class Store(LocalStore, MutableMapping[Any, bytes]):
    """An open store of one node: a dict of bytes on disk. Use `dengine.open`. Thread-safe.

    Each write is one step, seen by all threads or none, and durable when it returns. `update` and
    `clear` write in batches of many changes; each batch is one step. Closed by `close` or `with`.
    """

    _directory: Directory
    _closed: bool
    _warned = False
    _time: Ticking | None  # the newest thread that let time go on
    _renewer: Renewer
    _runner: ThreadRunner | None  # of its state machines

    def __new__(cls, directory: Directory, settings: configuration.Config | None = None,
                machines: Mapping[str, Machine] | None = None) -> Self:
        """Opened here: no code meets a store without a core, which would crash the interpreter."""
        if settings is None:
            raise TypeError("a Store is made by dengine.open(directory)")
        driver = directory.open_driver(setup_of(settings, from_directory=True))
        runner = None
        try:
            for note in driver.core.notes:
                log.warning("%s", note)
            if machines is not None:
                from dengine._machines.sync_runner import ThreadRunner  # few programs have machines

                runner = ThreadRunner(machines)
                runner.attach(driver)
            elif orders(driver).count:
                raise without_machines(settings.cluster.db_root_dir)
            control.start(driver, -1)
            self = super().__new__(cls)
            self._time = None
            LocalStore.__init__(self, driver)
            if runner is not None:
                runner.begin(self)
        except BaseException:
            if runner is not None:
                runner.close()
            control.close(driver)
            raise
        self._directory = directory
        self._closed = False
        self._renewer = Renewer()
        self._runner = runner
        _open.add(self)
        self._warn_of_level()
        if not self.ticking and (leases.has_deadline(self) or status.report(driver)["disk_full"]):
            self.keep_time()
        return self

    def _warn_of_level(self) -> None:
        if not self._warned and (note := upgrade_warning(self.driver)):
            self._warned = True
            log.warning("%s", note)

    def __init__(self, directory: Directory, settings: configuration.Config,
                 machines: Mapping[str, Machine] | None = None) -> None:
        """`__new__` has done it all."""

    def __repr__(self) -> str:
        try:
            state = f"{len(self)} keys at revision {self.revision}"
        except Error:
            state = "closed"
        return f"<dengine.Store {self._directory.path!r}: {state}>"

    # ------------------------------------------------------------------------------- like a dict
    def items(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False) -> Items:
        """(key, value) pairs in key order, of keys that begin with `prefix`, are not below `start`
        and are below `end`: as they are at this call, whatever is written then. At most `limit`;
        `reverse` begins with the last one. An iterator, used up once; `in` and `len` use nothing
        up."""
        return Items(Pinned(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def keys(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False) -> Keys:
        """Keys in order, as they are at this call; see `items`."""
        return Keys(Pinned(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def values(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
               limit: int | None = None, reverse: bool = False) -> Values:
        """Values in the order of their keys, as they are at this call; see `items`."""
        return Values(Pinned(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def count(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False) -> int:
        """How many keys `items` of the same arguments gives."""
        return range_of(prefix, start, end, limit, reverse).count(self.pin())

    def scan(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False) -> Page:
        """A page of a range: Page(items, revision, next), for whoever reads a range in parts.

        It has 1,000 items or `limit`, 10,000 at most, and fewer where they have more than 1 MiB.
        `next` is the `start` of the next page or, in reverse, its `end`; None: nothing is left.
        """
        return range_of(prefix, start, end, limit, reverse, MOST_ITEMS).page(self.pin())

    # ------------------------------------------------------------------------------ transactions
    def add(self, key: Bytes, n: int = 1, *, ttl: float | None = None) -> int:
        """Adds to a number, which is kept as decimal text; a missing one counts as 0. Gives the new
        number. `ttl` counts from when the key was made."""
        return self.commit(writes.add(key, n, ttl))

    def delete_range(self, prefix: Bytes | None = None, start: Bytes | None = None,
                     end: Bytes | None = None, limit: int | None = None) -> int:
        """Deletes the keys of a range, of which at least one bound is given, or its first `limit`;
        gives how many. More than 10,000 are deleted in several steps, each of which is one
        change."""
        deleted = 0
        try:
            for part in writes.parts(limit):
                deleted += (went := self.commit(writes.clear(prefix, start, end, part)))
                if went < part:
                    break
        except Error as error:
            if deleted:
                raise partly(deleted) from error
            raise
        return deleted

    def txn(self, compare: Steps = (), then: Steps = (), otherwise: Steps = (), *,
            fence: Any = None) -> Outcome:
        """Does all of `then` if all comparisons hold, else all of `otherwise`, in one step.

        For example txn([{"key": "a", "revision": 5}], [{"put": {"key": "a", "value": "1"}}],
        [{"get": {"key": "a"}}]). Gives an Outcome(succeeded, revision, results).
        """
        if fence is None:
            return self.commit(writes.txn(compare, then, otherwise))
        return self.commit(fenced(writes.txn, compare, then, otherwise, fence))

    def transact(self, function: Callable[[Transaction], T], *, fence: Any = None,
                 timeout: float | None = None) -> T:
        """Runs function(t), which reads and writes keys of t like those of a dict. What it wrote is
        written in one step if nothing that it read has changed meanwhile; else it runs again, for
        `timeout` seconds (60 by default; then ConflictError). Gives what it returned."""
        return transact.run(function, lambda: (PinReader(self.pin()), True),
                            lambda *steps: self.txn(*steps, fence=fence).succeeded,
                            transact.Retries(self, timeout))

    # ------------------------------------------------------------------------------------ leases
    def item(self, key: Bytes) -> Item | None:
        """All that is known of a key: Item(value, create_revision, mod_revision, version, lease,
        remaining), or None."""
        return item_of(leases.item_here(self, key))

    def lease(self, ttl: float = 10) -> Lease:
        """Keys that go when this process does: `with store.lease() as lease: store.put(key, value,
        lease=lease)`. It renews itself while the `with` lasts; see Lease."""
        return Lease(self, ttl, None)

    def _grant(self, ttl: float, timeout: float | None) -> int:
        return leases.grant_here(self, round(ttl * 1000))

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return leases.renew_here(self, ids)

    def _revoke(self, id: int, timeout: float | None) -> bool:
        return leases.revoke_here(self, id)

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        found = leases.lease_here(self, id)
        return [] if found is None else found[3]

    def keep_time(self) -> None:
        self.ticking = True
        self._time = keep_time(self)
        self.ticking = self._time is not None

    # ----------------------------------------------------------------------------------- watches
    def watch(self, key: Bytes | None = None, *, prefix: Bytes | None = None,
              start: Bytes | None = None, end: Bytes | None = None, since: int | None = None,
              previous: bool = False, timeout: float | None = None) -> Watch:
        """An iterator over the changes of a key, or of a range as `items` has it, from now on or
        after the revision `since`: an Event(revision, changes) for each revision, once and in
        order. It waits for the next one, for `timeout` seconds (TimeoutError); any thread may.

        `watch.revision` is where to go on later. `previous`: with the values before. CompactedError
        where changes that are needed are not kept any more.
        """
        check_watch(key, prefix, start, end, since, timeout)
        return Watch(self, key, prefix, start, end, since, previous, timeout)

    def mirror(self, prefix: Bytes = b"", *,
               on_change: Callable[[Event], object] | None = None) -> Mirror:
        """A read-only dict of the keys that begin with `prefix`, kept up to date until it is
        closed: `with store.mirror("users/") as users: users[b"users/1"]`.

        `on_change` is called with each Event after the dict has it, in a thread of the mirror. If
        it takes so long that changes are not kept any more, it is given what differs as one event.
        """
        def read() -> State:
            pin = self.pin()
            scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
            while some := scan.take(PAGE_ITEMS, PAGE_BYTES):  # between two, other threads run
                items.update(some)
            return State(items, pin.revision)

        return Mirror(read, lambda since: self.watch(prefix=prefix, since=since, timeout=QUIET_S),
                      on_change)

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: float = 10, timeout: float | None = None) -> Lock:
        """A lock that one of many holds, in the order in which they ask: `with store.lock("name")
        as lock: store.put(key, value, fence=lock)`. After `ttl` seconds without a word from its
        holder somebody else gets it. Waits for `timeout` seconds (TimeoutError); see Lock."""
        return Lock(self, name, ttl, timeout)

    def lead(self, name: Bytes, main: Callable[..., T], *, ttl: float = 10) -> T:
        """Runs main(lock), or main(), while this process has the lead `name`, and gives what it
        returns. When `lock.lost` becomes true main has to return; then this asks again."""
        return lead(lambda: self.lock(name, ttl), main)

    def _place(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Place:
        self._warn_of_level()
        return Place(*leases.predecessor(self.driver, self.pin(), prefix, key, token))

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watch:
        return self.watch(key, since=since, timeout=timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self.entry(key)

    def __iter__(self) -> Iterator[bytes]:
        return self.pin().scan(part=Part.KEYS)

    def __eq__(self, other: object) -> bool:
        """Has the mapping the same keys and values? Text is taken as UTF-8, as everywhere."""
        if self is other:
            return True
        if not isinstance(other, Mapping):
            return NotImplemented
        try:
            theirs = {as_bytes(key): as_bytes(value) for key, value in other.items()}
        except TypeError:  # others than bytes and text
            return False
        return theirs == dict(self.items())

    __hash__ = object.__hash__  # as before it was compared by what it holds

    @overload
    def pop(self, key: Bytes) -> bytes: ...
    @overload
    def pop(self, key: Bytes, default: T) -> bytes | T: ...
    def pop(self, key: Bytes, default: Any = _NONE) -> Any:
        """Deletes the key and returns its value, to one of several callers; else `default`."""
        while (entry := self.entry(key)) is not None:
            with contextlib.suppress(ConflictError):  # written meanwhile
                if self.delete(key, if_revision=entry.mod_revision):
                    return entry.value
        if default is _NONE:
            raise KeyError(key)
        return default

    def popitem(self) -> tuple[bytes, bytes]:
        """Deletes the first key and returns it with its value; KeyError where there is none."""
        for key in self:
            if not self._is_lock(key) and (value := self.pop(key, None)) is not None:
                return key, value
        raise KeyError("the store is empty" + (" except for the keys of locks" if self else ""))

    def setdefault(self, key: Bytes, default: Bytes = b"") -> bytes:
        """The value of the key, which is set to `default` where there is none."""
        while (value := self.get(key)) is None:
            with contextlib.suppress(ConflictError):  # written meanwhile
                self.put(key, default, if_revision=0)
                return as_bytes(default)
        return value

    def update(  # type: ignore[override]
            self, other: Mapping[Any, Bytes] | Iterable[tuple[Bytes, Bytes]] = (), /,
            **more: Bytes) -> None:
        """Sets all of these keys, in as few batches as take them."""
        pairs = other.items() if isinstance(other, Mapping) else other
        self._write([(as_bytes(key), as_bytes(value)) for key, value in (*pairs, *more.items())])

    def clear(self) -> None:
        """Deletes all keys except those of locks, some at a time in their order: a store that has
        no memory left needs little for that."""
        start = b""
        while some := list(islice(self.keys(start=start), CLEARED)):
            try:
                self._write([(key, None) for key in some if not self._is_lock(key)])
            except NoSpaceError:  # a range takes less of the log than its keys
                self.delete_range(start=some[0])
            start = some[-1] + b"\0"

    def _is_lock(self, key: bytes) -> bool:
        found = self.item(key) if WAITERS in key else None
        return found is not None and is_lock_key(key, found.lease)

    def _write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """A value of None deletes."""
        done = 0
        while done < len(changes):
            with self.batch() as batch:
                for key, value in islice(changes, done, None):
                    try:
                        if value is None:
                            del batch[key]
                        else:
                            batch[key] = value
                    except BatchFullError:
                        break
            done += len(batch)

    # ------------------------------------------------------------------------------------- life
    def snapshot(self) -> str:
        """Writes the state to disk now, while the store goes on; returns the path of the file,
        which `dengine restore` takes. Raises StorageError."""
        self.check()
        if self._runner is not None:
            self._runner.save(self)
        saving = SnapshotRequest(self.driver)
        try:
            while not saving.done():
                self.driver.run()
                time.sleep(SAVING_S)
        except StorageError:
            self.check()  # closed meanwhile
            raise
        return self._directory.newest_snapshot(self.driver)

    @overload
    def machine(self, name: str) -> ThreadCalls: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> M: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """A state machine by its name, to call its commands and queries:
        `store.machine("ledger").transfer("ann", "bob", 5)`. A command is as durable as a put. It
        raises Refused if the machine refused it, and what `put` raises. Raises RequestError for a
        name that there is not. `kind`, the class of the machine, is for type checkers."""
        if self._runner is None:
            raise RequestError("this store has no machines: nothing was changed; open it with "
                               "machines={name: object}")
        from dengine._machines.sync_runner import ThreadCalls

        return ThreadCalls(self, self._runner, name)

    def close(self) -> None:
        """Syncs what was written and closes; may be called again."""
        if self._closed:
            return
        if self._runner is not None:
            self._runner.leave(self)
        self._closed = True
        self.shut()
        _open.discard(self)
        if self._time is not None:
            self._time.end()
        if self._runner is not None:
            self._runner.close()
        try:
            control.close(self.driver)
        finally:
            self._directory.close()

    def _forked(self) -> None:
        self._closed = True
        if self._runner is not None:
            self._runner.runner.moment.over = True
        self.after_fork()

    def __enter__(self) -> Self:
        self.check()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self.close()

    def __del__(self) -> None:
        if getattr(self, "_closed", True) is False:
            self.close()


def open_store(directory: str | bytes | os.PathLike[str] | os.PathLike[bytes], *,
               strategy: configuration.Strategy = "DiskFirst", flush_policy: object = None,
               lock_timeout: float | None = None, mmap: configuration.Mmap = "Auto",
               machines: Mapping[str, Machine] | None = None) -> Store:
    """Opens (or creates) the one-node store in `directory`.

    strategy: "DiskFirst" (default: a write returns when it is on disk) or "MemFirst" (when it is in
    the page cache: survives kill -9, a power cut may lose the newest, by `flush_policy`).
    lock_timeout: seconds to wait for a directory that another process has open, by default 10.
    mmap: "Auto", "Always" or "Never": whether the log is memory-mapped, like the setting log.mmap.
    machines: objects of your own classes that are kept with the store, see `Store.machine`.
    Raises LockedError, FormatError, CorruptionError, StorageError, ConfigError.
    """
    path = user_path(directory, "store")
    settings = configuration.single(path, strategy=strategy, flush_policy=flush_policy,
                                    overrides={"log.mmap": mmap})
    patience = LockTimeout(settings.cluster.lock_timeout_ms / 1000 if lock_timeout is None
                        else lock_timeout)
    while True:
        try:
            opened = Directory(path)
            break
        except LockedError as error:
            time.sleep(patience.next_delay(error))
    try:
        return Store(opened, settings, machines)
    except BaseException:
        opened.close()
        raise


def _after_fork() -> None:
    for store in list(_open):
        store._forked()
    _open.clear()


def _at_exit() -> None:
    for store in list(_open):
        with contextlib.suppress(Error):  # nothing acknowledged depends on it
            store.close()


os.register_at_fork(after_in_child=_after_fork)
after_exit_handlers(_at_exit)
