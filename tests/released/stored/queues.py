"""Tasks of huey, with a claimed one and a half-finished chord, and jobs of APScheduler."""

from datetime import UTC, datetime
from itertools import islice

from apscheduler.schedulers.background import BackgroundScheduler
from huey import chord

from dengine.contrib.apscheduler import DengineJobStore
from dengine.contrib.huey import DengineHuey

RUNS = []


def echo(value):
    RUNS.append(str(value))
    return value


def write(directory, release):
    huey, task, scheduler = connect(directory)
    task("claimed")
    huey.dequeue()
    huey.enqueue(chord([task.s(i) for i in range(10)], task.s()))
    huey.add_schedule(task.s("scheduled"))
    work(huey, 5)
    for name in ("active", "paused"):
        scheduler.add_job(echo, args=[name], id=name, run_date=datetime(2999, 1, 1, tzinfo=UTC))
    scheduler.pause_job("paused")
    scheduler.modify_job("active", name="renamed")
    huey.storage.close()
    runs = {*map(str, ["claimed", "scheduled", *range(10), [*range(10)]])}
    return [sorted(runs - {*RUNS}), len(runs), jobs(scheduler)]


def read(directory, release):
    huey, _, scheduler = connect(directory)
    for due in huey.read_schedule():
        huey.enqueue(due)
    work(huey, None)
    return [sorted(RUNS), huey.result_count(), jobs(scheduler)]


def connect(url):
    huey = DengineHuey(url=url, read_timeout=0.01)
    scheduler = BackgroundScheduler(jobstores={"default": DengineJobStore(url)}, timezone="UTC")
    scheduler.start(paused=True)
    return huey, huey.task()(echo), scheduler


def work(huey, count):
    for task in islice(iter(huey.dequeue, None), count):
        huey.execute(task)
        huey.ack(task)


def jobs(scheduler):
    return [[job.name, *job.args, str(job.next_run_time)] for job in scheduler.get_jobs()]
