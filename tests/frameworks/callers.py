"""Functions that the tests run in other processes, and a way to start them together."""

import multiprocessing
import os
from concurrent.futures import ThreadPoolExecutor

from limits import parse
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES

import dengine
import dengine.contrib.limits
from dengine.contrib.huey import DengineHuey

WAIT_S = 120
CONTEXT = multiprocessing.get_context("forkserver")
CONTEXT.set_forkserver_preload([__name__, "dengine.store", "dengine.client", "dengine.cache"])


def together(count, function, *args):
    """Return the results of `function(barrier, *args)` in `count` processes."""
    barrier, results = CONTEXT.Barrier(count), CONTEXT.Queue()
    processes = [
        CONTEXT.Process(target=report, args=(results, function, barrier, *args))
        for _ in range(count)
    ]
    for process in processes:
        process.start()
    try:
        return [results.get(timeout=WAIT_S) for _ in processes]
    finally:
        for process in processes:
            process.kill()
            process.join()
        results.close()


def report(results, function, *args):
    try:
        results.put(function(*args))
    except Exception as error:
        results.put(error)


def hit_limits(barrier, url):
    """Return how many of 40 requests each strategy lets through."""
    storage, allowed = storage_from_string(f"dengine+{url}"), {}
    storage.check()
    for name, strategy in STRATEGIES.items():
        barrier.wait(WAIT_S)
        allowed[name] = sum(
            strategy(storage).hit(parse("100 per 50 years"), name) for _ in range(40)
        )
    return allowed


def compute_once(barrier, url):
    """Call `once` and a memoized function from ten threads. The functions count their runs."""
    store = dengine.connect(url)

    def slowly(name):
        """Finish only when all 50 callers are queued."""
        from tests.support.cluster import eventually

        runs = store.add(f"runs/{name}")
        eventually(
            "all callers wait",
            lambda: sum(b"/lock@" in key for key in store.keys(name)) == 50,
            WAIT_S / 2,
        )
        return runs

    @dengine.Cache(store).memoize(ttl=600)
    def memoized():
        return slowly("cache")

    barrier.wait(WAIT_S)
    with ThreadPoolExecutor(10) as pool:
        return [
            *pool.map(lambda _: store.once("setup", lambda: slowly("setup"), int), range(10)),
            *pool.map(lambda _: memoized(), range(10)),
        ]


def die_in_once(url):
    dengine.connect(url).once("setup", lambda: os._exit(7), str, ttl=1)


def die_with_a_task(url):
    DengineHuey(url=url, claim_ttl=1).storage.reserve()
    os._exit(7)
