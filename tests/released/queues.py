"""Uses huey and APScheduler with any version: python queues.py URL add|work|list [TASKS]."""

import sys
from datetime import UTC, datetime

from apscheduler.schedulers.background import BackgroundScheduler
from huey import chord

from dengine.contrib.apscheduler import DengineJobStore
from dengine.contrib.huey import DengineHuey


def echo(value):
    print(value)
    return value


def main(url, command, tasks="100"):
    huey = DengineHuey(url=url, read_timeout=0.01)
    task = huey.task()(echo)
    scheduler = BackgroundScheduler(jobstores={"default": DengineJobStore(url)}, timezone="UTC")
    scheduler.start(paused=True)
    if command == "add":
        task("claimed")
        huey.dequeue()
        huey.enqueue(chord([task.s(i) for i in range(40)], task.s()))
        huey.add_schedule(task.s("scheduled"))
        for name in ("active", "paused"):
            scheduler.add_job(echo, args=[name], id=name, run_date=datetime(2100, 1, 1, tzinfo=UTC))
        scheduler.pause_job("paused")
    elif command == "work":
        scheduler.modify_job("active", name="renamed")
        for due in huey.read_schedule():
            huey.enqueue(due)
        for _, each in zip(range(int(tasks)), iter(huey.dequeue, None), strict=False):
            huey.execute(each)
            huey.ack(each)
    else:
        print(
            huey.pending_count(),
            huey.scheduled_count(),
            huey.result_count(),
            [(job.name, *job.args, bool(job.next_run_time)) for job in scheduler.get_jobs()],
        )
    huey.storage.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
