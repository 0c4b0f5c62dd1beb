"""A node's data directory.

    DIR/lock        held while a process has the directory open, see _system/dirlock.py
    DIR/lock.holder where others may not see that lock, see holder_mark.py
    DIR/meta        identity and hard state, see _core/disk/hard_state.pxd
    DIR/log/        segments, see _core/disk/segments.pxd
    DIR/log/times   which revision the node had when, see past/times.py
    DIR/snapshot/   see _core/snapshot/file.pxd
    DIR/socket      while the node is shared with other processes, see _server/shared/server.py
    DIR/start       locked while a process starts a shared node, see _shared/launch.py
    DIR/dengine-serve   keeps them from starting one, see served.py
    DIR/node.log    the log messages of that node, see _server/shared/helper.py
    DIR/clock       if TTLs keep running while it is closed, see downtime.py

This module creates, locks and opens the directory, and runs the threads that write and load
snapshots. The file formats belong to the core. Every file is reached through `Directory.files`, and
never by its path, which may lead to another store after a rename or a switched symbolic link.

Names such as `lock` and `clock` are common, so a node recognizes its own files by their content,
and never overwrites or removes another program's.
"""

from __future__ import annotations

import contextlib
import errno
import os
import resource
import stat
import threading
import time
from typing import TYPE_CHECKING, Any, dataclass_transform

import dengine
from dengine import _later as later
from dengine._core.base.digest import hashed
from dengine._core.base.kernel import free_bytes
from dengine._core.inspect.reader import PAGE, slot
from dengine._core.node import control, restore, status
from dengine._core.node.open import last_intact_index, open_driver
from dengine._core.node.replay import position
from dengine._core.snapshot.file import SnapshotWriter
from dengine._model.default_settings import SETTINGS
from dengine._model.names import SOCKET_FILE
from dengine._node.downtime import Downtime, read_offsets, write_offsets
from dengine._node.holder_mark import HolderMark
from dengine._node.missing_files import MissingFiles
from dengine._node.past.times import Recorder
from dengine._system import cgroups
from dengine._system.backend import PORTABLE, needs_linux
from dengine._system.directories import make_dirs_durably, printable, sync_directory, unusable
from dengine._system.dirlock import PID, Lock
from dengine._system.files import FILE_MODE, Files
from dengine._system.fork_hooks import register, registered
from dengine._system.ownership import SUBDIRECTORIES, chown_tree, owner_of
from dengine._system.rate_limiter import LogRateLimiter, with_count
from dengine._system.threads import start_thread
from dengine._system.unpatched import open
from dengine.errors import ConfigError, Error, FormatError, LockedError, StorageError, out_of_memory

if TYPE_CHECKING:
    from collections.abc import Callable

    from dengine._core.base.interfaces import Work
    from dengine._core.node.driver import Driver
    from dengine.config import Config

log = later.Logger("dengine.storage")

PROGRESS_S = 1.0  # interval between progress lines during a long recovery
LONG_LOAD_BYTES = 256 << 20  # of a directory whose recovery is announced before it begins
FOLLOWER = SETTINGS["cluster"]["initial_cluster"][0]["role"]
MMAP = ("Never", "Auto", "Always")  # in the order of the core's MapMode
# The desired limit on open files, mostly for client connections. macOS may refuse more than 10,240.
MAX_FILES = 10240 if PORTABLE else 1 << 16
SOCKET_BACKLOG = 4096
# The files that a new store overwrites, and how they begin if they are its own.
OVERWRITTEN = {
    "lock": PID,
    "meta.new": b"dgnemeta",
    "log/reserve": b"dngneseg",
    "log/reserve.new": b"dngneseg",
}


def random_id() -> int:
    """Return a random non-zero 63-bit id."""
    return int.from_bytes(os.urandom(8)) >> 1 | 1


@dataclass_transform(kw_only_default=True)
class Fields:
    """Makes Setup a dataclass to type checkers. That module is slow to import."""

    def __init__(self, **fields: object) -> None:
        vars(self).update(seed=random_id(), incarnation=random_id(), nonce=random_id())
        vars(self).update(fields)


class Setup(Fields):
    """The parameters with which the core opens a directory.

    `setup_of` passes every setting. Defaults are for the simulator, and for what is not a setting.
    """

    node: int
    members: list[tuple[int, bytes]]
    cluster: int
    cluster_named: bool  # the id is derived from the configuration, so the directory must match
    strategy: int
    threshold: int
    interval_us: int
    max_unflushed_us: int
    segment_bytes: int
    snapshot_entries: int
    snapshot_entries_wait: bool = False  # for the log to grow by half of the last snapshot
    snapshot_bytes: int
    snapshot_keep_bytes: int
    shrink_bytes: int = 32 << 20  # deleted data that is worth a snapshot, if it is over half
    shrink_us: int = 5_000_000  # after this delay, since a queue may fill again
    min_timeout_ms: int
    timeout_ms: int
    heartbeat_ms: int
    lease_ms: int
    waiting_writes: int
    waiting_reads: int
    waiting_bytes: int
    idempotency_retention_ms: int
    idempotency_bytes: int = SETTINGS["limits"]["idempotency_bytes"]
    mmap: int = MMAP.index(SETTINGS["log"]["mmap"])  # an index into MMAP
    history_bytes: int = 0  # 0 disables the history, and therefore watches
    memory_bytes: int = 0  # the setting limits.memory_bytes
    count_downtime: bool | None = None
    boot_id: bytes  # 16 bytes that change whenever the page cache is lost
    progress: Callable[[int], None] | None = None  # called with byte counts during recovery
    from_directory: bool = False  # take the identity and election timeout from the directory
    joins: bool = False  # an empty directory waits to be added to an existing cluster
    repair: bool = False  # a single node continues with the data that is still intact
    jump: int = 0  # of the revision, if the node is recovering; 0: the constant
    seed: int = 0  # these three are random by default
    incarnation: int = 0
    nonce: int = 0


def cluster_id(name: str, ids: list[int]) -> int:
    """Return the id of a multi-node cluster: a hash of its name and initial members."""
    text = f"{name}\0{sorted(ids)}".encode()
    return int.from_bytes(hashed(text, 8), "little")


def setup_of(config: Config, *, from_directory: bool = False, to_join: int = 0) -> Setup:
    """Return the Setup for a configuration.

    `from_directory` is for a store opened by path only (`config.single`). `to_join` is the id of
    the cluster that an empty directory will join.
    """
    if PORTABLE and config.log.mmap == "Always":
        raise ConfigError(needs_linux('log.mmap = "Always"') + '; use "Auto"')
    if PORTABLE and config.limits.memory_bytes > 0:
        raise ConfigError(needs_linux("limits.memory_bytes") + "; remove it")
    cluster, raft = config.cluster, config.raft
    first = [m for m in cluster.initial_cluster if m.role == FOLLOWER]
    ids = [m.id for m in first]
    joins = cluster.node_id not in ids
    own = random_id()
    batch = getattr(raft.persistence.flush_policy, "batch", None)
    return Setup(
        node=cluster.node_id,
        members=[
            (m.id, m.address.encode())
            for m in cluster.initial_cluster
            if m in first or m.id == cluster.node_id
        ],
        cluster=to_join or (cluster_id(cluster.name, ids) if len(ids) > 1 else own),
        cluster_named=len(ids) > 1 and not joins,  # a joining node gets the id from a peer
        strategy=0 if raft.persistence.strategy == "DiskFirst" else 1,
        threshold=batch.threshold if batch else 1,
        interval_us=batch.interval_ms * 1000 if batch else 0,
        max_unflushed_us=raft.persistence.max_unflushed_ms * 1000,
        segment_bytes=config.log.segment_bytes,
        snapshot_entries=raft.snapshot.entries,
        snapshot_entries_wait=raft.snapshot.entries == SETTINGS["raft"]["snapshot"]["entries"],
        snapshot_bytes=raft.snapshot.bytes,
        snapshot_keep_bytes=raft.snapshot.keep_bytes,
        min_timeout_ms=raft.election.election_timeout_min_ms,
        timeout_ms=raft.election.election_timeout_max_ms,
        heartbeat_ms=raft.replication.heartbeat_ms,
        lease_ms=raft.read_consistency.lease_duration_ms,
        waiting_writes=config.limits.waiting_writes,
        waiting_reads=config.limits.waiting_reads,
        waiting_bytes=config.limits.waiting_bytes,
        idempotency_retention_ms=config.http.idempotency_retention_ms,
        idempotency_bytes=config.limits.idempotency_bytes,
        mmap=MMAP.index(config.log.mmap),
        history_bytes=config.watch.history_bytes,
        memory_bytes=0 if PORTABLE else config.limits.memory_bytes,
        count_downtime=cluster.count_downtime,
        boot_id=kernel_boot_id(),
        from_directory=from_directory,
        joins=joins,
        incarnation=own,
    )


def has_node(directory: str) -> bool:
    """Return whether a node was ever started in `directory`."""
    return os.path.lexists(os.path.join(directory, "meta"))


def read_meta(directory: str | Files) -> dict[str, int]:
    """Return the fields of a directory's `meta` without locking it, or {} if it is unreadable."""
    with (
        contextlib.suppress(OSError, ValueError),
        open("meta", "rb", opener=directory.open)
        if isinstance(directory, Files)
        else open(os.path.join(directory, "meta"), "rb") as meta,
    ):
        for _ in range(2):  # it has two slots
            fault, fields = slot(meta.read(PAGE))
            if not fault:
                return fields
    return {}


def refuse_empty_member(path: str, meta: dict[str, int]) -> None:
    """Raise FormatError if a node whose log lists no members is still waiting for its cluster.

    It would elect itself and serve next to the real leader. Only a single node that was stopped in
    its first start may go on. Since 0.4, its cluster id equals its incarnation.
    """
    if meta and meta["incarnation"] != meta["cluster"]:
        raise FormatError(
            f"{printable(path)} belongs to node {meta['node']}, which has not joined its cluster "
            "yet and has no data; open it with Engine or dengine serve, using that node's "
            "configuration, or delete it if it was never part of a cluster"
        )


def kernel_boot_id() -> bytes:
    """Return the kernel's boot id. If it has none, a random id makes each start a reboot."""
    if PORTABLE:  # unused, as that backend never trusts the page cache
        return bytes(16)
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            return bytes.fromhex(file.read().replace("-", ""))
    except (OSError, ValueError):
        return os.urandom(16)


def raise_file_limit() -> None:
    """Raise the soft limit on open files to MAX_FILES, or to the hard limit if that is lower.

    Only for server processes. An embedded store does not need it; see _core/base/kernel.pyx.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = MAX_FILES if hard == resource.RLIM_INFINITY else min(hard, MAX_FILES)
    if soft != resource.RLIM_INFINITY and soft < limit:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def open_files(path: str) -> Files:
    """Open a directory, creating it if necessary. Raise StorageError."""
    try:
        make_dirs_durably(path)
        return Files(path)
    except OSError as error:
        raise unusable(path, error) from None


class Directory:
    """An open and locked data directory. Opening raises LockedError or StorageError."""

    _pid: int

    def __init__(self, where: str | os.PathLike[str] | Files) -> None:
        self.files = where if isinstance(where, Files) else open_files(os.path.abspath(where))
        self.path = self.files.path  # for messages
        self._name = printable(self.path)
        self._lock = Lock(self.files)
        self._holder = HolderMark(self.files)
        self.missing_files = MissingFiles(self.files)
        self._closing = False
        self._closer: threading.Thread | None = None  # a snapshot thread that called `close`
        self.serving = False  # until the node serves, snapshots are written at full speed
        self._limiter = LogRateLimiter()
        self._threads: dict[Work, threading.Thread] = {}
        self.socket: later.socket.socket | None = None  # see `listen`
        self.socket_error = ""
        self.owner: tuple[int, int] | None = None  # set while root has another user's store open
        register(self)
        try:
            self._check_foreign_files()
            for name in SUBDIRECTORIES:
                self.files.make_directory(name)
            self._lock.acquire()
            self._holder.acquire()
            self.owner = owner_of(self.files.stat("meta"))
            # A stale socket that cannot be removed matters only to `listen`, so go on.
            with contextlib.suppress(OSError, LockedError):
                self._remove_stale_socket()
            with contextlib.suppress(PermissionError):  # the parent may be execute-only
                # The parent is synced at every start, as the one that created this directory may
                # not have got that far.
                sync_directory(os.path.dirname(self.path))
            self.files.sync()
        except OSError as error:
            self.close()
            raise unusable(self.path, error) from None
        # A signal handler has raised. The caller never gets this object, so close it here.
        except BaseException:
            self.close()
            raise

    def _check_foreign_files(self) -> None:
        """Refuse to create a store where it would overwrite the files of another program."""
        files = self.files
        if files.stat("meta"):
            return
        for name, own in OVERWRITTEN.items():
            # Look for `meta` again, since another process may just have created a store here.
            if files.is_foreign(name, own) and not files.stat("meta"):
                raise files.foreign_error(name)
        # Other programs also write their pid into a file named `lock`, but unlike dengine they
        # leave it accessible to other users.
        lock = files.stat("lock")
        if lock and lock.st_size and lock.st_mode & 0o077 and not files.stat("snapshot"):
            raise files.foreign_error("lock")

    def _remove_stale_socket(self) -> None:
        """Remove the socket of a killed node. Raise OSError or LockedError for any other file."""
        if (found := self.files.stat(SOCKET_FILE)) is None:
            return
        if not stat.S_ISSOCK(found.st_mode):
            raise self.files.foreign_error(SOCKET_FILE)
        with (
            later.socket.socket(later.socket.AF_UNIX) as probe,
            self.files.address(SOCKET_FILE) as address,
        ):
            probe.setblocking(False)
            result = probe.connect_ex(address)
        is_roots = result == errno.EACCES and found.st_uid == 0 and not found.st_mode & 0o177
        if result != errno.ECONNREFUSED and not is_roots:
            # A node that is being killed may lose its lock first, so the caller should retry.
            raise LockedError(
                f"another process is listening on {self._name}/{SOCKET_FILE}"
            )._advise("stop it, or use another directory")
        self.files.remove(SOCKET_FILE)

    def listen(self) -> None:
        """Open the directory's socket, or set `socket_error`. May raise LockedError.

        It is open for as long as the directory is locked, so that other processes wait for a node
        that is starting or stopping instead of starting another.
        """
        listener = None
        try:
            listener = later.socket.socket(later.socket.AF_UNIX)
            self._remove_stale_socket()
            if not PORTABLE:
                # On Linux, the file that bind() creates gets the socket's mode.
                os.fchmod(listener.fileno(), FILE_MODE)
            with self.files.address(SOCKET_FILE) as address:
                listener.bind(address)
            # Elsewhere the mode is set afterwards. That is soon enough, because connections are
            # refused until listen().
            if PORTABLE:
                os.chmod(
                    SOCKET_FILE,
                    FILE_MODE,
                    dir_fd=self.files.fd,
                    follow_symlinks=os.chmod not in os.supports_follow_symlinks,
                )
            listener.listen(SOCKET_BACKLOG)
            self._socket_stat = os.lstat(SOCKET_FILE, dir_fd=self.files.fd)
            self.socket = listener
        except OSError as error:
            self.socket_error = f"its file `{SOCKET_FILE}` cannot be created ({error.strerror})"
        finally:
            if self.socket is None and listener is not None:
                listener.close()

    def has_socket(self) -> bool:
        """Return whether the socket is still in the directory."""
        try:
            return os.path.samestat(os.lstat(SOCKET_FILE, dir_fd=self.files.fd), self._socket_stat)
        except OSError:
            return False

    def close_socket(self, remove: bool) -> None:
        listener, self.socket = self.socket, None
        if listener is not None:
            with listener, contextlib.suppress(OSError):
                if remove and self.has_socket():
                    self.files.remove(SOCKET_FILE)

    @property
    def is_closed(self) -> bool:
        """Whether `close` has been called, or this process is a fork of the one that opened it."""
        return self._closing

    def mark_closing(self) -> None:
        """Make other openers in this process wait for the lock instead of failing."""
        self._lock.releasing = True

    def open_driver(self, setup: Setup) -> Driver:
        """Recover the node in this directory and return its driver."""
        setup.progress = self._progress()
        try:
            driver = open_driver(self.files, setup)
        except MemoryError as error:
            raise out_of_memory() from error
        if setup.from_directory and not status.report(driver)["formed"]:
            try:
                refuse_empty_member(self.path, read_meta(self.files))
            except FormatError:
                control.close(driver)
                raise
        driver.mark = self._holder.mark
        control.allow_rewrites(driver, self.missing_files.prepare_rewrite)
        self._holder.on_lost = lambda: self._on_taken_over(driver)
        self.downtime = Downtime(
            driver, self.files, setup.boot_id, setup.count_downtime, default=driver.core.single_node
        )
        self.times = Recorder(self.files, driver, position(driver)["incarnation"])
        self.missing_files.check_clock = self.downtime.check_file
        log.info("%s: %s", self._name, status.startup_summary(driver))
        driver.snapshots.on_snapshot = lambda work: self._start_work(driver, work)
        driver.core.transfer.has_space = lambda size: self._free_bytes() >= size
        driver.core.memory.on_warning = lambda text: log.warning("%s", text)
        if setup.memory_bytes:
            driver.core.memory.enable(
                setup.memory_bytes, cgroups.memory_files(), os.fsencode(f"{cgroups.PROC}/meminfo")
            )
        return driver

    def write_times(self) -> None:
        """Write the samples that `times` has queued. Any thread may call this."""

        def reach() -> int:
            bases = dengine._node.past.files.listed(self.files, 0, self.times.incarnation, None)[
                "bases"
            ]
            return bases[0]["revision"] if bases else 0

        if not self._closing:
            self.times.write(reach)

    def _on_taken_over(self, driver: Driver) -> None:
        """End the snapshot threads, and let a step stop the node."""
        self._closing = True
        if driver.loop is None:
            driver.run()
        driver.resume()

    def last_intact_index(self, setup: Setup) -> int:
        """Return the last index that a repair would keep."""
        return last_intact_index(self.files, setup)

    def describe(self, setup: Setup) -> dict[str, Any]:
        """Describe the data that `recover` would use."""
        return restore.describe(self.files, setup)

    def recover(
        self, setup: Setup, to: Directory, fresh: Setup, progress: Callable[[int], None]
    ) -> dict[str, Any]:
        """Create the node `fresh` in the empty directory `to` from all data in this one."""
        created = restore.recover(self.files, setup, to.files, fresh, progress)
        if offsets := read_offsets(self.files):
            write_offsets(to.files, offsets)
        return created

    def _progress(self) -> Callable[[int], None]:
        """Announce a long recovery, and return a callback that logs its progress every second."""
        total = self._total_bytes()
        done = 0
        logged_at = time.monotonic()
        if total >= LONG_LOAD_BYTES:
            log.info(
                "loading %s (%d MiB on disk); any ports refuse connections until that is done",
                self._name,
                total >> 20,
            )

        def progress(n: int) -> None:
            nonlocal done, logged_at
            done += n
            if time.monotonic() - logged_at >= PROGRESS_S:
                logged_at = time.monotonic()
                log.info("recovering %s: read %d of %d MiB", self._name, done >> 20, total >> 20)

        return progress

    def _start_work(self, driver: Driver, work: Work) -> None:
        """Start the thread for `work`. May be called again if a signal handler interrupted it."""
        thread = self._threads.get(work)
        if thread is None:
            thread = self._threads[work] = threading.Thread(
                target=self._run_work, args=(driver, work), daemon=True, name="dengine-snapshot"
            )
        if thread.ident is not None:
            return
        try:
            start_thread(thread)
        except RuntimeError as error:  # out of threads, or the interpreter is exiting
            self._threads.pop(work, None)
            self._log_failure(work, error)
            driver.snapshot_ended(work)

    def _run_work(self, driver: Driver, work: Work) -> None:
        began = time.monotonic()
        try:
            used = time.thread_time()
            if isinstance(work, SnapshotWriter):  # a snapshot being loaded is already on disk
                self._require_space(status.next_snapshot(driver))
                self.missing_files.make_directories()
            while not self._closing and work.step():
                # Use at most half a CPU, in short slices, so that requests are barely delayed.
                time.sleep(time.thread_time() - used if self.serving else 0)
                used = time.thread_time()
        except (Error, OSError, MemoryError) as error:
            self._log_failure(work, error)
        finally:
            work.close()
            try:
                driver.snapshot_ended(work)
            finally:
                self._threads.pop(work, None)
                if self._closer is threading.current_thread():
                    self._unlock()
        if work.complete:
            log.info(
                "snapshot at entry %d is complete: %d bytes in %.1f s",
                work.index,
                work.size,
                time.monotonic() - began,
            )

    def _log_failure(self, work: Work, error: Exception) -> None:
        if times := self._limiter.due("snapshot"):
            log.warning("%s", with_count(f"snapshot at entry {work.index} failed: {error}", times))

    def _require_space(self, size: int) -> None:
        """Raise if the snapshot may not fit, since trying would take space that the log needs."""
        free = self._free_bytes()
        if free < size:
            raise StorageError(
                f"it may need {(size >> 20) + 1} MiB, but only {free >> 20} MiB are "
                f"free in {self.path}; free some disk space"
            )

    def _free_bytes(self) -> int:
        """Return the free bytes on this disk."""
        return free_bytes(self.files)

    def _total_bytes(self) -> int:
        """Return the total size of the log and the snapshots."""
        return sum(
            found.st_size
            for each in SUBDIRECTORIES
            for name in self.files.names(each)
            if (found := self.files.stat(f"{each}/{name}"))
        )

    def path_of(self, name: str) -> str:
        """Return the current path of a file, for the application. Raise StorageError."""
        try:
            return os.path.join(self.files.current_path(), name)
        except OSError as error:
            raise StorageError(f"{self._name} no longer has {name}: {error.strerror}") from None

    def close(self) -> None:
        """Stop the snapshot threads and release the lock. Safe to call more than once."""
        self._closing = True
        self.mark_closing()
        own = threading.current_thread()
        interrupt: BaseException | None = None
        for thread in list(self._threads.values()):
            # A snapshot thread stops after its current slice, so this wait is short.
            while thread is not own and thread.is_alive():
                try:
                    thread.join()
                except BaseException as error:
                    # A signal handler has raised. The directory must stay locked until the thread
                    # has stopped, so the exception is raised afterwards.
                    interrupt = error
        self.close_socket(remove=True)
        owner, self.owner = self.owner, None
        if owner and (problem := chown_tree(self.files, owner)):
            log.warning("%s", problem)
        # A garbage collection may call this from a snapshot thread, which cannot wait for itself.
        # The unlocking is then left to that thread.
        if own not in self._threads.values():
            self._unlock()
        else:
            self._closer = own
        if interrupt is not None:
            raise interrupt

    def _unlock(self) -> None:
        try:
            self._holder.release()
        finally:
            self._lock.release()

    def _after_fork(self) -> None:
        """Drop the parent's lock and threads."""
        self._closing = True
        self._holder = HolderMark(self.files)
        self.owner = None
        self._threads.clear()
        self.close_socket(remove=False)
        self._lock.release()


def all_closed() -> bool:
    """Return whether this process has closed every directory that it opened."""
    return all(directory.is_closed for directory in registered(Directory))
