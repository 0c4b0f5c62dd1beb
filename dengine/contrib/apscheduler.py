"""A job store for APScheduler 3, with which one scheduler of many runs the jobs.

    jobs = DengineJobStore("./data")
    scheduler = BackgroundScheduler(jobstores={"default": jobs})
    scheduler.start(paused=True)
    jobs.lead()

Under apscheduler/NAME/, jobs/ID holds a job's next run time and pickled state, and due/TIME ID the
timestamp of each job that is not paused.

APScheduler reads a job, changes it and writes it back whole. If another process has written it
meanwhile, only the changed fields are applied to the stored job.
"""

from __future__ import annotations

import os
import pickle
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from apscheduler.job import Job
from apscheduler.jobstores.base import BaseJobStore, ConflictingIdError, JobLookupError
from apscheduler.schedulers import SchedulerNotRunningError

from dengine._api.locks import Lock, lead
from dengine._api.many import Progress
from dengine._api.transact._sync import Transaction
from dengine._connect import Url
from dengine._model.arguments import Duration
from dengine._model.interrupts import ignoring_watch_timeout
from dengine._system.reasons import reason, traceback_of
from dengine._system.unpatched import datetime
from dengine.contrib._backend import Backend, segment, sortable
from dengine.errors import ClosedError, CompactedError, Error, StorageError, UnavailableError

if TYPE_CHECKING:
    from apscheduler.schedulers.base import BaseScheduler

    from dengine._api._sync import Database

PAUSED = b"~" * 16  # in place of a run time, and after all of them
CHECK_S = 0.2  # how often the leader checks its lock and its scheduler
LEAVE_S = 5.0  # how long a shutdown waits for `lead` to leave the election
RETRY = timedelta(seconds=1)


class DengineJobStore(Backend, BaseJobStore):
    """Pickles jobs, as APScheduler's own stores do.

    Args:
        url: The directory or cluster, as for `dengine.connect`.
        name: Each name has separate jobs and its own leader. The default is "default".
        pickle_protocol: The protocol with which jobs are pickled, by default the highest.
    """

    def __init__(
        self, url: Url, name: str = "default", pickle_protocol: int = pickle.HIGHEST_PROTOCOL
    ) -> None:
        Backend.__init__(self, url)
        self.pickle_protocol = pickle_protocol
        prefix = f"apscheduler/{segment(name)}".encode()
        self._jobs = prefix + b"jobs/"
        self._due = prefix + b"due/"
        self._election = prefix + b"leader"
        self._lock: Lock | None = None  # of the latest term as leader
        self._candidate: Candidate | None = None  # while `lead` runs
        self._uses_gevent = False
        self._starting: dict[str, StoredJob] = {}  # due jobs, until the scheduler has started them
        self._conflicting: Job | None = None  # `replace_existing` passes it to `update_job` next
        # By their keys under due/: the jobs that cannot be loaded, and the next run times of those
        # whose last run could not be recorded.
        self._unreadable: set[bytes] = set()
        self._unrecorded: dict[bytes, datetime | None] = {}

    def start(self, scheduler: Any, alias: str) -> None:  # BaseScheduler is slow to import
        super().start(scheduler, alias)
        self._process = os.getpid()  # after a fork by uWSGI, threads still seem to be alive
        monkey = sys.modules.get("gevent.monkey")
        self._uses_gevent = monkey is not None and monkey.is_module_patched("threading")

    def lead(self, *, ttl: Duration = 10) -> None:
        """Win the election among this store's schedulers, and run jobs until ours shuts down.

        Start the scheduler with `paused=True` first. This call blocks; it resumes the scheduler
        while it leads, and wakes it when another process changes a job. Raises RuntimeError if the
        scheduler's thread is gone.

        Args:
            ttl: If the leader dies, another takes over after about this long, 10 s by default.
        """
        scheduler = self._scheduler
        if scheduler is None:
            raise SchedulerNotRunningError

        def run(lock: Lock) -> None:
            self._lock = lock
            with suppress(SchedulerNotRunningError):
                try:
                    while scheduler.running and not lock.lost:
                        self._follow_changes(scheduler, lock)
                finally:
                    scheduler.pause()

        self._check_thread(scheduler)
        with suppress(SchedulerNotRunningError):
            scheduler.pause()
        candidate = Candidate(os.getpid(), threading.get_ident(), threading.Event())
        self._candidate = candidate
        try:
            while scheduler.running:
                new_lock = partial(Candidacy, self._current_store, self._election, ttl, scheduler)
                try:
                    with suppress(SchedulerNotRunningError):
                        lead(new_lock, run)
                except (ClosedError, StorageError) as error:  # the directory was removed
                    self._logger.warning("campaigning again: %s", error)
                    time.sleep(RETRY.total_seconds())
        finally:
            self._candidate = None
            if not scheduler.running:
                self.shutdown()
            candidate.has_left.set()

    def shutdown(self) -> None:
        """Wait for `lead` to release its lock, as the exit of a process ends a daemon thread."""
        candidate = self._candidate
        if candidate is None or candidate.process != os.getpid():
            self.disconnect()
        elif not self._scheduler.running and candidate.thread != threading.get_ident():
            candidate.has_left.wait(LEAVE_S)

    def _check_thread(self, scheduler: BaseScheduler) -> None:
        """A leader without its thread would run no job, and let no other scheduler run any."""
        # A greenlet may survive a fork, although it is then reported as dead.
        thread = None if self._uses_gevent else getattr(scheduler, "_thread", None)
        if not (thread and thread.ident):
            return
        if (not thread.is_alive() or self._process != os.getpid()) and scheduler.running:
            raise RuntimeError(
                "the scheduler's thread has ended or belongs to the parent process; "
                "in a worker, start the scheduler after the fork"
            )

    def _follow_changes(self, scheduler: BaseScheduler, lock: Lock) -> None:
        try:
            with self._current_store.watch(prefix=self._due, timeout=CHECK_S) as watch:
                scheduler.resume()
                scheduler.wakeup()
                while scheduler.running and not lock.lost:
                    self._check_thread(scheduler)
                    with ignoring_watch_timeout():
                        next(watch)
                        scheduler.wakeup()
        except (CompactedError, UnavailableError):
            time.sleep(CHECK_S)

    def _is_deposed(self) -> bool:
        return self._lock is not None and self._lock.lost

    def lookup_job(self, job_id: str) -> Job | None:
        data = self._latest.get(self._jobs + str(job_id).encode())
        return None if data is None else self._restore(data)

    def get_due_jobs(self, now: datetime) -> list[Job]:
        end = self._due + sortable(now.timestamp()).encode() + b"\xff"
        jobs = {}
        keys = list(self._latest.keys(self._due, end=end))
        self._unreadable.intersection_update(keys)
        self._unrecorded = {key: self._unrecorded[key] for key in keys if key in self._unrecorded}
        for key in keys:
            id = key[len(self._due) + len(PAUSED) :]
            data = self._latest.get(self._jobs + id)
            if data is None or self._due_key(id, data) != key:  # it has changed meanwhile
                continue
            if (job := self._try_restore(id, data)) is None:
                continue
            job.next_run_time = when = self._unrecorded.get(key, job.next_run_time)
            if when is not None and when.timestamp() <= now.timestamp():
                jobs[job.id] = job
            else:
                self._record_run(job, when)
        self._starting = {} if self._is_deposed() else jobs
        return list(self._starting.values())

    def get_next_run_time(self) -> datetime | None:
        self._starting = {}
        skipped = {*self._unreadable, *self._unrecorded}
        if self._is_deposed():
            return None
        try:
            first = list(self._latest.items(self._due, limit=len(skipped) + 1))
        except Error as error:  # an exception would end the scheduler's thread
            self._logger.warning("cannot read the next run time: %s", error)
            return datetime.now(UTC) + RETRY
        retry_at = datetime.now(UTC) + RETRY
        times = [
            retry_at if key in skipped else datetime.fromtimestamp(float(when), UTC)
            for key, when in first
        ]
        return min(times, default=None)

    def get_all_jobs(self) -> list[Job]:
        stored = dict(self._latest.items(self._jobs))
        keys = sorted(stored, key=lambda key: run_time_in(stored[key]))
        jobs = (self._try_restore(key.removeprefix(self._jobs), stored[key]) for key in keys)
        return [job for job in jobs if job is not None]

    def add_job(self, job: Job) -> None:
        if not self._replace(job.id, lambda _: job, exists=False):
            self._conflicting = job
            raise ConflictingIdError(job.id)

    def update_job(self, job: Job) -> None:
        def merge(data: bytes) -> Job:
            if not isinstance(job, StoredJob) or not job.changes or job.data == data:
                return job
            stored = self._restore(data)
            stored._modify(**job.changes)
            return stored

        if isinstance(job, StoredJob) and self._starting.get(job.id) is job:
            self._record_run(job, job.next_run_time)
        elif self._conflicting and job is self._conflicting:  # the old job may be gone by now
            self._conflicting = None
            self._replace(job.id, lambda _: job, exists=None)
        elif not self._replace(job.id, merge):
            raise JobLookupError(job.id)

    def remove_job(self, job_id: str) -> None:
        if (job := self._starting.get(job_id)) is not None:
            self._record_run(job, None)
        elif not self._replace(job_id, lambda _: None):
            raise JobLookupError(job_id)

    def _record_run(self, job: StoredJob, when: datetime | None) -> None:
        """Set a job's next run time, or remove it if that is None, unless it was rescheduled.

        Raise nothing, as that would end the scheduler's thread.
        """

        def advance(data: bytes) -> Job | None:
            if data == job.data:
                return job if when else None
            stored = self._restore(data)
            if run_time_in(data) != run_time_in(job.data):
                return stored
            stored.next_run_time = when or stored.trigger.get_next_fire_time(
                stored.next_run_time, datetime.now(UTC)
            )
            return stored if stored.next_run_time else None

        key = self._due_key(job.id.encode(), job.data)
        try:
            self._replace(job.id, advance)
        except Exception as error:
            if key not in self._unrecorded:
                self._logger.warning(
                    "cannot record the run of the job %r yet: %s", job.id, reason(error)
                )
            self._unrecorded[key] = when
        else:
            self._unrecorded.pop(key, None)

    def remove_all_jobs(self) -> None:
        with Progress("deleted") as progress:
            for key in list(self._latest.keys(self._jobs)):
                progress.count += self._replace(key[len(self._jobs) :].decode(), lambda _: None)

    def _replace(
        self, job_id: str, new: Callable[[Any], Job | None], *, exists: bool | None = True
    ) -> bool:
        """Atomically replace a job with `new(its bytes)`, which gets None if there is no job.

        Return False unless the job's presence is as `exists` says. None accepts both.
        """
        id = str(job_id).encode()

        def change(t: Transaction) -> bool:
            old = t.get(self._jobs + id)
            if exists is not None and exists != (old is not None):
                return False
            if old is not None:
                del t[self._due_key(id, old)]
                del t[self._jobs + id]
            if (job := new(old)) is not None:
                when = PAUSED
                if job.next_run_time is not None:
                    timestamp = job.next_run_time.timestamp()
                    when = sortable(timestamp).encode()
                    t[self._due_key(id, when)] = repr(timestamp)
                t[self._jobs + id] = when + pickle.dumps(job.__getstate__(), self.pickle_protocol)
            return True

        return self._current_store.transact(change)

    def _due_key(self, id: bytes, data: bytes) -> bytes:
        return self._due + run_time_in(data) + id

    def _restore(self, data: bytes) -> StoredJob:
        job: StoredJob = StoredJob.__new__(StoredJob)
        job.__setstate__(pickle.loads(data[len(PAUSED) :]))
        job._scheduler = self._scheduler
        job._jobstore_alias = self._alias
        job.data = data
        return job

    def _try_restore(self, id: bytes, data: bytes) -> StoredJob | None:
        """APScheduler's own stores remove a job that fails, but another process may load it."""
        key = self._due_key(id, data)
        try:
            job = self._restore(data)
        except Exception as error:
            if key not in self._unreadable:
                self._unreadable.add(key)
                self._logger.error(
                    "skipping the job %r, which cannot be loaded\n%s",
                    id.decode(),
                    traceback_of(error),
                )
            return None
        self._unreadable.discard(key)
        return job


class StoredJob(Job):
    """A job that knows the bytes that it was read from, and its changes since."""

    data = b""
    changes: dict[str, object] | None = None

    def _modify(self, **changes: object) -> None:
        super()._modify(**changes)
        self.changes = (self.changes or {}) | changes


class Candidate(NamedTuple):
    """A call of `lead`."""

    process: int
    thread: int
    has_left: threading.Event


class Candidacy(Lock):
    """A lock whose waiter gives up when its scheduler shuts down."""

    def __init__(
        self, store: Database, name: bytes, ttl: Duration, scheduler: BaseScheduler
    ) -> None:
        super().__init__(store, name, ttl, None)
        self._scheduler = scheduler

    def _request_timeout(self, end: float) -> None:
        if not self._scheduler.running:
            raise SchedulerNotRunningError

    def _watch_time(self, seconds: float) -> float:
        return super()._watch_time(min(seconds, RETRY.total_seconds()))

    async def _wait_for_event(self, event: object, end: float) -> None:
        """Do not wait behind the other schedulers of this process, but ask the store."""


def run_time_in(data: bytes) -> bytes:
    """Return the sortable next run time with which a stored job begins, or PAUSED."""
    return data[: len(PAUSED)]
