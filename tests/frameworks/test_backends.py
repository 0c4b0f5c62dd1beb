"""What the frameworks' own tests leave out, including bugs that users reported elsewhere."""

import asyncio
import pickle
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain

import pytest
from apscheduler.executors.debug import DebugExecutor
from apscheduler.schedulers.background import BackgroundScheduler
from django.core.exceptions import ImproperlyConfigured
from flask import Flask
from flask_caching import Cache as FlaskCache
from huey.exceptions import ConfigurationError as HueyConfigurationError
from limits import parse
from limits.errors import ConfigurationError, StorageError
from limits.strategies import STRATEGIES, MovingWindowRateLimiter

import dengine
from dengine._api import transact
from dengine.contrib import cachelib, django
from dengine.contrib._backend import connection_to
from dengine.contrib.apscheduler import DengineJobStore
from dengine.contrib.huey import DengineHuey
from dengine.contrib.limits import DengineStorage
from tests.frameworks.stores import store_at
from tests.support.cluster import eventually
from tests.support.volumes import needs_mounts, run_on_volume

WAIT_S = 60
job_runs = queue.Queue()


def test_the_key_of_a_refused_value_is_not_logged(url, caplog):
    cache = cachelib.DengineCache(url)
    assert not cache.set("s3cret", threading.Lock())
    assert not cache.add("s3cret/page", threading.Lock())
    assert "is not cached" in caplog.text
    assert "s3cret" not in caplog.text


def test_each_backend_clears_only_its_own_keys(url):
    store = store_at(url)
    others = [
        django.DengineCache(url, {"KEY_PREFIX": "a/k"}),
        cachelib.DengineCache(url, key_prefix="a/k"),
    ]
    for other in others:
        other.set("k", 1)
    DengineHuey("a/queue", url=url).storage.enqueue(b"task")
    DengineStorage(f"dengine+{url}", key_prefix="a/fixed").incr("k", 600)
    with store.lock("lock"):
        before = list(store.keys())
        django.DengineCache(url, {"KEY_PREFIX": "a"}).clear()
        cachelib.DengineCache(url, key_prefix="a").clear()
        DengineHuey("a", url=url).flush()
        DengineStorage(f"dengine+{url}", key_prefix="a").reset()
        DengineJobStore(url).remove_all_jobs()
        assert list(store.keys()) == before


class RefusingAfterChange:
    """A store that refuses all deletions once a call has changed it."""

    def __init__(self, store):
        self.store = store
        self.before = self.list_keys()

    def list_keys(self):
        return list(self.store.keys(consistency="linearizable"))

    def __getattr__(self, name):
        if name in ("delete_range", "transact", "txn") and self.list_keys() != self.before:
            raise dengine.errors.AccessError("permission denied: nothing was changed")
        return getattr(self.store, name)


def fill_huey(url):
    huey = DengineHuey(url=url)
    huey.put("result", 1)
    huey.storage.incr("counter")
    return huey.flush


def fill_limits(url):
    storage = DengineStorage(f"dengine+{url}")
    storage.acquire_entry("k", 1, 600)
    return partial(storage.clear, "k")


def fill_jobs(url):
    scheduler = BackgroundScheduler(jobstores={"default": DengineJobStore(url)})
    scheduler.start(paused=True)
    for _ in range(2):
        scheduler.add_job(print, "interval", days=1)
    scheduler.shutdown()
    return DengineJobStore(url).remove_all_jobs


def fill_cachelib(url):
    cachelib.DengineCache(url).set_many({"a": 1, "b": 2})
    return partial(cachelib.DengineCache(url).delete_many, "a", "b")


def fill_django(url):
    django.DengineCache(url, {}).set_many({"a": 1, "b": 2})
    return partial(django.DengineCache(url, {}).delete_many, "ab")


def fill_async_django(url):
    fill_django(url)
    return lambda: asyncio.run(django.DengineCache(url, {}).adelete_many("ab"))


@pytest.mark.parametrize(
    "fill", [fill_huey, fill_limits, fill_jobs, fill_cachelib, fill_django, fill_async_django]
)
def test_deletion_that_fails_after_its_first_write_says_so(url, monkeypatch, fill):
    delete = fill(url)
    monkeypatch.setattr(connection_to(url), "current", RefusingAfterChange(store_at(url)))
    with pytest.raises(dengine.errors.PartialWriteError, match="; 1 key was deleted"):
        delete()


def test_errors_are_the_frameworks_own(closed):
    with pytest.raises(ImproperlyConfigured, match="use a path"):
        django.DengineCache("redis://host", {})
    with pytest.raises(HueyConfigurationError, match="use a path"):
        DengineHuey(url="redis://host")
    with pytest.raises(ConfigurationError, match="use a path"):
        DengineStorage("dengine+file://host")
    storage = DengineStorage(f"dengine+{closed}?timeout=0.05", wrap_exceptions=True)
    assert not storage.check()
    with pytest.raises(StorageError):
        storage.incr("k", 1)


def test_an_oversized_value_leaves_no_stale_one(url):
    for cache in (
        django.DengineCache(url, {"OPTIONS": {"MAX_BYTES": 5000}}),
        cachelib.DengineCache(url, max_bytes=5000),
    ):
        cache.set("k", "old")
        assert not cache.set("k", bytes(5000))
        assert not cache.add("k", bytes(5000))
        assert cache.get("k") is None


def test_a_cachelib_cache_can_be_pickled_after_use(url):
    cache = cachelib.DengineCache(url, key_prefix="a")
    cache.set("k", 1)
    assert pickle.loads(pickle.dumps(cache)).get("k") == 1


def test_django_async_calls(url):
    cache = django.DengineCache(url, {})

    async def use():
        assert await cache.aset_many({"n": 0, "text": "a"}) == []
        await asyncio.gather(*(cache.aincr("n") for _ in range(20)))
        return await cache.aget_many(["n", "text", "missing"])

    assert asyncio.run(use()) == {"n": 20, "text": "a"}


def test_flask_caching(url):
    app, calls = Flask(__name__), []
    cache = FlaskCache(
        app,
        config={
            "CACHE_TYPE": "dengine.contrib.flask_caching.DengineCache",
            "CACHE_OPTIONS": {"url": url},
        },
    )

    @cache.memoize()
    def square(n):
        calls.append(n)
        return n * n

    @app.get("/")
    @cache.cached()
    def index():
        calls.append("index")
        return str(square(3))

    assert [app.test_client().get("/").text, app.test_client().get("/").text, square(3)] == [
        "9",
        "9",
        9,
    ]
    cache.delete_memoized(square)
    assert (square(3), calls) == (9, ["index", 3, 3])
    cache.set("price", 5)
    cache.delete_many("expired", "price")
    assert cache.get("price") is None


def test_an_idle_worker_is_woken_by_a_task(url):
    storage = DengineHuey(url=url, read_timeout=10 * WAIT_S).storage
    got = queue.Queue()
    worker = threading.Thread(target=lambda: got.put(storage.reserve()[0]), daemon=True)
    worker.start()
    eventually("the worker has started", lambda: storage._recover_at, WAIT_S)
    storage.enqueue(b"task")
    assert got.get(timeout=WAIT_S) == b"task"
    storage.close()


@pytest.mark.long
def test_competing_workers_get_each_task_once(url):
    storages = [DengineHuey(url=url, read_timeout=0.01).storage for _ in range(4)]
    tasks = [b"%03d" % i for i in range(120)]
    for task in tasks:
        storages[0].enqueue(task)

    def work(storage):
        done = []
        while all(claim := storage.reserve()[:2]):
            done.append(claim[0])
            storage.ack(claim[1])
        return done

    with ThreadPoolExecutor(8) as pool:
        shares = list(pool.map(work, storages * 2))
    assert sorted(chain(*shares)) == tasks
    assert all(share == sorted(share) for share in shares)
    for storage in storages:
        storage.close()
    assert store_at(url).count("huey/") == 0


def test_an_urgent_task_overtakes_waiting_ones(url):
    storage = DengineHuey(url=url).storage
    for task in (b"first", b"last"):
        storage.enqueue(task)
    assert storage.reserve()[0] == b"first"
    storage.enqueue(b"urgent", 0.5)
    assert [storage.reserve()[0], storage.reserve()[0]] == [b"urgent", b"last"]
    storage.close()


def test_competing_schedulers_enqueue_a_due_task_once(url):
    huey = DengineHuey(url=url)
    huey.add_schedule(huey.task()(record_run).s(1))
    for task in [*huey.read_schedule(), *huey.read_schedule()]:
        huey.enqueue(task)
    assert (huey.scheduled_count(), huey.pending_count()) == (0, 1)


@pytest.mark.long
@needs_mounts
def test_huey_loses_no_task_on_a_full_disk(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import os, sys
from dengine.contrib.huey import DengineHuey
from dengine.errors import NoSpaceError
from tests.support.cluster import eventually
from tests.support.volumes import fill
huey = DengineHuey(url=sys.argv[1] + "/s", read_timeout=0.1)
store = huey.storage.store
def fails(function, *arguments):
    try:
        function(*arguments)
    except NoSpaceError:
        return True
@huey.task()
def job(padding):
    return os.urandom(200_000)
result = job(b"")
running = huey.dequeue()
huey.add_schedule(job.s(os.urandom(200_000)))
ballast = fill(sys.argv[1], store)
[due] = huey.read_schedule()
print([fails(huey.enqueue, due)], fails(huey.execute, running))
ballast.unlink()
eventually("writes resume", lambda: not fails(store.put, "k", bytes(200_000)), 60)
print(huey.scheduled_count(), eventually("it is queued again", huey.dequeue, 60).id == result.id)
huey.enqueue(due)
print(huey.scheduled_count(), huey.pending_count())
huey.storage.close()""",
    )
    assert output.splitlines() == ["[True] True", "1 True", "0 1"]


def test_a_claim_whose_response_was_lost_is_found(url, monkeypatch):
    """A deduplicated retry returns no results."""
    storage, txn = DengineHuey(url=url).storage, store_at(url).txn
    monkeypatch.setattr(store_at(url), "txn", lambda *parts: txn(*parts)._replace(results=None))
    for task in (b"a", b"b"):
        storage.enqueue(task)
    assert [storage.reserve()[0], storage.reserve()[0]] == [b"a", b"b"]
    storage.close()


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_float_as_cost_does_not_break_a_limit(url, strategy):
    limiter, limit = STRATEGIES[strategy](DengineStorage(f"dengine+{url}")), parse("3/year")
    with pytest.raises(ValueError, match="whole number"):
        limiter.hit(limit, cost=0.5)
    assert [limiter.hit(limit, cost=cost) for cost in (2.0, 1, 1)] == [True, True, False]


@pytest.mark.parametrize("kind", ["moving-window", "sliding-window-counter", "incr"])
def test_a_caller_that_keeps_conflicting_backs_off(url, kind, monkeypatch):
    class ContendedStore:
        def __getattr__(self, name):
            return getattr(store, name)

        def txn(self, *arguments):
            if next(rivals, False):
                count(store)
            return store.txn(*arguments)

    def count(through):
        if kind == "incr":
            return dengine.Cache(through, "cache/").incr("n")
        with monkeypatch.context() as patch:
            patch.setattr(DengineStorage, "store", through)
            return STRATEGIES[kind](DengineStorage(f"dengine+{url}")).hit(parse("40/year"))

    store, rivals, pauses = store_at(url), iter([True] * 6), []
    monkeypatch.setattr(transact._random, "uniform", lambda _, most: pauses.append(most) or 0)
    assert count(ContendedStore())
    assert len(pauses) >= 3
    assert min(pauses) > 0


def record_run(number):
    job_runs.put(number)


@pytest.mark.long
def test_one_scheduler_of_many_runs_the_jobs(url):
    stores = [DengineJobStore(url) for _ in range(3)]
    schedulers = [
        BackgroundScheduler(jobstores={"default": each}, timezone="UTC") for each in stores
    ]
    threads = [threading.Thread(target=each.lead, daemon=True) for each in stores]
    for scheduler, thread in zip(schedulers, threads, strict=True):
        scheduler.start(paused=True)
        thread.start()
    for number in range(3):
        leader = eventually(
            "one leads", lambda: [each for each in schedulers if each.state == 1], WAIT_S
        )
        follower = next((each for each in schedulers if each not in leader), leader[0])
        follower.add_job(record_run, args=[number], misfire_grace_time=None)
        assert job_runs.get(timeout=WAIT_S) == number
        eventually("the job is removed", lambda: not stores[0].get_all_jobs(), WAIT_S)
        (only,) = leader
        only.shutdown()
        schedulers.remove(only)
    for thread in threads:
        thread.join(WAIT_S)
    assert job_runs.empty()
    assert not any(thread.is_alive() for thread in threads)


def test_the_scheduler_survives_the_removal_of_a_job_that_it_is_starting(url):
    class Executor(DebugExecutor):
        def submit_job(self, job, run_times):
            DengineJobStore(url).remove_job(job.id)
            super().submit_job(job, run_times)

    scheduler = BackgroundScheduler(
        jobstores={"default": DengineJobStore(url)},
        timezone="UTC",
        executors={"default": Executor()},
    )
    scheduler.start()
    try:
        for number in range(2):
            scheduler.add_job(record_run, args=[number], misfire_grace_time=None)
            assert job_runs.get(timeout=WAIT_S) == number
    finally:
        scheduler.shutdown()


# ------------------------------------------------------------------------------ public bug reports
def counted(url):
    """Return a memoized function that returns the number of its runs."""
    runs = []

    @dengine.Cache(store_at(url)).memoize()
    def function(*args, **named):
        runs.append(1)
        return len(runs)

    return function


@pytest.mark.long
def test_diskcache_156_a_huge_argument_is_a_usable_key(url):
    function, huge = counted(url), "x" * (17 << 20)
    assert [function(huge), function(huge), function(huge + "y")] == [1, 1, 2]


def test_diskcache_181_keyword_arguments_give_the_same_key_after_pickling(url):
    function, (args, named) = counted(url), pickle.loads(pickle.dumps(((1, 2), {"x": 4, "y": 5})))
    assert [function(1, 2, x=4, y=5), function(*args, **named), function(1, 2, "x", 4, "y", 5)] == [
        1,
        1,
        2,
    ]


def test_diskcache_272_equal_nested_arguments_hit(url):
    function, row = counted(url), ["text", {"b", "a"}]
    assert [
        function({"p": row, "q": row}),
        function({"p": ["".join("text"), {"a", "b"}], "q": ["text", {"a", "b"}]}),
    ] == [1, 1]


def test_django_redis_47_a_timeout_of_none_is_forever_and_0_is_now(url):
    cache = django.DengineCache(url, {"TIMEOUT": 0})
    cache.set("forever", 1, None)
    cache.set("default", 1)
    cache.set("now", 1, 0)
    assert cache.get_many(["forever", "default", "now"]) == {"forever": 1}


@pytest.mark.parametrize("method", ["add", "set"])
def test_django_gets_the_error_of_pickle(url, method):
    with pytest.raises(TypeError, match="cannot pickle") as raised:
        getattr(django.DengineCache(url, {}), method)("key", threading.Lock())
    assert type(raised.value) is TypeError


def test_django_get_many_answers_each_spelling_of_a_key(url):
    cache = django.DengineCache(url, {})
    cache.set(1, "v")
    assert cache.get_many([1, "1", 1, 2]) == {1: "v", "1": "v"}


def test_django_redis_223_clear_removes_all_versions(url):
    cache = django.DengineCache(url, {})
    cache.set("k", 1)
    cache.set("k", 2, version=2)
    cache.clear()
    assert (cache.get("k"), cache.get("k", version=2)) == (None, None)


def test_django_redis_245_clear_keeps_other_key_prefixes(url):
    pages, sessions = (django.DengineCache(url, {"KEY_PREFIX": name}) for name in ("", "sessions"))
    sessions.set("k", 1)
    pages.clear()
    assert sessions.get("k") == 1


def test_django_redis_499_incr_by_a_float_keeps_the_key_and_its_timeout(url):
    cache = django.DengineCache(url, {})
    cache.set("k", 1, None)
    assert (cache.incr("k", 0.5), cache.get("k")) == (1.5, 1.5)
    assert store_at(url).item("django//k/:1:k").remaining is None


@pytest.fixture
def moving(url):
    return MovingWindowRateLimiter(DengineStorage(f"dengine+{url}"))


def test_limits_112_a_high_cost_counts_against_later_low_ones(moving):
    assert [moving.hit(parse("10/hour"), cost=cost) for cost in (8, 3, 2, 1)] == [
        True,
        False,
        True,
        False,
    ]


def test_limits_152_a_cost_above_the_limit_is_refused(moving):
    assert not moving.hit(parse("10/hour"), cost=11)
    assert moving.get_window_stats(parse("10/hour")).remaining == 10


def test_limits_200_the_reset_time_follows_the_oldest_hit(moving):
    limit, before = parse("2/hour"), time.time()
    moving.hit(limit)
    between = time.time()
    moving.hit(limit)
    assert before <= moving.get_window_stats(limit).reset_time - 3600 <= between
