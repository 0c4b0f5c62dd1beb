"""The data directory of a node: what lies in it, and which identity it has.

    DIR/lock    held while a process has the directory open, see lock.py
    DIR/meta    identity and hard state, see _core/disk/hard_state.pxd
    DIR/log/    segments, see _core/disk/segments.pxd
    DIR/snapshot/   see _core/snapshot/file.pxd

It decides what is opened in which order, and runs the thread that writes snapshots; it knows no
bytes of the files.
"""
from __future__ import annotations

import contextlib
import logging
import os
import resource
import secrets
import threading
import time
import uuid
import weakref
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from dengine._core.base.digest import hashed
from dengine._core.base.kernel import free_bytes
from dengine._core.calls.machines import has_locks, level, get_machine_log
from dengine._core.node import control, restore, status
from dengine._core.node.open import open_turn, what_is_left
from dengine._core.node.status import HIGHEST_LEVEL
from dengine._core.snapshot.file import SnapshotWriter, snapshot_name
from dengine._system.dirlock import Lock, make_durably, shown, sync_directory, unusable
from dengine._system.logs import Seldom, counted
from dengine.config._schema import FOLLOWER
from dengine.errors import Error, StorageError, out_of_memory

if TYPE_CHECKING:
    from collections.abc import Callable

    from dengine._core.base.interfaces import Work
    from dengine._core.node.driver import Turn
    from dengine.config import Config

log = logging.getLogger("dengine.storage")

PROGRESS_S = 1.0  # between two lines about a long recovery
MMAP = ("Never", "Auto", "Always")  # in the order of the core's MapMode
FILES = 1 << 16  # open at once: connections of clients
_used: weakref.WeakSet[Directory] = weakref.WeakSet()


def random_id() -> int:
    """A random 63-bit id, never 0."""
    return secrets.randbits(63) | 1


@dataclass(kw_only=True)
class Setup:
    """What the core is told when it opens a directory. Times are in the unit of their names."""

    node: int
    members: list[tuple[int, bytes]]
    cluster: int
    cluster_named: bool  # the id follows from the configuration, so the directory must agree
    strategy: int
    threshold: int
    interval_us: int
    max_unflushed_us: int
    segment_bytes: int
    snapshot_entries: int
    snapshot_bytes: int
    snapshot_keep_bytes: int
    promise_ms: int
    timeout_ms: int
    heartbeat_ms: int
    lease_ms: int
    waiting_writes: int
    waiting_reads: int
    waiting_bytes: int
    idempotency_retention_ms: int
    mmap: int = 1  # a position in MMAP
    first_level: int = HIGHEST_LEVEL  # of a cluster that this node forms, if all members know it
    history_bytes: int = 0  # 0: no history is kept, and nobody can watch
    boot_id: bytes  # 16 bytes that change whenever a page cache is lost
    progress: Callable[[int], None] | None = None  # told bytes as recovery reads them
    from_directory: bool = False  # identity and promise are those that lie in the directory
    joins: bool = False  # an empty directory waits for a cluster that takes it in
    repair: bool = False  # a node alone goes on with what is left of it
    seed: int = field(default_factory=random_id)
    incarnation: int = field(default_factory=random_id)
    nonce: int = field(default_factory=random_id)


def cluster_id(name: str, ids: list[int]) -> int:
    """The id of a cluster of several voters: a hash of its name and its first members."""
    text = f"{name}\0{sorted(ids)}".encode()
    return int.from_bytes(hashed(text, 8), "little")


def setup_of(config: Config, *, from_directory: bool = False, to_join: int = 0) -> Setup:
    """The Setup that a configuration asks for, or one of a directory alone (`config.single`), or of
    an empty directory that is `to_join` the cluster of that id."""
    cluster, raft = config.cluster, config.raft
    first = [m for m in cluster.initial_cluster if m.role == FOLLOWER]
    ids = [m.id for m in first]
    joins = cluster.node_id not in ids
    batch = raft.persistence.batch
    return Setup(
        node=cluster.node_id,
        members=[(m.id, m.address.encode()) for m in cluster.initial_cluster
                 if m in first or m.id == cluster.node_id],
        cluster=to_join or (cluster_id(cluster.name, ids) if len(ids) > 1 else random_id()),
        cluster_named=len(ids) > 1 and not joins,  # who joins was told it by the cluster
        strategy=0 if raft.persistence.strategy == "DiskFirst" else 1,
        threshold=batch.threshold if batch else 1,
        interval_us=batch.interval_ms * 1000 if batch else 0,
        max_unflushed_us=raft.persistence.max_unflushed_ms * 1000,
        segment_bytes=config.log.segment_bytes,
        snapshot_entries=raft.snapshot.entries,
        snapshot_bytes=raft.snapshot.bytes,
        snapshot_keep_bytes=raft.snapshot.keep_bytes,
        promise_ms=raft.election.election_timeout_min_ms,
        timeout_ms=raft.election.election_timeout_max_ms,
        heartbeat_ms=raft.replication.heartbeat_ms,
        lease_ms=raft.read_consistency.lease_duration_ms,
        waiting_writes=config.limits.waiting_writes,
        waiting_reads=config.limits.waiting_reads,
        waiting_bytes=config.limits.waiting_bytes,
        idempotency_retention_ms=config.http.idempotency_retention_ms,
        mmap=MMAP.index(config.log.mmap),
        history_bytes=config.watch.history_bytes,
        boot_id=kernel_boot_id(),
        from_directory=from_directory,
        joins=joins,
    )


def has_node(directory: str) -> bool:
    """Was a node ever started in it?"""
    return os.path.lexists(os.path.join(directory, "meta"))


def kernel_boot_id() -> bytes:
    """Of the running kernel. Where it tells none, random: each start is then after a boot."""
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            return uuid.UUID(file.read().strip()).bytes
    except (OSError, ValueError):
        return secrets.token_bytes(16)


def allow_files() -> None:
    """For a process that is a node and nothing else: it may open FILES, or as many as its hard
    limit says. The log of a store needs no such thing, see _core/base/files.h."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = FILES if hard == resource.RLIM_INFINITY else min(hard, FILES)
    if soft != resource.RLIM_INFINITY and soft < most:
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))


class Directory:
    """An open and locked data directory. Raises LockedError, StorageError."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = os.path.abspath(os.fspath(path))
        self._name = shown(self.path)
        self._lock = Lock(self.path)
        self._closing = False
        self._seldom = Seldom()
        self._threads: dict[Work, threading.Thread] = {}
        _used.add(self)
        try:
            make_durably(self.path)
            self._lock.acquire()
            make_durably(os.path.join(self.path, "log"))
            make_durably(os.path.join(self.path, "snapshot"))
            with contextlib.suppress(PermissionError):  # one that may only be passed through
                sync_directory(os.path.dirname(self.path))  # an earlier start may have died between
            sync_directory(self.path)
        except OSError as error:
            self.close()
            raise unusable(self.path, error) from None
        except BaseException:  # of a signal: nobody has this to close it
            self.close()
            raise

    def give_up(self) -> None:
        """It is about to be closed: who asks for it in this process waits, and is not refused."""
        self._lock.given_up = True

    def open_turn(self, setup: Setup) -> Turn:
        """The recovered core of the node in this directory. Raises the errors of recovery."""
        names, snapshots = self._names()
        has_meta = os.path.lexists(os.path.join(self.path, "meta"))
        setup.progress = self._progress()
        try:
            turn = open_turn(os.fsencode(self.path), has_meta, names, snapshots, setup)
        except MemoryError as error:
            raise out_of_memory() from error
        log.info("%s: %s", self._name, status.found(turn))
        turn.snapshots.on_snapshot = lambda work: self._begin(turn, work)
        turn.core.transfer.has_space = lambda size: self._free() >= size + status.spare(turn)
        return turn

    def left(self, setup: Setup) -> int:
        """The last entry that a repair would leave."""
        return what_is_left(os.fsencode(self.path), *self._names(), setup)

    def holds(self, setup: Setup) -> dict[str, Any]:
        """What `recover` would go on from."""
        return restore.holds(os.fsencode(self.path), *self._names(), setup)

    def recover(self, setup: Setup, to: Directory, fresh: Setup,
                progress: Callable[[int], None]) -> dict[str, Any]:
        """Makes the node of `fresh` in the empty directory `to` of all that this one holds."""
        return restore.recover(os.fsencode(self.path), *self._names(), setup,
                               os.fsencode(to.path), fresh, progress)

    def _names(self) -> tuple[list[str], list[str]]:
        """Of the files in log/ and in snapshot/."""
        return (sorted(os.listdir(os.path.join(self.path, "log"))),
                sorted(os.listdir(os.path.join(self.path, "snapshot"))))

    def _progress(self) -> Callable[[int], None]:
        """Says each second how much of the files is read: a start that takes longer says why."""
        total, done, told = self._bytes(), 0, time.monotonic()

        def progress(n: int) -> None:
            nonlocal done, told
            done += n
            if time.monotonic() - told >= PROGRESS_S:
                told = time.monotonic()
                log.info("%s is recovered: %d of %d MiB are read", self._name, done >> 20,
                         total >> 20)

        return progress

    def _begin(self, turn: Turn, work: Work) -> None:
        """Called again, perhaps, where the handler of a signal raised in it."""
        thread = self._threads.get(work)
        if thread is None:
            thread = self._threads[work] = threading.Thread(
                target=self._do, args=(turn, work), daemon=True, name="dengine-snapshot")
        if thread.ident is not None:
            return
        try:
            thread.start()
        except RuntimeError as error:  # no more threads, or the interpreter ends: the node goes on
            self._threads.pop(work, None)
            self._came_to_nothing(work, error)
            turn.snapshot_ended(work)

    def _do(self, turn: Turn, work: Work) -> None:
        began = time.monotonic()
        try:
            used = time.thread_time()
            if isinstance(work, SnapshotWriter):  # the other kind is on the disk already
                self._look_for_room(status.next_snapshot(turn))
            while not self._closing and work.step():
                # Half of one processor at most, a step at a time: whoever serves waits for no more.
                time.sleep(time.thread_time() - used)
                used = time.thread_time()
        except (Error, OSError, MemoryError) as error:
            self._came_to_nothing(work, error)
        finally:
            work.close()
            try:
                turn.snapshot_ended(work)
            finally:
                self._threads.pop(work, None)
                if self._closing and not self._threads:
                    self._lock.release()
        if work.complete:
            log.info("a snapshot of entry %d is complete: %d bytes in %.1f s", work.index,
                     work.size, time.monotonic() - began)

    def _came_to_nothing(self, work: Work, error: Exception) -> None:
        if times := self._seldom.due("snapshot"):
            log.warning("%s", counted(
                f"a snapshot of entry {work.index} came to nothing: {error}", times))

    def _look_for_room(self, size: int) -> None:
        """One that does not fit would only take, for a while, what the log needs."""
        free = self._free()
        if free < size:
            raise StorageError(f"it may need {(size >> 20) + 1} MiB, and {free >> 20} MiB are free "
                               f"in {self.path}; make room")

    def _free(self) -> int:
        """Bytes that this disk has left."""
        return free_bytes(os.fsencode(self.path))

    def _bytes(self) -> int:
        """Of log and snapshots."""
        total = 0
        for name in ("log", "snapshot"):
            for entry in os.scandir(os.path.join(self.path, name)):
                with contextlib.suppress(FileNotFoundError):  # it went meanwhile
                    total += entry.stat(follow_symlinks=False).st_size
        return total

    def newest_snapshot(self, turn: Turn) -> str:
        """Its path; "": there is none."""
        index = status.report(turn)["snapshot"]
        return os.path.join(self.path, "snapshot", snapshot_name(index)) if index else ""

    def close(self) -> None:
        """Ends what is written beside the log, then unlocks; may be called again."""
        self._closing = True
        self.give_up()
        own = threading.current_thread()
        interrupt: BaseException | None = None
        for thread in list(self._threads.values()):
            while thread is not own and thread.is_alive():  # its next step is its last
                try:
                    thread.join()
                except BaseException as error:  # of a signal; nobody may open what is written to
                    interrupt = error
        if own not in self._threads.values():  # a forgotten one may be collected in its own thread
            self._lock.release()
        if interrupt is not None:
            raise interrupt

    def forked(self) -> None:
        """In the child: the lock and the threads are the parent's."""
        self._closing = True
        self._threads.clear()
        self._lock.release()


class Saving:
    """A snapshot of all that is applied now, asked of a node whose turns somebody else runs."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._failed = self._failures()
        self._target = control.ask_snapshot(turn)

    def _failures(self) -> int:
        return int(status.report(self._turn)["counters"]["snapshots_failed"])

    def done(self) -> bool:
        """To be asked after a turn. Raises StorageError where it came to nothing."""
        if status.report(self._turn)["snapshot"] >= self._target:
            return True
        if self._turn.core.failed is not None or self._failures() > self._failed:
            raise StorageError("a snapshot could not be written, the log says why: nothing else "
                               "changed; make room or mend the disk")
        return False


def _after_fork() -> None:
    for directory in list(_used):
        directory.forked()


os.register_at_fork(after_in_child=_after_fork)


def waiting_fixes(turn: Turn) -> str:
    """Returns a warning if locks or state machines are used below cluster level 3."""
    if level(turn) >= 3 or not (get_machine_log(turn).count or has_locks(turn)):
        return ""
    return (f"the data is at cluster level {level(turn)}, where ordinary writes can break a lock "
            "and a failed command of a state machine can be replayed as a success; run `dengine "
            "upgrade` once every node has this version")
