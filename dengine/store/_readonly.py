"""ReadOnlyStore: the data of a closed store, loaded into this process."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, NoReturn, Self

import dengine
from dengine import _later as later
from dengine._core.calls.store import LocalStore
from dengine._core.node import downtime, readonly
from dengine._model.default_config import as_section, default_table
from dengine._model.interrupts import pass_interrupt
from dengine._model.names import SOCKET_FILE
from dengine._node.datadir import read_meta, refuse_empty_member, setup_of
from dengine._node.downtime import Downtime
from dengine._node.holder_mark import watch_mark
from dengine._system.addresses import with_shown_addresses
from dengine._system.directories import printable
from dengine._system.dirlock import LockTimeout, shared_lock
from dengine._system.files import Files
from dengine._system.ownership import SUBDIRECTORIES
from dengine.errors import LockedError, StorageError, out_of_memory, read_only
from dengine.store._unshared import Store

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._node.past.reading import Past
    from dengine._system.points import Point

log = later.Logger("dengine.store")


class ReadOnlyStore(Store):
    """What `dengine.open(directory, readonly=True)` returns. See `Store` for its methods."""

    _path: str
    _at: int | None = None  # the revision, if it is one of the past

    def __new__(cls, path: str, lock_timeout: float, at: Point | None = None) -> Self:
        if at is not None:
            with dengine.store._past.source_of(path, lock_timeout) as source:
                reading = dengine._node.past.reading
                past = reading.Past([reading.Archive(source)])
                return cls._in_past(past, past.resolve(at).revision, os.path.abspath(path))
        driver = load(path, lock_timeout)
        for note in driver.core.warnings:
            log.warning("%s", note)
        return cls._of(driver, os.path.abspath(path))

    @classmethod
    def _in_past(cls, past: Past, revision: int, path: str) -> Self:
        """Return the store as it was at a revision. Its TTLs are those that it had then."""
        try:
            return cls._of(past.state_at(revision).driver, path, revision)
        except MemoryError as error:
            raise out_of_memory() from error

    @classmethod
    def _of(cls, driver: Driver, path: str, at: int | None = None) -> Self:
        self = LocalStore.__new__(cls)
        self._take_loaded(driver)
        self._path = path
        self._at = at
        self._renewers = {}
        return self

    def __init__(self, path: str, lock_timeout: float, at: Point | None = None) -> None:
        """Do nothing: `__new__` has loaded the store."""

    def __reduce__(self) -> tuple[object, ...]:
        self.check()
        return ReadOnlyStore, (self._path, 0) if self._at is None else (self._path, 0, self._at)

    def __deepcopy__(self, _: object = None) -> Self:
        """Return another handle on the same data, which can be closed independently."""
        self.check()
        return self._of(self._driver, self._path, self._at)

    __copy__ = __deepcopy__

    def __repr__(self) -> str:
        return f"<dengine.Store {self._path!r}: read-only>"

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        self.check()
        raise read_only()

    _watch = _read_mirror = _machine = _refuse

    def snapshot(self) -> str:
        self._refuse()

    def close(self) -> None:
        self._disable()


def load(path: str, lock_timeout: float) -> Driver:
    """Load a store under a shared lock. Raise LockedError, or another StorageError."""
    lock_wait = LockTimeout(lock_timeout)
    is_first = True
    while True:
        try:
            with Files(os.path.abspath(path)) as files, shared_lock(files):
                watch_mark(files)
                return load_locked(files)
        except LockedError as error:
            if is_first and os.path.exists(os.path.join(path, SOCKET_FILE)):
                dengine._shared.attachment.leave(
                    path, os.urandom(16)
                )  # a helper outlives users that exit without closing
            else:
                time.sleep(lock_wait.next_delay(error))
            is_first = False
        except MemoryError as error:
            raise out_of_memory() from error
        except OSError as error:
            pass_interrupt(error)
            what = f"{printable(path)}: {error.strerror} ({printable(error.filename or path)})"
            raise StorageError(
                f"cannot read the store {with_shown_addresses(what)}; readonly=True needs an "
                "existing store whose files this user may read"
            ) from None


def load_locked(files: Files) -> Driver:
    os.close(files.open("meta", os.O_RDONLY | os.O_NONBLOCK))
    setup = setup_of(as_section(default_table(files.path)), from_directory=True)
    setup.history_bytes = 0
    setup.progress = lambda _: None
    # Git and some archives drop an empty directory.
    segments, snapshots = (files.names(each) if files.stat(each) else [] for each in SUBDIRECTORIES)
    driver = readonly.load(files, segments, snapshots, setup)
    if not readonly.is_formed(driver):
        refuse_empty_member(files.path, read_meta(files))
        return driver
    Downtime(driver, files, setup.boot_id, None, default=False)
    if (now_ms := downtime.clock_ms(driver)) is not None:
        wall_ms, _ = downtime.system_clocks(driver)
        downtime.set_wall_offset(driver, wall_ms - now_ms)  # for backups
    readonly.expire(driver, now_ms or 0)
    return driver
