"""APScheduler with other processes that change its jobs, and with a full store."""

import os
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta

import pytest
from apscheduler.executors.debug import DebugExecutor
from apscheduler.jobstores.base import JobLookupError
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.base import STATE_PAUSED, BaseScheduler

from dengine.contrib.apscheduler import DengineJobStore
from tests.frameworks.upstream import pip
from tests.support.cluster import ROOT, eventually
from tests.support.processes import in_fork
from tests.support.volumes import needs_mounts, run_on_volume

WAIT_S = 60
LATER = datetime(2100, 1, 1, tzinfo=UTC)
actions = []


class Scheduler(BaseScheduler):
    """Runs the due jobs in the thread that calls `_process_jobs`."""

    def __init__(self, url):
        self.jobs = DengineJobStore(url)
        super().__init__(
            jobstores={"default": self.jobs},
            executors={"default": DebugExecutor()},
            timezone="UTC",
            job_defaults={"misfire_grace_time": None},
        )
        self.start()

    def add_due(self, function):
        return self.add_job(
            function, "interval", hours=1, id="job", next_run_time=datetime.now(UTC)
        )

    def wakeup(self):
        pass

    def shutdown(self, wait=True):
        super().shutdown(wait)


def act():
    actions.pop()()


@pytest.mark.parametrize(
    "changes", [{"next_run_time": None}, {"next_run_time": LATER}, {"name": "renamed"}]
)
def test_a_change_to_a_job_that_is_starting_stays(url, changes):
    leader, other = Scheduler(url), Scheduler(url)
    due = leader.add_due(act).next_run_time
    actions.append(lambda: other.modify_job("job", **changes))
    leader._process_jobs()
    expected = {"name": "act", "next_run_time": due + timedelta(hours=1)} | changes
    assert {name: getattr(other.get_job("job"), name) for name in expected} == expected


def test_the_last_run_of_a_job_does_not_remove_its_replacement(url):
    leader, other = Scheduler(url), Scheduler(url)
    leader.add_job(act, id="job")
    actions.append(lambda: other.add_job(act, id="job", run_date=LATER, replace_existing=True))
    leader._process_jobs()
    assert other.get_job("job").next_run_time == LATER


def test_concurrent_changes_of_different_fields_both_stay(url):
    first, second = Scheduler(url), Scheduler(url)
    first.add_due(act)
    job = first.get_job("job")
    second.pause_job("job")
    job._modify(name="renamed")
    first.jobs.update_job(job)
    assert [(each.name, each.next_run_time) for each in second.get_jobs()] == [("renamed", None)]


def test_a_job_that_cannot_be_loaded_is_kept(url, monkeypatch, caplog):
    scheduler = Scheduler(url)
    scheduler.add_due(act)
    with monkeypatch.context() as patch:
        patch.delitem(globals(), "act")
        before = datetime.now(UTC)
        scheduler._process_jobs()
        scheduler._process_jobs()
        assert caplog.text.count("cannot be loaded") == 1
        assert scheduler.jobs.get_next_run_time() > before
        assert scheduler.get_jobs() == []
    actions.append(int)
    scheduler._process_jobs()
    assert not actions


@pytest.mark.long
def test_a_standby_leaves_the_election_when_it_shuts_down(url):
    standby, election = Scheduler(url), "apscheduler/default/leader"
    thread = threading.Thread(target=standby.jobs.lead, daemon=True)
    other = DengineJobStore(url)
    with other.store.lock(election):
        thread.start()
        eventually("it waits", lambda: other.store.count(election) == 2, WAIT_S)
        assert standby.state == STATE_PAUSED  # although it was not started so
        standby.shutdown()
        assert other.store.count(election) == 1
        thread.join(WAIT_S)
        assert (thread.is_alive(), other.store.count(election)) == (False, 1)


def test_shutdown_releases_the_lock_before_the_process_can_exit(url):
    leader, store = Scheduler(url), DengineJobStore(url).store
    thread = threading.Thread(target=leader.jobs.lead, daemon=True)
    thread.start()
    eventually("it leads", lambda: leader.jobs._lock, WAIT_S)
    leader.shutdown()
    assert store.count("apscheduler/default/leader") == 0
    thread.join(WAIT_S)


def test_a_scheduler_that_was_started_before_a_fork_does_not_lead(url):
    def worker():
        threading.Timer(5, os._exit, [1]).start()
        with pytest.raises(RuntimeError, match="after the fork"):
            jobs.lead()

    jobs = DengineJobStore(url)
    scheduler = BackgroundScheduler(jobstores={"default": jobs}, timezone="UTC")
    scheduler.start(paused=True)
    try:
        in_fork(worker)
    finally:
        scheduler.shutdown()


def test_an_id_that_is_no_string_is_not_found(url):
    scheduler = Scheduler(url)
    assert scheduler.get_job(None) is None
    with pytest.raises(JobLookupError):
        scheduler.remove_job(5)


@pytest.mark.long
@needs_mounts
def test_a_run_that_cannot_be_recorded_is_not_repeated(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import sys
from tests.frameworks.test_apscheduler import Scheduler, eventually
from tests.support.volumes import fill
def report():
    print("ran")
def is_recorded():
    scheduler._process_jobs()
    return scheduler.get_job("job").next_run_time > due
scheduler = Scheduler(sys.argv[1] + "/s")
due = scheduler.add_due(report).next_run_time
ballast = fill(sys.argv[1], scheduler.jobs.store)
print(is_recorded(), is_recorded())
ballast.unlink()
print(eventually("it is recorded", is_recorded, 60))""",
    )
    assert output.splitlines() == ["ran", "False False", "True"]


@pytest.mark.long
@pytest.mark.network
def test_the_lowest_allowed_version(tmp_path):
    assert '"apscheduler>=3.11,<4"' in (ROOT / "pyproject.toml").read_text()
    pip("install", "--target", tmp_path, "apscheduler==3.11.0")
    subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-k",
            "shared",
            "-m",
            "not long",
            f"--basetemp={tmp_path}/tmp",
            __file__,
        ],
        cwd=ROOT,
        check=True,
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
    )


def test_a_job_replaces_one_that_is_removed_meanwhile(url):
    class Overtaken(DengineJobStore):
        def update_job(self, job):
            DengineJobStore(url).remove_job(job.id)
            super().update_job(job)

    scheduler = BackgroundScheduler(jobstores={"default": Overtaken(url)})
    scheduler.start(paused=True)
    try:
        for name in ("old", "new"):
            scheduler.add_job(
                "builtins:print", "interval", hours=1, id="job", name=name, replace_existing=True
            )
        assert [job.name for job in scheduler.get_jobs()] == ["new"]
    finally:
        scheduler.shutdown()
