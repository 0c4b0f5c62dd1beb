"""A job store for APScheduler 3, with which one scheduler of many runs the jobs.

    jobs = DengineJobStore("./data")
    scheduler = BackgroundScheduler(jobstores={"default": jobs})
    scheduler.start(paused=True)
    jobs.lead()

Under apscheduler/NAME/, jobs/ID holds a job's next run time and pickled state, and due/TIME ID the
timestamp of each job that is not paused.
"""
from __future__ import annotations

import pickle
import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from apscheduler.job import Job
from apscheduler.jobstores.base import BaseJobStore, ConflictingIdError, JobLookupError
from apscheduler.schedulers import SchedulerNotRunningError

from dengine._connect import Url
from dengine._model.arguments import Duration
from dengine._recipes.locks import Lock
from dengine._recipes.transact import Transaction
from dengine.contrib._backend import Backend, segment, sortable
from dengine.errors import CompactedError, Error, UnavailableError

PAUSED = b"~" * 16  # in place of a run time, and after all of them
CHECK_S = 0.2  # how often the leader checks its lock and its scheduler
RETRY = timedelta(seconds=1)


class DengineJobStore(Backend, BaseJobStore):
    """Pickles jobs, as APScheduler's own stores do. Each `name` has separate jobs."""

    def __init__(self, url: Url, name: str = "default",
                 pickle_protocol: int = pickle.HIGHEST_PROTOCOL) -> None:
        Backend.__init__(self, url)
        self.pickle_protocol = pickle_protocol
        self._jobs, self._due, self._election = (
            f"apscheduler/{segment(name)}{part}".encode() for part in ("jobs/", "due/", "leader"))
        self._lock: Lock | None = None  # of the latest term as leader
        self._starting: set[str] = set()  # the due jobs, until the scheduler has processed them

    def lead(self, *, ttl: Duration = 10) -> None:
        """Win the election among this store's schedulers, and run jobs until ours shuts down.

        Start the scheduler with `paused=True` first. This call blocks; it resumes the scheduler
        while it leads, and wakes it when another process changes a job. If the leader dies, another
        takes over after about `ttl` seconds.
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

        self.store.lead(self._election, run, ttl=ttl)

    def _follow_changes(self, scheduler: Any, lock: Lock) -> None:
        try:
            with self.store.watch(prefix=self._due, timeout=CHECK_S) as watch:
                scheduler.resume()
                scheduler.wakeup()
                while scheduler.running and not lock.lost:
                    with suppress(TimeoutError):
                        next(watch)
                        scheduler.wakeup()
        except (CompactedError, UnavailableError):
            time.sleep(CHECK_S)

    def _is_deposed(self) -> bool:
        return self._lock is not None and self._lock.lost

    def lookup_job(self, job_id: str) -> Job | None:
        data = self.store.get(self._jobs + job_id.encode())
        return None if data is None else self._restore(data)

    def get_due_jobs(self, now: datetime) -> list[Job]:
        end = self._due + sortable(now.timestamp()).encode() + b"\xff"
        ids = [key[len(self._due) + len(PAUSED):] for key in self.store.keys(self._due, end=end)]
        found = [(id, self.store.get(self._jobs + id)) for id in ids]
        jobs = self._restore_all((id, data) for id, data in found if data is not None)
        jobs = [] if self._is_deposed() else [job for job in jobs if job.next_run_time]
        self._starting = {job.id for job in jobs}
        return jobs

    def get_next_run_time(self) -> datetime | None:
        self._starting = set()
        try:
            first = [] if self._is_deposed() else self.store.scan(self._due, limit=1).items
        except UnavailableError as error:  # an exception would end the scheduler's thread
            self._logger.warning("cannot read the next run time: %s", error)
            return datetime.now(UTC) + RETRY
        return datetime.fromtimestamp(float(first[0][1]), UTC) if first else None

    def get_all_jobs(self) -> list[Job]:
        found = [(key[len(self._jobs):], data) for key, data in self.store.items(self._jobs)]
        return self._restore_all(sorted(found, key=lambda item: item[1][:len(PAUSED)]))

    def add_job(self, job: Job) -> None:
        if not self._replace(job.id.encode(), job, exists=False):
            raise ConflictingIdError(job.id)

    def update_job(self, job: Job) -> None:
        self._change(job.id, job)

    def remove_job(self, job_id: str) -> None:
        self._change(job_id, None)

    def _change(self, id: str, job: Job | None) -> None:
        """Raise nothing for a job that is being started, as that would end the scheduler's thread.

        Another process may have removed the job meanwhile.
        """
        try:
            if not self._replace(id.encode(), job, exists=True):
                raise JobLookupError(id)
        except (JobLookupError, Error) as error:
            if id not in self._starting:
                raise
            self._logger.warning("cannot record the run of the job %r: %s", id, error)
            if isinstance(error, Error):  # it stays due, so limit the rate at which it repeats
                time.sleep(RETRY.total_seconds())

    def remove_all_jobs(self) -> None:
        for key in list(self.store.keys(self._jobs)):
            self._replace(key[len(self._jobs):], None, exists=True)

    def _replace(self, id: bytes, job: Job | None, *, exists: bool) -> bool:
        """Write or delete a job with its run time. Return False if `exists` does not hold."""
        def change(t: Transaction) -> bool:
            old = t.get(self._jobs + id)
            if (old is not None) != exists:
                return False
            if old is not None:
                del t[self._due + old[:len(PAUSED)] + id]
                del t[self._jobs + id]
            if job is not None:
                when = PAUSED
                if job.next_run_time is not None:
                    when = sortable(timestamp := job.next_run_time.timestamp()).encode()
                    t[self._due + when + id] = repr(timestamp)
                t[self._jobs + id] = when + pickle.dumps(job.__getstate__(), self.pickle_protocol)
            return True

        return bool(self.store.transact(change))

    def _restore(self, data: bytes) -> Job:
        job = Job.__new__(Job)
        job.__setstate__(pickle.loads(data[len(PAUSED):]))
        job._scheduler, job._jobstore_alias = self._scheduler, self._alias
        return job

    def _restore_all(self, found: Iterable[tuple[bytes, bytes]]) -> list[Job]:
        """Remove the jobs that cannot be restored, as APScheduler's own stores do."""
        jobs = []
        for id, data in found:
            try:
                jobs.append(self._restore(data))
            except Exception:
                self._logger.exception("removing the job %r, which cannot be restored", id.decode())
                self._replace(id, None, exists=True)
        return jobs
