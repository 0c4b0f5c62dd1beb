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
"""
from __future__ import annotations

import os
import struct
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar
from datetime import datetime
from math import inf
from typing import Any

from huey.api import Huey
from huey.constants import EmptyData
from huey.exceptions import ConfigurationError
from huey.storage import BaseStorage

from dengine._connect import Url
from dengine._model.arguments import MAX_KEYS, as_bytes
from dengine._recipes.leases import Lease
from dengine.contrib._backend import Backend, segment, sortable
from dengine.errors import (
    CompactedError,
    ConfigError,
    ConflictError,
    Error,
    NoSpaceError,
    UnavailableError,
)

DEADLINE = struct.Struct(">d")
FOREVER = DEADLINE.pack(inf)
RECOVERY_INTERVAL_S = 1.0
SCHEDULE_BATCH = 1000
ID_BYTES = 48
MIN_CANDIDATES, MAX_CANDIDATES = 4, 64
FEW_KEYS = 2  # are read one by one, which a shared store serves from its cache
Key = str | bytes
_scheduled: ContextVar[bytes | None] = ContextVar("scheduled", default=None)  # see DengineHuey


class DengineStorage(Backend, BaseStorage):
    """`claim_ttl` is how long the tasks of a dead consumer wait before they run again.

    An idle worker waits on a watch, and checks every `read_timeout` seconds whether it should stop.
    """

    blocking = True

    def __init__(self, name: str = "huey", *, url: Url, claim_ttl: float = 10,
                 read_timeout: float = 1) -> None:
        BaseStorage.__init__(self, name)
        try:
            Backend.__init__(self, url)
        except ConfigError as error:
            raise ConfigurationError(str(error)) from None
        self.claim_ttl, self.read_timeout = claim_ttl, read_timeout
        (self._tasks, self._queue, self._claimed, self._consumers, self._schedule, self._data,
         self._counters) = (f"huey/{segment(name)}{part}/".encode() for part in (
             "tasks", "queue", "claimed", "consumers", "schedule", "data", "counters"))
        self._candidates = MIN_CANDIDATES  # how many IDs a claim offers
        self._last_ns, self._recover_at = 0, 0.0
        self._consumer = Consumer(self)

    def close(self) -> None:
        """Give up this process's claims, so that its unfinished tasks run again."""
        self._consumer.release()

    def _unique(self) -> bytes:
        """Return a key suffix that sorts by time, even if the wall clock is set back."""
        self._last_ns = now = max(time.time_ns(), self._last_ns + 1)
        return b"%016x%b" % (now, os.urandom(8).hex().encode())

    # ------------------------------------------------------------------------------------- queue
    def enqueue(self, data: bytes, priority: float | None = None) -> None:
        id = sortable(-(priority or 0)).encode() + self._unique()
        then = [{"put": {"key": self._tasks + id, "value": data}},
                {"put": {"key": self._queue + id, "value": b""}}]
        if (key := _scheduled.get()) is None:
            self.store.txn((), then)
        else:  # unless another scheduler was faster
            self.store.txn([{"key": key, "exists": True}], [{"delete": {"key": key}}, *then])

    def dequeue(self) -> bytes | None:
        while items := self.store.scan(self._queue, limit=1).items:
            task = self._tasks + items[0][0][-ID_BYTES:]
            data: bytes | None = self.store.get(task)
            if self.store.txn([{"key": items[0][0], "exists": True}], [
                    {"delete": {"key": key}} for key in (items[0][0], task)]).succeeded and (
                    data is not None):
                return data
        return None

    def reserve(self) -> tuple[bytes | None, bytes | None]:
        """Claim the next task, waiting up to `read_timeout` for one."""
        if time.monotonic() >= self._recover_at:
            self._recover_at = time.monotonic() + RECOVERY_INTERVAL_S
            self._recover()
        end = time.monotonic() + self.read_timeout
        while keys := self._wait_for_keys(end):
            try:
                if (claim := self._claim(keys)) is not None:
                    return claim
            except Error:
                self.close()  # a task may have been claimed
                raise
        return None, None

    def _wait_for_keys(self, end: float) -> list[bytes]:
        while not (page := self.store.scan(self._queue, limit=self._candidates)).items and (
                left := end - time.monotonic()) > 0:
            with suppress(TimeoutError, CompactedError), self.store.watch(
                    prefix=self._queue, since=page.revision, timeout=left) as watch:
                next(watch, None)
        return [key for key, _ in page.items]

    def _claim(self, keys: list[bytes]) -> tuple[bytes, bytes] | None:
        """Claim whichever of the keys is now first in the queue.

        Offering several keys lets competing workers succeed together. Their number adapts.
        """
        lease, attempt = self._consumer.lease_id(), os.urandom(8)
        claimed = b"%b%b/" % (self._claimed, lease)
        outcome = self.store.txn([{"key": self._consumers + lease, "exists": True}], [
            {"txn": {"compare": [{"start": self._queue, "end": key, "exists": False},
                                 {"key": key, "exists": True}],
                     "then": [{"get": {"key": self._tasks + key[-ID_BYTES:]}},
                              {"delete": {"key": key}},
                              {"put": {"key": claimed + key[-ID_BYTES:], "value": attempt}}]}}
            for key in keys])
        if not outcome.succeeded:
            self.close()  # the lease has ended, or its key was deleted
            return None
        if outcome.results is None:  # of a deduplicated retry
            won = [(key, self.store.get(self._tasks + key[-ID_BYTES:]))
                   for key, value in self.store.items(claimed) if value == attempt]
        else:
            branches = outcome.results
            won = [(key, branch.results[0]) for key, branch in zip(keys, branches, strict=True)
                   if branch.succeeded]
            taken = next((i for i, branch in enumerate(branches) if branch.succeeded), len(keys))
            self._candidates = min(max(2 * taken, self._candidates - 1, MIN_CANDIDATES),
                                   MAX_CANDIDATES)
        for key, data in won:
            if data is not None:
                return data, claimed + key[-ID_BYTES:]
            self.ack(claimed + key[-ID_BYTES:])  # it was enqueued during a flush
        return None

    def ack(self, receipt: bytes) -> None:
        """Delete a task. If our claim was lost meanwhile, the task runs again instead."""
        try:
            self.store.txn([{"key": receipt, "exists": True}], [
                {"delete": {"key": receipt}},
                {"delete": {"key": self._tasks + receipt[-ID_BYTES:]}}])
        except Error:
            self.close()  # or the task would stay claimed for as long as this process lives
            raise

    def _recover(self) -> None:
        """Move the tasks of dead consumers back to their place in the queue."""
        for key in list(self.store.keys(self._claimed)):
            consumer = self._consumers + key[len(self._claimed):-ID_BYTES - 1]
            if self.store.get(consumer) is None:
                self.store.txn([{"key": key, "exists": True}, {"key": consumer, "exists": False}], [
                    {"delete": {"key": key}},
                    {"put": {"key": self._queue + key[-ID_BYTES:], "value": b""}}])

    def queue_size(self) -> int:
        return int(self.store.count(self._queue))

    def enqueued_items(self, limit: int | None = None) -> list[bytes]:
        keys = list(self.store.keys(self._queue, limit=limit or None))
        found = (self.store.get(self._tasks + key[-ID_BYTES:]) for key in keys)
        return [data for data in found if data is not None]

    def flush_queue(self) -> None:
        for prefix in (self._queue, self._claimed, self._tasks):
            self.store.delete_range(prefix)

    # ---------------------------------------------------------------------------------- schedule
    def add_to_schedule(self, data: bytes, ts: datetime) -> None:
        self.store.put(self._schedule + due(ts) + self._unique(), data)

    def due_items(self, ts: datetime) -> list[tuple[bytes, bytes]]:
        """Return the keys and messages of the due tasks, leaving them in the schedule."""
        return list(self.store.items(self._schedule, end=self._schedule + due(ts) + b"~"))

    def read_schedule(self, ts: datetime) -> list[bytes]:
        tasks: list[bytes] = []
        end = self._schedule + due(ts) + b"~"
        try:
            while items := self.store.scan(self._schedule, end=end, limit=SCHEDULE_BATCH).items:
                if self.store.txn([{"key": key, "exists": True} for key, _ in items],
                                  [{"delete": {"key": key}} for key, _ in items]).succeeded:
                    tasks += [data for _, data in items]
        except Error:
            if not tasks:  # otherwise return them, as they are no longer in the store
                raise
        return tasks

    def schedule_size(self) -> int:
        return int(self.store.count(self._schedule))

    def scheduled_items(self, limit: int | None = None) -> list[bytes]:
        return list(self.store.values(self._schedule, limit=limit or None))

    def flush_schedule(self) -> None:
        self.store.delete_range(self._schedule)

    # ----------------------------------------------------------------------------------- results
    def put_data(self, key: Key, value: bytes, is_result: bool = False) -> None:
        self.store.put(self._data + as_bytes(key), FOREVER + as_bytes(value))

    def put_if_empty(self, key: Key, value: bytes, ttl: float | None = None) -> bool:
        name = self._data + as_bytes(key)
        while (entry := self.store.entry(name)) is None or unpack(entry.value) is EmptyData:
            deadline = FOREVER if ttl is None else DEADLINE.pack(time.time() + ttl)
            with suppress(ConflictError):
                self.store.put(name, deadline + as_bytes(value), ttl=ttl,
                               if_revision=0 if entry is None else entry.mod_revision)
                return True
        return False

    def peek_data(self, key: Key) -> Any:
        return unpack(self.store.get(self._data + as_bytes(key)))

    def peek_many(self, keys: Iterable[Key]) -> dict[Key, bytes]:
        names, values = list(keys), []
        if len(names) <= FEW_KEYS:
            return dict(super().peek_many(names))
        for start in range(0, len(names), MAX_KEYS):
            values += self.store.get_many([self._data + as_bytes(key)
                                           for key in names[start:start + MAX_KEYS]])
        return {key: value for key, value in zip(names, map(unpack, values), strict=True)
                if value is not EmptyData}

    def pop_data(self, key: Key) -> Any:
        name = self._data + as_bytes(key)
        while self.store.get(name) is not None and (entry := self.store.entry(name)) is not None:
            with suppress(ConflictError):
                self.store.delete(name, if_revision=entry.mod_revision)
                return unpack(entry.value)
        return EmptyData

    def has_data_for_key(self, key: Key) -> bool:
        return self.peek_data(key) is not EmptyData

    def wait_result(self, key: Key, timeout: float | None = None, backoff: float = 1.15,
                    max_delay: float = 1.0) -> bool:
        end = time.monotonic() + (inf if timeout is None else timeout)
        while not self.has_data_for_key(key):
            if (left := end - time.monotonic()) <= 0:
                return False
            with suppress(TimeoutError, CompactedError), self.store.watch(
                    self._data + as_bytes(key), timeout=min(left, 60)) as watch:
                if not self.has_data_for_key(key):  # it may have arrived before the watch began
                    next(watch, None)
        return True

    def result_store_size(self) -> int:
        return int(self.store.count(self._data))

    def result_items(self) -> dict[str, bytes]:
        return {key[len(self._data):].decode(errors="backslashreplace"): value
                for key, data in self.store.items(self._data)
                if (value := unpack(data)) is not EmptyData}

    def flush_results(self) -> None:
        self.store.delete_range(self._data)

    # ---------------------------------------------------------------------------------- counters
    def incr(self, key: Key, amount: int = 1) -> int:
        return int(self.store.add(self._counters + as_bytes(key), amount))

    def delete_counter(self, key: Key) -> None:
        self.store.delete(self._counters + as_bytes(key))

    def flush_counters(self) -> None:
        self.store.delete_range(self._counters)


class DengineHuey(Huey):
    """A Huey that takes the arguments of DengineStorage, such as `url`.

    A due task stays in the schedule until `enqueue` moves it to the queue in one transaction. Huey
    itself removes it first, and loses it if `enqueue` fails.
    """

    storage_class = DengineStorage

    def read_schedule(self, timestamp: datetime | None = None) -> list[Any]:
        if not isinstance(self.storage, DengineStorage):  # immediate mode
            return list(super().read_schedule(timestamp))
        tasks = []
        for key, data in self.storage.due_items(timestamp or self._get_timestamp()):
            if loaded := self._deserialize_all([data]):
                loaded[0].schedule_key = key
                tasks += loaded
            else:  # huey has logged it, and drops such tasks
                self.storage.store.delete(key)
        return tasks

    def enqueue(self, task: Any) -> Any:
        key = getattr(task, "schedule_key", None)
        token = _scheduled.set(key)
        try:
            result = super().enqueue(task)
        finally:
            _scheduled.reset(token)
        if key is not None:  # kept until now, so that a retry also moves the task
            del task.schedule_key
        return result

    def execute(self, task: Any, timestamp: datetime | None = None) -> Any:
        try:
            return super().execute(task, timestamp)
        except (NoSpaceError, UnavailableError):  # its result or retry could not be stored
            self.storage.close()  # so that it runs again
            raise


class Consumer:
    """The lease under which the threads of one process claim tasks."""

    def __init__(self, storage: DengineStorage) -> None:
        self._storage = storage
        self._lease: Lease | None = None
        self._process, self._lock = os.getpid(), threading.RLock()

    def _leave_parent(self) -> None:
        if self._process != os.getpid():
            self._lease, self._process, self._lock = None, os.getpid(), threading.RLock()

    def lease_id(self) -> bytes:
        """Return the ID of a live lease, which the key consumers/ID announces."""
        self._leave_parent()
        with self._lock:
            if self._lease is None or self._lease.lost:
                self.release()
                store = self._storage.store
                self._lease = lease = store.lease(self._storage.claim_ttl).__enter__()
                try:
                    store.put(b"%b%x" % (self._storage._consumers, lease.id), "", lease=lease)
                except BaseException:
                    self.release()
                    raise
                self._id = b"%x" % lease.id
            return self._id

    def release(self) -> None:
        self._leave_parent()
        with self._lock, suppress(Error):  # the lease then expires by itself
            lease, self._lease = self._lease, None
            if lease is not None:
                lease.__exit__(None, None, None)


def due(ts: datetime) -> bytes:
    """Return a sortable time. A naive one is in huey's zone, whichever that is."""
    offset = ts - datetime(1970, 1, 1) if ts.tzinfo is None else None
    return sortable(ts.timestamp() if offset is None else offset.total_seconds()).encode()


def unpack(data: bytes | None) -> Any:
    if data is None or DEADLINE.unpack_from(data)[0] <= time.time():
        return EmptyData
    return data[DEADLINE.size:]
