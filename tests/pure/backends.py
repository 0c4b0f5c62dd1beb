"""Uses each framework backend once, with the URL of a cluster as the argument."""

import sys
from datetime import UTC, datetime

from apscheduler.schedulers.background import BackgroundScheduler
from limits import parse, storage, strategies

import dengine.contrib.limits  # noqa: F401 - registers its schemes
from dengine.contrib import apscheduler, cachelib, django, huey
from dengine.contrib._backend import connection_to

url = sys.argv[1]

for cache in (django.DengineCache(url, {}), cachelib.DengineCache(url)):
    cache.set("key", [1, 2])
    assert cache.get("key") == [1, 2]

limiter = strategies.FixedWindowRateLimiter(storage.storage_from_string(f"dengine+{url}"))
assert [limiter.hit(parse("1/hour"), "ada") for _ in range(2)] == [True, False]

queue = huey.DengineHuey("pure", url=url)
result = queue.task(name="double")(lambda n: 2 * n)(21)
queue.execute(queue.dequeue())
assert result.get() == 42

scheduler = BackgroundScheduler(
    jobstores={"default": apscheduler.DengineJobStore(url)}, timezone=UTC
)
scheduler.start(paused=True)
scheduler.add_job(print, "date", run_date=datetime(2100, 1, 1, tzinfo=UTC), id="later")
assert [job.id for job in scheduler.get_jobs()] == ["later"]
scheduler.shutdown()
connection_to(url).store().close()
