"""Store: an embedded single-node store with a blocking, dict-like interface.

    with dengine.open("./data") as s:
        s[b"k"] = b"v"
        s[b"k"]

Single-key calls are compiled; see _core/calls/store.pyx. This module adds the other methods and the
life cycle: open, close, fork and interpreter exit.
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
from dengine._core.calls.machines import get_machine_log
from dengine._core.calls.store import Batch as CompiledBatch
from dengine._core.calls.store import LocalStore, as_bytes
from dengine._core.node import control, status
from dengine._core.store.scan import Part
from dengine._local.ranges import range_of
from dengine._local.read_view import PinReader
from dengine._local.watches import StoreWatch
from dengine._model.arguments import check_watch
from dengine._model.outcomes import Operations, Outcome, partial_delete_error
from dengine._model.types import MAX_PAGE_ITEMS, PAGE_BYTES, PAGE_ITEMS, Item, Page, item_of, public
from dengine._node.datadir import Directory, SnapshotRequest, setup_of, upgrade_warning
from dengine._recipes import transact
from dengine._recipes.interfaces import Batch, MachineProxy, Watch
from dengine._recipes.leases import Lease, Renewer
from dengine._recipes.locks import WAITERS, Lock, QueuePosition, fenced, is_lock_key, lead
from dengine._recipes.mirrors import IDLE_CHECK_S, Mirror, State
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
from dengine.store._ticker import Ticker, start_ticker
from dengine.store._views import Items, Keys, PinnedRange, Values

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Event
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._machines.base import Machine
    from dengine._machines.sync_runner import ThreadRunner
else:
    Bytes = bytes

log = logging.getLogger("dengine.store")
SNAPSHOT_POLL_S = 0.005  # polling interval while a snapshot is being written
CLEAR_BATCH_KEYS = 10_000  # keys per batch in `clear`
T = TypeVar("T")
M = TypeVar("M", bound="Machine")
_open: weakref.WeakSet[Store] = weakref.WeakSet()
_NONE: Any = object()  # no default was given
Batch.register(CompiledBatch)


@public
class Store(LocalStore, MutableMapping[Any, bytes]):
    """A persistent dict of bytes, embedded in this process. Create one with `dengine.open`.

    Keys and values may be bytes or str (encoded as UTF-8), and are returned as bytes. The store is
    thread-safe. Each write is atomic, and durable when it returns. `update` and `clear` write in
    batches, each of which is atomic. Close the store with `close` or a `with` block.
    """

    _directory: Directory
    _closed: bool
    _warned = False
    _ticker: Ticker | None  # the most recently started ticker
    _renewer: Renewer
    _runner: ThreadRunner | None  # runs the state machines

    def __new__(cls, directory: Directory, settings: configuration.Config | None = None,
                machines: Mapping[str, Machine] | None = None) -> Self:
        """Open the store here, because using an instance without a core would crash Python."""
        if settings is None:
            raise TypeError("use dengine.open(directory) to create a Store")
        driver = directory.open_driver(setup_of(settings, from_directory=True))
        runner = None
        try:
            for note in driver.core.notes:
                log.warning("%s", note)
            if machines is not None:
                from dengine._machines.sync_runner import ThreadRunner  # lazy: rarely needed

                runner = ThreadRunner(machines)
                runner.attach(driver)
            elif get_machine_log(driver).count:
                raise without_machines(settings.cluster.db_root_dir)
            control.start(driver, -1)
            self = super().__new__(cls)
            self._ticker = None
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
            self.start_ticking()
        return self

    def _warn_of_level(self) -> None:
        if not self._warned and (note := upgrade_warning(self.driver)):
            self._warned = True
            log.warning("%s", note)

    def __init__(self, directory: Directory, settings: configuration.Config,
                 machines: Mapping[str, Machine] | None = None) -> None:
        """Do nothing: `__new__` has opened the store."""

    def __repr__(self) -> str:
        try:
            state = f"{len(self)} keys at revision {self.revision}"
        except Error:
            state = "closed"
        return f"<dengine.Store {self._directory.path!r}: {state}>"

    # ------------------------------------------------------------------------------------ ranges
    def items(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False) -> Items:
        """Return an iterator over the (key, value) pairs of a range, in key order.

        The range has the keys that begin with `prefix` and satisfy `start <= key < end`, up to
        `limit` of them. `reverse` begins with the last key. All pairs are read at the revision of
        this call. The iterator is single-use, but `in` and `len` do not consume it.
        """
        return Items(PinnedRange(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def keys(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False) -> Keys:
        """Return an iterator over the keys of a range, in order. See `items`."""
        return Keys(PinnedRange(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def values(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
               limit: int | None = None, reverse: bool = False) -> Values:
        """Return an iterator over the values of a range, in key order. See `items`."""
        return Values(PinnedRange(self.pin(), range_of(prefix, start, end, limit, reverse)))

    def count(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False) -> int:
        """Return the number of keys in a range. See `items`."""
        return range_of(prefix, start, end, limit, reverse).count(self.pin())

    def scan(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False) -> Page:
        """Return one page of a range. See `items` for the arguments, and `Page` for continuing.

        A page has up to `limit` items (1,000 by default, 10,000 at most), and ends early once it
        reaches 1 MiB.
        """
        return range_of(prefix, start, end, limit, reverse, MAX_PAGE_ITEMS).page(self.pin())

    # ------------------------------------------------------------------------------ transactions
    if TYPE_CHECKING:  # compiled; declared here to give it the exported return type
        def batch(  # type: ignore[override]
                self, *, if_revisions: Mapping[Bytes, int] | None = None,
                fence: Any = None) -> Batch: ...

    def add(self, key: Bytes, n: int = 1, *, ttl: float | None = None) -> int:
        """Atomically add `n` to a counter and return its new value.

        The value is stored as decimal text, and a missing key counts as 0. `ttl` counts from the
        creation of the key.
        """
        return self.commit(writes.add(key, n, ttl))

    def delete_range(self, prefix: Bytes | None = None, start: Bytes | None = None,
                     end: Bytes | None = None, limit: int | None = None) -> int:
        """Delete the keys of a range, or only the first `limit`, and return their number.

        At least one bound is required. Keys are deleted in atomic groups of up to 10,000. If a
        later group fails, raises OutcomeUnknownError, and the earlier groups stay deleted.
        """
        deleted = 0
        try:
            for part in writes.chunk_limits(limit):
                deleted += (count := self.commit(writes.clear(prefix, start, end, part)))
                if count < part:
                    break
        except Error as error:
            if deleted:
                raise partial_delete_error(deleted) from error
            raise
        return deleted

    def txn(self, compare: Operations = (), then: Operations = (), otherwise: Operations = (), *,
            fence: Any = None) -> Outcome:
        """Atomically run `then` if all comparisons hold, else `otherwise`, and return the Outcome.

        Comparisons and operations are dicts, as in the JSON of POST /txn:

            store.txn([{"key": "a", "revision": 5}],
                      [{"put": {"key": "a", "value": "1"}}],
                      [{"get": {"key": "a"}}])

        With `fence`, raise LeaseLostError unless that lock is still held.
        """
        if fence is None:
            return self.commit(writes.txn(compare, then, otherwise))
        return self.commit(fenced(writes.txn, compare, then, otherwise, fence))

    def transact(self, function: Callable[[Transaction], T], *, fence: Any = None,
                 timeout: float | None = None) -> T:
        """Run `function(t)` as a transaction and return its result.

        The function uses `t` like a dict; see `Transaction`. Its writes are committed atomically if
        nothing that it read has changed. Otherwise it runs again, so it should have no side
        effects. Raises ConflictError after retrying for `timeout` seconds (60 by default). `fence`
        is as in `put`.
        """
        return transact.run(function, lambda: (PinReader(self.pin()), True),
                            lambda *parts: self.txn(*parts, fence=fence).succeeded,
                            transact.Retries(self, timeout))

    # ------------------------------------------------------------------------------------ leases
    def item(self, key: Bytes) -> Item | None:
        """Return the key's value and metadata, or None if it does not exist."""
        return item_of(leases.item_sync(self, key))

    def lease(self, ttl: float = 10) -> Lease:
        """Return a self-renewing lease of `ttl` seconds, for a `with` block. See `Lease`."""
        return Lease(self, ttl, None)

    def _grant(self, ttl: float, timeout: float | None) -> int:
        return leases.grant_sync(self, round(ttl * 1000))

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return leases.renew_sync(self, ids)

    def _revoke(self, id: int, timeout: float | None) -> bool:
        return leases.revoke_sync(self, id)

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        found = leases.lease_sync(self, id)
        return [] if found is None else found[3]

    def start_ticking(self) -> None:
        """Start the thread that expires keys and leases. Called by the core."""
        self.ticking = True
        self._ticker = start_ticker(self)
        self.ticking = self._ticker is not None

    # ----------------------------------------------------------------------------------- watches
    def watch(self, key: Bytes | None = None, *, prefix: Bytes | None = None,
              start: Bytes | None = None, end: Bytes | None = None, since: int | None = None,
              previous: bool = False, timeout: float | None = None) -> Watch:
        """Return an iterator over the changes to a key or a range, one Event per revision.

        It starts now, or after the revision `since`. With `previous`, changes include the old
        value. Iterating raises TimeoutError after `timeout` seconds without an event, and
        CompactedError if the history that it needs is no longer kept. See `Watch`.
        """
        check_watch(key, prefix, start, end, since, timeout)
        return StoreWatch(self, key, prefix, start, end, since, previous, timeout)

    def mirror(self, prefix: Bytes = b"", *,
               on_change: Callable[[Event], object] | None = None) -> Mirror:
        """Return a live, read-only dict of the keys that begin with `prefix`.

            with store.mirror("users/") as users:
                users[b"users/1"]

        `on_change` is called in the mirror's thread with each Event, after the dict is updated. If
        it falls so far behind that the history is compacted, it gets the difference as one event.
        """
        def read() -> State:
            pin = self.pin()
            scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
            while page := scan.take(PAGE_ITEMS, PAGE_BYTES):  # lets other threads run between pages
                items.update(page)
            return State(items, pin.revision)

        return Mirror(read, lambda since: self.watch(prefix=prefix, since=since,
                                                     timeout=IDLE_CHECK_S), on_change)

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: float = 10, timeout: float | None = None) -> Lock:
        """Return a fair lock with a fencing token, for a `with` block. See `Lock`.

        The lock passes to the next waiter if its holder fails to renew it for `ttl` seconds.
        Entering the block raises TimeoutError after waiting for `timeout` seconds.
        """
        return Lock(self, name, ttl, timeout)

    def lead(self, name: Bytes, main: Callable[..., T], *, ttl: float = 10) -> T:
        """Win the leader election `name`, then run `main(lock)` or `main()` and return its result.

        `main` must return when `lock.lost` becomes true. This then campaigns again and reruns it.
        `ttl` is that of the underlying `lock`.
        """
        return lead(lambda: self.lock(name, ttl), main)

    def _lock_position(self, prefix: bytes, key: bytes, token: int,
                       timeout: float) -> QueuePosition:
        self._warn_of_level()
        return QueuePosition(*leases.predecessor(self.driver, self.pin(), prefix, key, token))

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watch:
        return self.watch(key, since=since, timeout=timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self.entry(key)

    def __iter__(self) -> Iterator[bytes]:
        return self.pin().scan(part=Part.KEYS)

    def __eq__(self, other: object) -> bool:
        """Return whether a mapping has the same keys and values, with str taken as UTF-8."""
        if self is other:
            return True
        if not isinstance(other, Mapping):
            return NotImplemented
        try:
            theirs = {as_bytes(key): as_bytes(value) for key, value in other.items()}
        except TypeError:  # it contains something other than bytes and str
            return False
        return theirs == dict(self.items())

    __hash__ = object.__hash__  # hashable by identity, despite __eq__

    @overload
    def pop(self, key: Bytes) -> bytes: ...
    @overload
    def pop(self, key: Bytes, default: T) -> bytes | T: ...
    def pop(self, key: Bytes, default: Any = _NONE) -> Any:
        """Delete a key and return its value. Only one of several concurrent callers gets it.

        If the key does not exist, return `default`, or raise KeyError if none was given.
        """
        while (entry := self.entry(key)) is not None:
            with contextlib.suppress(ConflictError):  # a concurrent write; try again
                if self.delete(key, if_revision=entry.mod_revision):
                    return entry.value
        if default is _NONE:
            raise KeyError(key)
        return default

    def popitem(self) -> tuple[bytes, bytes]:
        """Delete the first key and return it with its value. Raise KeyError if there is none."""
        for key in self:
            if not self._is_lock(key) and (value := self.pop(key, None)) is not None:
                return key, value
        raise KeyError("the store is empty" + (" except for the keys of locks" if self else ""))

    def setdefault(self, key: Bytes, default: Bytes = b"") -> bytes:
        """Return the key's value, after setting it to `default` if the key does not exist."""
        while (value := self.get(key)) is None:
            with contextlib.suppress(ConflictError):  # a concurrent write; try again
                self.put(key, default, if_revision=0)
                return as_bytes(default)
        return value

    def update(  # type: ignore[override]
            self, other: Mapping[Any, Bytes] | Iterable[tuple[Bytes, Bytes]] = (), /,
            **more: Bytes) -> None:
        """Set the given keys, in as few batches as possible. Each batch is atomic."""
        pairs = other.items() if isinstance(other, Mapping) else other
        self._write([(as_bytes(key), as_bytes(value)) for key, value in (*pairs, *more.items())])

    def clear(self) -> None:
        """Delete all keys except those of locks, in batches that need little memory."""
        start = b""
        while keys := list(islice(self.keys(start=start), CLEAR_BATCH_KEYS)):
            try:
                self._write([(key, None) for key in keys if not self._is_lock(key)])
            except NoSpaceError:  # a range deletion takes less log space than its keys
                self.delete_range(start=keys[0])
            start = keys[-1] + b"\0"

    def _is_lock(self, key: bytes) -> bool:
        found = self.item(key) if WAITERS in key else None
        return found is not None and is_lock_key(key, found.lease)

    def _write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write the changes in batches. A value of None deletes the key."""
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

    # ------------------------------------------------------------------------------- life cycle
    def snapshot(self) -> str:
        """Write a snapshot and return the path of the file, which `dengine restore` accepts.

        The store remains usable meanwhile. Raises StorageError if the snapshot cannot be written.
        """
        self.check()
        if self._runner is not None:
            self._runner.save(self)
        saving = SnapshotRequest(self.driver)
        try:
            while not saving.done():
                self.driver.run()
                time.sleep(SNAPSHOT_POLL_S)
        except StorageError:
            self.check()  # raises ClosedError if the store was closed meanwhile
            raise
        return self._directory.newest_snapshot(self.driver)

    @overload
    def machine(self, name: str) -> MachineProxy: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> M: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """Return a proxy for a state machine: `store.machine("ledger").transfer("ann", "bob", 5)`.

        A command is as durable as a put. It raises Refused if the machine rejects it, and otherwise
        the errors of `put`. `kind`, the machine's class, is only for type checkers. Raises
        RequestError for an unknown name.
        """
        if self._runner is None:
            raise RequestError("this store has no machines; open it with machines={name: object}")
        from dengine._machines.sync_runner import ThreadCalls

        return MachineProxy.register(ThreadCalls)(self, self._runner, name)

    def close(self) -> None:
        """Sync pending writes and close the store. Idempotent."""
        if self._closed:
            return
        if self._runner is not None:
            self._runner.leave(self)
        self._closed = True
        self.disable()
        _open.discard(self)
        if self._ticker is not None:
            self._ticker.end()
        if self._runner is not None:
            self._runner.close()
        try:
            control.close(self.driver)
        finally:
            self._directory.close()

    def _forked(self) -> None:
        self._closed = True
        if self._runner is not None:
            self._runner.runner.context.stopped = True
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
    """Open the single-node store in `directory`, creating it if necessary.

    With `strategy="DiskFirst"`, a write returns once it is on disk. With "MemFirst" it returns once
    it is in the page cache. It then survives a crash of the process, but a power cut may lose the
    latest writes, depending on `flush_policy`.

    `lock_timeout` is how many seconds to wait if another process has the directory open (10 by
    default). `mmap` is "Auto", "Always" or "Never", like the setting log.mmap. `machines` maps
    names to state machines that are persisted with the store; see `Store.machine`.

    Raises LockedError, FormatError, CorruptionError, StorageError or ConfigError.
    """
    path = user_path(directory, "store")
    settings = configuration.single(path, strategy=strategy, flush_policy=flush_policy,
                                    overrides={"log.mmap": mmap})
    lock_wait = LockTimeout(settings.cluster.lock_timeout_ms / 1000 if lock_timeout is None
                            else lock_timeout)
    while True:
        try:
            opened = Directory(path)
            break
        except LockedError as error:
            time.sleep(lock_wait.next_delay(error))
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
        with contextlib.suppress(Error):  # acknowledged writes do not depend on a clean close
            store.close()


os.register_at_fork(after_in_child=_after_fork)
after_exit_handlers(_at_exit)
