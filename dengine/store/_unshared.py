"""Store, whose node runs in this process, and its life cycle: open, close, fork and exit."""

from __future__ import annotations

import contextlib
import sys
import time
import weakref
from collections.abc import (
    Collection,
    Mapping,
)
from typing import TYPE_CHECKING, Any, Self

import dengine
from dengine import _later as later
from dengine._api._sync import Database
from dengine._api.backend import MachineCalls, QueuePosition, WatchedKeys
from dengine._api.docstrings import copy_docstrings
from dengine._api.interfaces import MachineProxy, Watch
from dengine._core.calls import leases
from dengine._core.calls.store import LocalStore
from dengine._core.calls.watch import ThreadWatcher
from dengine._core.node import control, status
from dengine._core.node.replay import position
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments
from dengine._model.types import Bytes, Consistency, Item, Page, item_of, public
from dengine._node.datadir import Directory, setup_of
from dengine._node.no_machines import run_without_machines
from dengine._node.past.times import PERIOD_MS
from dengine._node.snapshot_request import SnapshotRequest, newest_snapshot
from dengine._system.dirlock import LockTimeout
from dengine._system.exit_hooks import after_exit_handlers, load_for_destructors
from dengine._system.fork_hooks import check_fork, register
from dengine.errors import (
    Error,
    LockedError,
    RequestError,
    StorageError,
)
from dengine.store._base import BaseStore
from dengine.store._ticker import Ticker

if TYPE_CHECKING:
    from dengine._machines.base import Machine
    from dengine._machines.sync_runner import ThreadRunner

log = later.Logger("dengine.store")
SNAPSHOT_POLL_S = 0.005  # polling interval while a snapshot is being written
_open: weakref.WeakSet[Store] = weakref.WeakSet()


@public
class Store(LocalStore, BaseStore):
    """A persistent dict of bytes, embedded in this process. Create one with `dengine.open`.

    Keys and values may be bytes or str (encoded as UTF-8), and are returned as bytes. The store is
    thread-safe. Each write is atomic, and durable when it returns. `update` and `clear` write in
    batches, each of which is atomic. Close the store with `close` or a `with` block.

    A write's `timeout` defaults to 60 s, or to http.request_timeout_ms for a cluster member.
    """

    _directory: Directory
    _closed = True  # also until it has opened
    _was_open_at_exit = False
    _settings: dengine.config.Config
    _pid: int
    _waits_for_nodes = False  # so a lock's timeout need not limit its requests
    _ticker: Ticker | None  # the most recently started ticker
    _runner: ThreadRunner | None  # runs the state machines

    def __new__(
        cls,
        directory: Directory,
        settings: dengine.config.Config | None = None,
        machines: Mapping[str, Machine] | None = None,
    ) -> Self:
        """Open the store here, because using an instance without a core would crash Python."""
        if settings is None:
            raise TypeError("use dengine.open(directory) to create a Store")
        self = super().__new__(cls)
        self._settings = settings
        self._start(directory, machines)
        return self

    def _start(self, directory: Directory, machines: Mapping[str, Machine] | None) -> None:
        settings = self._settings
        driver = directory.open_driver(setup_of(settings, from_directory=True))
        runner = None
        try:
            if machines is not None:
                runner = dengine._machines.sync_runner.ThreadRunner(machines)
                runner.attach(driver)
            else:
                run_without_machines(driver, settings.cluster.db_root_dir)
            control.start(driver, -1)
            self._ticker = None
            self._directory = directory
            LocalStore.__init__(self, driver)
            while status.is_starting(driver):
                time.sleep(0.001)
                self._step()
            directory.serving = True
            directory.downtime.update(driver)
            directory.times.note(position(driver)["revision"])
            if runner is not None:
                runner.begin(self)
        except BaseException:
            if runner is not None:
                runner.runner.close()
            control.close(driver)
            raise
        finally:
            for note in driver.core.warnings:
                log.warning("%s", note)
        self._renewers = {}
        self._runner = runner
        register(self)
        self._closed = False
        _open.add(self)
        self._ensure_ticker()

    def __init__(
        self,
        directory: Directory,
        settings: dengine.config.Config,
        machines: Mapping[str, Machine] | None = None,
    ) -> None:
        """Do nothing: `__new__` has opened the store."""

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        """A shared store is a Store too, but does not import this module."""
        return (cls is Store and BaseStore in other.__mro__) or NotImplemented

    def __repr__(self) -> str:
        try:
            state = f"{len(self)} keys at revision {self.revision}"
        except Error:
            state = "closed"
        return f"<dengine.Store {self._directory.path!r}: {state}>"

    # ----------------------------------------------------------------------------------- backend
    def _item(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Item | None:
        return item_of(leases.item_sync(self, key, consistency, timeout))

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Page:
        return Range(*of).page(self._pin(consistency=consistency, timeout=timeout))

    def _grant(self, ttl: float, timeout: float | None) -> int:
        return leases.grant_sync(self, round(ttl * 1000), timeout=timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return leases.renew_sync(self, ids)

    def _revoke(self, id: int, timeout: float | None) -> bool:
        return leases.revoke_sync(self, id, None)  # a slow disk must not leave a lock held

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        found = leases.lease_sync(self, id)
        if found is None:
            return []
        _id, _ttl_ms, _remaining_ms, keys = found
        return keys

    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> Watch:
        return StoreWatch(self, *keys, since, previous, timeout)

    def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> QueuePosition:
        return QueuePosition(*leases.predecessor(self._pin(), prefix, key, token))

    def _machine(self, name: str, kind: type[Machine] | None) -> MachineCalls:
        if self._runner is None:
            raise RequestError("this store has no machines; open it with machines={name: object}")
        return MachineProxy.register(dengine._machines.sync_runner.ThreadCalls)(
            self, self._runner, name
        )

    # ------------------------------------------------------------------------------- life cycle
    def snapshot(self) -> str:
        """Write a snapshot and return the path of the file, which `dengine restore` accepts.

        The store remains usable meanwhile. Raises StorageError if the snapshot cannot be written.
        """
        self.check()
        if self._runner is not None:
            self._runner.save(self)
        saving = SnapshotRequest(self._driver, self._directory.files)
        try:
            while not saving.done():
                self._driver.run()
                time.sleep(SNAPSHOT_POLL_S)
            return self._directory.path_of(newest_snapshot(self._driver))
        except StorageError:
            self.check()  # raises ClosedError if the store was closed meanwhile
            raise

    def _start_ticker(self) -> bool:
        """Start the thread that runs steps while there are no calls. Called by the core."""
        # Assigned first: once the thread runs, it may exit, and another thread start the next.
        self._ticker = ticker = Ticker(self, self._directory.downtime)
        return ticker.start()

    def _after_tick(self) -> None:
        if self._directory.times.is_due():
            self._directory.times.note(position(self._driver)["revision"])
            self._directory.write_times()
        self._directory.missing_files.check_if_due(self._driver)

    def _after_write(self, idle_revision: int) -> float:
        self._directory.times.note_after_idle(idle_revision, position(self._driver)["revision"])
        self._directory.write_times()
        return min(self._directory.missing_files.check_if_due(self._driver), PERIOD_MS / 1000)

    def close(self) -> None:
        """Sync pending writes and close the store. Idempotent."""
        check_fork(self)
        if self._closed:
            return
        try:
            self._closed = True
            if self._runner is not None:
                self._runner.log_state(self)
            self._shut_down()
        except BaseException:  # after Ctrl-C, no later call would sync or unlock the directory
            with contextlib.suppress(Error):
                self._shut_down()
            self._directory.close()
            raise
        self._join_renewer()

    def _shut_down(self) -> None:
        self._disable()
        _open.discard(self)
        if self._ticker is not None:
            self._ticker.end()
        if self._runner is not None:
            self._runner.runner.close()
        if self._driver.core.failed is None:
            revision = position(self._driver)["revision"]
            self._directory.times.note_after_idle(revision, revision)
            self._directory.times.queue_last()
            self._directory.write_times()
        self._directory.missing_files.check_at_close(self._driver)
        control.close(self._driver)
        self._directory.downtime.update(self._driver)
        self._directory.close()

    def _reopen(self) -> bool:
        """Open the store again for a destructor, if it was the exit that closed it.

        Python runs destructors in no particular order, so the store cannot wait for the last one.
        """
        if not (self._was_open_at_exit and self._closed and sys.is_finalizing()):
            return False
        directory = lock_directory(self._directory.path, self._settings, None)
        try:
            self._start(directory, None)
        except BaseException:
            directory.close()
            raise
        return True

    def _after_fork(self) -> None:
        if self._closed and self not in _open:
            return
        self._closed = True
        if self._runner is not None:
            self._runner.runner.context.stopped = True
        super()._after_fork()
        check_fork(self._directory)
        _open.discard(self)

    def __del__(self) -> None:
        if not self._closed:
            self.close()


class StoreWatch(ThreadWatcher, Watch):
    """The watch that `Store.watch` returns."""


copy_docstrings(Database, Store)


def open_unshared(
    path: str,
    settings: dengine.config.Config,
    lock_timeout: float | None,
    machines: Mapping[str, Any] | None,
) -> Store:
    opened = lock_directory(path, settings, lock_timeout)
    try:
        return Store(opened, settings, machines)
    except BaseException:
        opened.close()
        raise


def lock_directory(path: str, settings: dengine.config.Config, timeout: float | None) -> Directory:
    lock_wait = LockTimeout(settings.cluster.lock_timeout_ms / 1000 if timeout is None else timeout)
    while True:
        try:
            return Directory(path)
        except LockedError as error:
            time.sleep(lock_wait.next_delay(error))


def _at_exit() -> None:
    stores = list(_open)
    for store in stores:
        store._was_open_at_exit = store._runner is None  # state machines would need a thread
        with contextlib.suppress(Error):  # acknowledged writes do not depend on a clean close
            store.close()
    if stores:
        load_for_destructors("dengine._embedded", "dengine.store")


after_exit_handlers(_at_exit)
