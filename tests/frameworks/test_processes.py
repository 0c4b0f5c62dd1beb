"""Limits, `once`, `memoize` and claims hold across processes, and when one of them dies."""

import pytest

from dengine.contrib.huey import DengineStorage
from tests.frameworks import callers, failover
from tests.frameworks.stores import store_at
from tests.support.cluster import eventually

pytestmark = pytest.mark.long


def test_a_limit_of_100_lets_100_requests_through_8_processes(url):
    results = callers.together(8, callers.hit_limits, url)
    assert {name: sum(each[name] for each in results) for name in results[0]} == {
        "fixed-window": 100,
        "moving-window": 100,
        "sliding-window-counter": 100,
    }


def test_50_callers_compute_once(url):
    assert callers.together(5, callers.compute_once, url) == [[1] * 20] * 5
    assert store_at(url).get_many(["runs/setup", "runs/cache"]) == [b"1", b"1"]


def run_and_die(function, url):
    process = callers.CONTEXT.Process(target=function, args=(url,))
    process.start()
    process.join(callers.WAIT_S)
    assert process.exitcode == 7


def test_another_caller_takes_over_from_a_dead_one(url):
    run_and_die(callers.die_in_once, url)
    assert store_at(url).once("setup", lambda: "second", str) == "second"


def test_the_task_of_a_dead_consumer_runs_again(url):
    storage = DengineStorage(url=url, read_timeout=0.1)
    storage.enqueue(b"task")
    run_and_die(callers.die_with_a_task, url)
    data, receipt = eventually(
        "the task is back", lambda: all(claim := storage.reserve()[:2]) and claim, 60
    )
    assert data == b"task"
    storage.ack(receipt)
    storage.close()
    assert store_at(url).count("huey/") == 0


def test_no_task_is_lost_when_the_leader_is_killed(tmp_path):
    assert failover.run(tmp_path, tasks=300, kills=1).lost == 0
