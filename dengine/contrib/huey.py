"""A huey storage with priorities, a schedule and results. Tasks run at least once.

    huey = DengineHuey("app", url="./data")

A consumer claims a task by moving its ID from the queue to its own lease, and deletes the task
after running it. If the lease ends first, another consumer moves the ID back. Under huey/NAME/:

    tasks/ID            a task. IDs sort by priority and time
    queue/ID            it is waiting
    claimed/LEASE/ID    it is running
    consumers/LEASE     attached to that lease
    schedule/DUE...     a task for later
    data/KEY            a deadline, and a result or flag
    counters/KEY

A full store accepts only deletes. A consumer then claims a task by just deleting its ID from the
queue. Once there is space again, tasks that are neither waiting nor claimed return to the queue.
"""

from __future__ import annotations

import logging
import os
import struct
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from huey import __version__ as huey_version
from huey.api import Huey, Task
from huey.constants import EmptyData
from huey.exceptions import ConfigurationError
from huey.storage import BaseStorage, MemoryStorage

from dengine._api.leases.threads import Lease
from dengine._api.many import Progress
from dengine._connect import Url
from dengine._model.arguments import MAX_KEYS, as_bytes
from dengine._model.interrupts import ignoring_watch_timeout
from dengine._model.outcomes import Operations
from dengine._system.fork_hooks import check_fork, register
from dengine._system.reasons import traceback_of
from dengine._system.unpatched import datetime
from dengine.contrib._backend import Backend, segment, sortable
from dengine.errors import (
    CompactedError,
    ConfigError,
    ConflictError,
    Error,
    NoMemoryError,
    NoSpaceError,
    UnavailableError,
)

if TYPE_CHECKING:
    from huey.utils import ChordConfig

if not hasattr(BaseStorage, "reserve"):
    raise ImportError("dengine needs huey 3.5.5 or later, as older consumers lose tasks in a crash")

log = logging.getLogger("dengine.contrib")
EXPECTS_RETRIES = len(MemoryStorage("").reserve()) > 2  # a third result, as of huey 3.6.3
FULL = NoSpaceError, NoMemoryError
DEADLINE = struct.Struct(">d")
FOREVER = DEADLINE.pack(inf)
RECOVERY_INTERVAL_S = 1.0
SWEEP_INTERVAL_S = 10.0  # between searches for tasks that were claimed in a full store
MAX_UNRECORDED = 16  # such claims of one process; a task whose result does not fit runs in vain
CHORD_TTL_S = 86400  # how long a finished chord ignores repeated runs of its tasks
MAX_CHORD = MAX_KEYS // 2  # results that the transaction which ends a chord deletes
SCHEDULE_BATCH = 1000
RECOVERY_BATCH = 100
ID_BYTES = 48
NO_PRIORITY = sortable(0).encode()
MIN_CANDIDATES = 4
MAX_CANDIDATES = 64
Key = str | bytes
T = TypeVar("T")


class Move(NamedTuple):
    """What an `enqueue` includes in its transaction, to remove the task from where it was."""

    compare: Operations
    then: Operations


_move: ContextVar[Move | None] = ContextVar("move", default=None)


class DengineStorage(Backend, BaseStorage):
    """The queue, schedule and results of one huey.

    Args:
        name: Each name has separate tasks and results. The default is "huey".
        url: The directory or cluster, as for `dengine.connect`.
        claim_ttl: How long the tasks of a dead consumer wait before they run again, 10 s by
            default.
        read_timeout: An idle worker waits on a watch, and checks this often whether it should stop,
            every second by default.
    """

    blocking = True

    def __init__(
        self, name: str = "huey", *, url: Url, claim_ttl: float = 10, read_timeout: float = 1
    ) -> None:
        BaseStorage.__init__(self, name)
        try:
            Backend.__init__(self, url)
        except ConfigError as error:
            raise ConfigurationError(str(error)) from None
        self.claim_ttl = claim_ttl
        self.read_timeout = read_timeout
        prefix = f"huey/{segment(name)}".encode()
        self._tasks = prefix + b"tasks/"
        self._queue = prefix + b"queue/"
        self._claimed = prefix + b"claimed/"
        self._consumers = prefix + b"consumers/"
        self._schedule = prefix + b"schedule/"
        self._data = prefix + b"data/"
        self._counters = prefix + b"counters/"
        self._candidates = MIN_CANDIDATES  # how many IDs a claim offers
        self._last_ns = 0
        self._recover_at = 0.0
        self._sweep_at = 0.0
        self._unrecorded: set[bytes] = set()  # the receipts of claims in a full store
        self._consumer = Consumer(self)

    def close(self) -> None:
        """Give up this process's claims, so that its unfinished tasks run again, and disconnect."""
        self._consumer.release()
        self.disconnect()

    def _unique(self) -> bytes:
        """Return a key suffix that sorts by time, even if the wall clock is set back."""
        self._last_ns = now = max(time.time_ns(), self._last_ns + 1)
        return b"%016x%b" % (now, os.urandom(8).hex().encode())

    # ------------------------------------------------------------------------------------- queue
    def enqueue(self, data: bytes, priority: float | None = None) -> None:
        id = (sortable(-priority).encode() if priority else NO_PRIORITY) + self._unique()
        then = [
            {"put": {"key": self._tasks + id, "value": data}},
            {"put": {"key": self._queue + id, "value": b""}},
        ]
        if (move := _move.get()) is None:
            self._current_store.txn([], then)
        else:
            self._current_store.txn(move.compare, [*move.then, *then])

    def dequeue(self) -> bytes | None:
        data, _ = self._pop(self._queue, self._tasks)
        return data

    def _pop(self, *prefixes: bytes) -> tuple[bytes | None, bytes | None]:
        """Delete the first waiting task's keys under the prefixes. Return it and its queue key."""
        while items := self._latest.scan(self._queue, limit=1).items:
            key, _ = items[0]
            id = key[-ID_BYTES:]
            data = self._latest.get(self._tasks + id)
            deletes = [{"delete": {"key": prefix + id}} for prefix in prefixes]
            outcome = self._current_store.txn([{"key": key, "exists": True}], deletes)
            if outcome.succeeded and data is not None:
                return data, key
        return None, None

    def reserve(self) -> tuple[bytes | None, ...]:
        """Claim the next task, waiting up to `read_timeout` for one."""
        data, receipt = self._reserve()
        return (data, receipt, None) if EXPECTS_RETRIES else (data, receipt)

    def _reserve(self) -> tuple[bytes | None, bytes | None]:
        if time.monotonic() >= self._recover_at:
            self._recover_at = time.monotonic() + RECOVERY_INTERVAL_S
            with suppress(*FULL):
                self._recover()
                self._sweep()
        end = time.monotonic() + self.read_timeout
        while keys := self._wait_for_keys(end):
            try:
                if (claim := self._claim(keys)) is not None:
                    self._unrecorded.clear()
                    return claim
            except FULL:
                if len(self._unrecorded) >= MAX_UNRECORDED:
                    raise
                data, receipt = self._pop(self._queue)
                if receipt is not None:
                    self._unrecorded.add(receipt)
                return data, receipt
            except Error:
                self._consumer.release()  # a task may have been claimed
                raise
        return None, None

    def _wait_for_keys(self, end: float) -> list[bytes]:
        while (
            not (page := self._latest.scan(self._queue, limit=self._candidates)).items
            and (left := end - time.monotonic()) > 0
        ):
            with (
                ignoring_watch_timeout(CompactedError),
                self._current_store.watch(
                    prefix=self._queue, since=page.revision, timeout=left
                ) as watch,
            ):
                next(watch, None)
        return [key for key, _ in page.items]

    def _claim(self, keys: list[bytes]) -> tuple[bytes, bytes] | None:
        """Claim whichever of the keys is now first in the queue.

        Offering several keys lets competing workers succeed together. Their number adapts.
        """
        lease = self._consumer.lease_id()
        attempt = os.urandom(8)
        claimed = b"%b%b/" % (self._claimed, lease)
        outcome = self._current_store.txn(
            [{"key": self._consumers + lease, "exists": True}],
            [
                {
                    "txn": {
                        "compare": [
                            {"start": self._queue, "end": key, "exists": False},
                            {"key": key, "exists": True},
                        ],
                        "then": [
                            {"get": {"key": self._tasks + key[-ID_BYTES:]}},
                            {"delete": {"key": key}},
                            {"put": {"key": claimed + key[-ID_BYTES:], "value": attempt}},
                        ],
                    }
                }
                for key in keys
            ],
        )
        if not outcome.succeeded:
            self._consumer.release()  # the lease has ended, or its key was deleted
            return None
        if outcome.results is None:  # of a deduplicated retry
            won = [
                (key, self._latest.get(self._tasks + key[-ID_BYTES:]))
                for key, value in self._latest.items(claimed)
                if value == attempt
            ]
        else:
            won = []
            taken = len(keys)
            for position, branch in enumerate(outcome.results):
                if branch.succeeded:
                    won = [(keys[position], branch.results[0])]
                    taken = position
                    break
            self._candidates = min(
                max(2 * taken, self._candidates - 1, MIN_CANDIDATES), MAX_CANDIDATES
            )
        for key, data in won:
            if data is not None:
                return data, claimed + key[-ID_BYTES:]
            self.ack(claimed + key[-ID_BYTES:])  # it was flushed, or finished by another consumer
        return None

    def ack(self, receipt: bytes) -> None:
        """Delete a task, even if our claim was lost: every run of it might lose its claim."""
        id = receipt[-ID_BYTES:]
        self._unrecorded.discard(receipt)
        try:
            with self._current_store.batch() as batch:
                for key in (receipt, self._queue + id, self._tasks + id):
                    del batch[key]
        except Error:
            self._consumer.release()  # or the task would stay claimed until this process ends
            raise

    def _recover(self) -> None:
        """Move the tasks of dead consumers back to their place in the queue."""
        prefixes: set[bytes] = set()  # one for each consumer, which may have thousands of claims
        start = b""
        while items := self._latest.scan(self._claimed, start, limit=RECOVERY_BATCH).items:
            prefixes.update(key[:-ID_BYTES] for key, _ in items)
            start = max(prefixes) + b"\xff"
        for claims in prefixes:
            consumer = self._consumers + claims[len(self._claimed) : -1]
            if self._latest.get(consumer) is not None:
                continue
            for key in list(self._latest.keys(claims)):
                self._current_store.txn(
                    [{"key": key, "exists": True}, {"key": consumer, "exists": False}],
                    [
                        {"delete": {"key": key}},
                        {"put": {"key": self._queue + key[-ID_BYTES:], "value": b""}},
                    ],
                )

    def _sweep(self) -> None:
        """Move the tasks that were claimed in a full store, and not finished, back to the queue."""
        if time.monotonic() < self._sweep_at:
            return
        self._sweep_at = time.monotonic() + SWEEP_INTERVAL_S
        counts = self._current_store.txn(
            (),
            [{"count": {"prefix": prefix}} for prefix in (self._tasks, self._queue, self._claimed)],
        ).results
        if not counts:
            return
        tasks, waiting, claimed = counts
        if tasks > waiting + claimed:
            ids = {key[-ID_BYTES:] for key in self._latest.keys(self._tasks)}
            for prefix in (self._queue, self._claimed):  # in the order in which tasks move
                ids.difference_update(key[-ID_BYTES:] for key in self._latest.keys(prefix))
            for id in ids:
                self._current_store.txn(
                    [{"key": self._tasks + id, "exists": True}],
                    [{"put": {"key": self._queue + id, "value": b""}}],
                )

    def queue_size(self) -> int:
        return int(self._latest.count(self._queue))

    def enqueued_items(self, limit: int | None = None) -> list[bytes]:
        keys = list(self._latest.keys(self._queue, limit=limit or None))
        found = (self._latest.get(self._tasks + key[-ID_BYTES:]) for key in keys)
        return [data for data in found if data is not None]

    def flush_queue(self) -> None:
        self._flush(self._queue, self._claimed, self._tasks)

    def flush_all(self) -> None:
        self._flush(
            self._queue, self._claimed, self._tasks, self._schedule, self._data, self._counters
        )

    def _flush(self, *prefixes: bytes) -> None:
        with Progress("deleted") as progress:
            for prefix in prefixes:
                progress.count += self._current_store.delete_range(prefix)

    # ---------------------------------------------------------------------------------- schedule
    def add_to_schedule(self, data: bytes, ts: datetime) -> None:
        self._current_store.put(self._schedule + due(ts) + self._unique(), data)

    def due_items(self, ts: datetime) -> list[tuple[bytes, bytes]]:
        """Return the keys and messages of the due tasks, leaving them in the schedule."""
        return list(self._latest.items(self._schedule, end=self._schedule + due(ts) + b"~"))

    def read_schedule(self, ts: datetime) -> list[bytes]:
        tasks: list[bytes] = []
        end = self._schedule + due(ts) + b"~"
        try:
            while items := self._latest.scan(self._schedule, end=end, limit=SCHEDULE_BATCH).items:
                if self._current_store.txn(
                    [{"key": key, "exists": True} for key, _ in items],
                    [{"delete": {"key": key}} for key, _ in items],
                ).succeeded:
                    tasks += [data for _, data in items]
        except Error:
            if not tasks:  # otherwise return them, as they are no longer in the store
                raise
        return tasks

    def schedule_size(self) -> int:
        return int(self._latest.count(self._schedule))

    def scheduled_items(self, limit: int | None = None) -> list[bytes]:
        return list(self._latest.values(self._schedule, limit=limit or None))

    def flush_schedule(self) -> None:
        self._current_store.delete_range(self._schedule)

    # ----------------------------------------------------------------------------------- results
    def put_data(self, key: Key, value: bytes, is_result: bool = False) -> None:
        self._current_store.put(self._data + as_bytes(key), FOREVER + as_bytes(value))

    def put_if_empty(self, key: Key, value: bytes, ttl: float | None = None) -> bool:
        name = self._data + as_bytes(key)
        while (entry := self._latest.entry(name)) is None or unpack(entry.value) is EmptyData:
            deadline = FOREVER if ttl is None else DEADLINE.pack(time.time() + ttl)
            with suppress(ConflictError):
                self._current_store.put(
                    name,
                    deadline + as_bytes(value),
                    ttl=ttl,
                    if_revision=0 if entry is None else entry.mod_revision,
                )
                return True
        return False

    def peek_data(self, key: Key) -> Any:
        return unpack(self._latest.get(self._data + as_bytes(key)))

    def peek_many(self, keys: Iterable[Key]) -> dict[Key, bytes]:
        names = list(keys)
        values = []
        for start in range(0, len(names), MAX_KEYS):
            values += self._current_store.get_many(
                [self._data + as_bytes(key) for key in names[start : start + MAX_KEYS]]
            )
        return {
            key: value
            for key, value in zip(names, map(unpack, values), strict=True)
            if value is not EmptyData
        }

    def pop_data(self, key: Key) -> Any:
        name = self._data + as_bytes(key)
        while (
            self._latest.get(name) is not None and (entry := self._latest.entry(name)) is not None
        ):
            with suppress(ConflictError):
                self._current_store.delete(name, if_revision=entry.mod_revision)
                return unpack(entry.value)
        return EmptyData

    def has_data_for_key(self, key: Key) -> bool:
        return self.peek_data(key) is not EmptyData

    def wait_result(
        self, key: Key, timeout: float | None = None, backoff: float = 1.15, max_delay: float = 1.0
    ) -> bool:
        if timeout is None or (timeout == 0 and huey_version != "3.5.5"):  # as huey's own storages
            timeout = inf
        end = time.monotonic() + timeout
        while not self.has_data_for_key(key):
            if (left := end - time.monotonic()) <= 0:
                return False
            with (
                ignoring_watch_timeout(CompactedError),
                self._current_store.watch(
                    self._data + as_bytes(key), timeout=min(left, 60)
                ) as watch,
            ):
                if not self.has_data_for_key(key):  # it may have arrived before the watch began
                    next(watch, None)
        return True

    def result_store_size(self) -> int:
        return int(self._latest.count(self._data))

    def result_items(self) -> dict[str, bytes]:
        return {
            key[len(self._data) :].decode(errors="backslashreplace"): value
            for key, data in self._latest.items(self._data)
            if (value := unpack(data)) is not EmptyData
        }

    def flush_results(self) -> None:
        self._current_store.delete_range(self._data)

    # ---------------------------------------------------------------------------------- counters
    def incr(self, key: Key, amount: int = 1) -> int:
        return self._current_store.add(self._counters + as_bytes(key), amount)

    def delete_counter(self, key: Key) -> None:
        self._current_store.delete(self._counters + as_bytes(key))

    def flush_counters(self) -> None:
        self._current_store.delete_range(self._counters)

    # ------------------------------------------------------------------------------------ chords
    def join_chord(
        self, id: str, size: int, index: int, result: bytes
    ) -> tuple[list[bytes], Move] | None:
        """Record a task's result once. For the last task, return all, and what ends the chord.

        The keys are huey's own, as in the unfinished chords that 0.3 has stored.
        """
        name = f"chord:{id}".encode()
        prefix = self._data + name + b":"
        counter = self._counters + name
        own = b"%b%d" % (prefix, index)
        ended = counter + b":ended"
        while self._latest.get(ended) is None:
            results = []
            for other in reversed(range(size)):  # usually the last one is still missing
                key = b"%b%d" % (prefix, other)
                if (found := result if key == own else unpack(self._latest.get(key))) is EmptyData:
                    break
                results.append(found)
            else:
                deletes = [{"delete_range": {"prefix": prefix}}] if size <= MAX_CHORD else []
                return results[::-1], Move(
                    [{"key": ended, "exists": False}],
                    [
                        *deletes,
                        {"delete": {"key": counter}},
                        {"put": {"key": ended, "value": b"1", "ttl": CHORD_TTL_S}},
                    ],
                )
            if self._latest.get(own) is not None:  # an earlier run has recorded it
                break
            outcome = self._current_store.txn(
                [{"key": each, "exists": False} for each in (own, key, ended)],
                [
                    {"put": {"key": own, "value": FOREVER + result}},
                    {"add": {"key": counter, "n": 1}},
                ],
            )
            if outcome.succeeded:
                break
        return None

    def _delete_chord_results(self, id: str) -> None:
        """Delete the results of a chord that has too many for the transaction which ends it."""
        self._current_store.delete_range(self._data + f"chord:{id}:".encode())


class DengineHuey(Huey):
    """A Huey that takes the arguments of DengineStorage, such as `url`.

    A due task stays in the schedule until `enqueue` moves it to the queue in one transaction. Huey
    itself removes it first, and loses it if `enqueue` fails. The same goes for the end of a chord.
    """

    storage_class = DengineStorage
    _unreadable: frozenset[bytes] = frozenset()  # keys in the schedule, left for other consumers

    def read_schedule(self, timestamp: datetime | None = None) -> list[Task]:
        if not isinstance(self.storage, DengineStorage):  # immediate mode
            return list(super().read_schedule(timestamp))
        tasks = []
        unreadable = []
        for key, data in self.storage.due_items(timestamp or self._get_timestamp()):
            try:
                task = self.deserialize_task(data)
            except Exception as error:
                unreadable.append(key)
                if key not in self._unreadable:
                    log.error(
                        "skipping the scheduled task %r, which cannot be loaded\n%s",
                        key,
                        traceback_of(error),
                    )
            else:
                task.dengine_move = Move([{"key": key, "exists": True}], [{"delete": {"key": key}}])
                tasks.append(task)
        self._unreadable = frozenset(unreadable)
        return tasks

    def enqueue(self, task: Task) -> Any:
        move = getattr(task, "dengine_move", None)
        token = _move.set(move)
        try:
            result = super().enqueue(task)
        finally:
            _move.reset(token)
        if move is not None:  # kept until now, so that a retry also moves the task
            del task.dengine_move
        return result

    def execute(self, task: Task, timestamp: datetime | None = None) -> Any:
        if task.receipt is None:
            return super().execute(task, timestamp)
        task.execute = partial(without_exit, task.execute)
        try:
            return super().execute(task, timestamp)
        except (NoSpaceError, UnavailableError):  # its result or retry could not be stored
            self.storage._consumer.release()  # so that it runs again
            raise
        finally:
            del task.execute

    def _check_chord(self, cc: ChordConfig, value: object) -> None:
        """Huey counts finished runs, so a task that runs twice would end its chord early."""
        if self.immediate:
            super()._check_chord(cc, value)
        elif end := self.storage.join_chord(
            cc.cid, cc.size, cc.idx, self.serializer.serialize(value)
        ):
            results, cc.callback.dengine_move = end
            cc.callback.extend_data(([*map(self.serializer.deserialize, results)],))
            self.enqueue(cc.callback)
            if cc.size > MAX_CHORD:
                self.storage._delete_chord_results(cc.cid)


def without_exit(execute: Callable[[], T]) -> T:
    """Make a task fail that would otherwise end each worker that claims it."""
    try:
        return execute()
    except (Exception, KeyboardInterrupt):  # huey handles these
        raise
    except BaseException as error:  # such as SystemExit, CancelledError or gevent.Timeout
        if type(error).__name__ == "GreenletExit":  # the worker is being killed
            raise
        raise RuntimeError(f"the task raised {error!r}") from error


class Consumer:
    """The lease under which the threads of one process claim tasks."""

    _pid: int

    def __init__(self, storage: DengineStorage) -> None:
        self._storage = storage
        self._after_fork()
        register(self)

    def _after_fork(self) -> None:
        self._lease: Lease | None = None
        self._lock = threading.RLock()

    def lease_id(self) -> bytes:
        """Return the ID of a live lease, which the key consumers/ID announces."""
        check_fork(self)
        with self._lock:
            if self._lease is None or self._lease.lost:
                self.release()
                store = self._storage._current_store
                self._lease = lease = store.lease(self._storage.claim_ttl).__enter__()
                try:
                    store.put(b"%b%x" % (self._storage._consumers, lease.id), "", lease=lease)
                except BaseException:
                    self.release()
                    raise
                self._id = b"%x" % lease.id
            return self._id

    def release(self) -> None:
        check_fork(self)
        with self._lock, suppress(Error):  # the lease then expires by itself
            lease, self._lease = self._lease, None
            if lease is not None:
                lease.__exit__(None, None, None)


def due(ts: datetime) -> bytes:
    """Return a sortable time. A naive one is in huey's zone, whichever that is."""
    is_naive = ts.tzinfo is None
    seconds = (ts - datetime(1970, 1, 1)).total_seconds() if is_naive else ts.timestamp()
    return sortable(seconds).encode()


def unpack(data: bytes | None) -> Any:
    """Return what follows the deadline, or huey's EmptyData if it is missing or has expired."""
    if data is None:
        return EmptyData
    [deadline] = DEADLINE.unpack_from(data)
    return EmptyData if deadline <= time.time() else data[DEADLINE.size :]
