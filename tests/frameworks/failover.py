"""Runs huey tasks on three nodes while the leader is killed, and counts lost and repeated ones.

    python -m tests.frameworks.failover --tasks 10000 --kills 10

Two real consumer processes run the tasks. Each run appends its number to a file.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import dengine
from dengine.contrib.huey import DengineHuey
from tests.frameworks.upstream import cluster_url
from tests.support.cluster import ROOT, Cluster, eventually

WAIT_S = 120
CONSUMER = """
import sys
from tests.frameworks.failover import application
application(sys.argv[1])[0].create_consumer(workers=2).run()
"""


class Result(NamedTuple):
    runs: int
    lost: int
    repeated: int


def application(url):
    huey = DengineHuey(url=url, results=False)

    def record(path, number):
        with open(path, "a") as file:
            file.write(f"{number}\n")

    record.__module__ = "failover"  # part of the task's name, which must not be __main__
    return huey, huey.task()(record)


def run(directory: Path, tasks: int, kills: int) -> Result:
    log = directory / "runs"
    log.touch()

    def numbers():
        return log.read_text().split()

    with Cluster(directory / "nodes") as cluster, ExitStack() as stack:
        url = cluster_url(cluster)
        huey, record = application(url)
        stack.callback(huey.storage.store.close)
        for _ in range(2):
            consumer = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-c", CONSUMER, url],
                    env={**os.environ, "PYTHONPATH": str(ROOT)},
                )
            )
            stack.callback(consumer.kill)
        pool = stack.enter_context(ThreadPoolExecutor(1))
        for kill in range(kills):  # each while its share of tasks is being enqueued and run
            share = range(tasks * kill // kills, tasks * (kill + 1) // kills)
            producing = pool.submit(lambda share=share: [record(str(log), n) for n in share])
            goal = share.start + len(share) // 10
            eventually("tasks run", lambda goal=goal: len(numbers()) > goal, WAIT_S)
            cluster.kill(leader := cluster.wait_leader())
            cluster.wait_leader()
            cluster.start(leader)
            cluster.wait_caught_up(leader)
            producing.result(WAIT_S)
        with dengine.connect(url) as client:
            eventually("no task is left", lambda: not client.count("huey/huey/tasks/"), WAIT_S)
    runs = numbers()
    return Result(len(runs), len({*range(tasks)} - {*map(int, runs)}), len(runs) - len({*runs}))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--kills", type=int, default=10)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        result = run(Path(scratch), options.tasks, options.kills)
    print(
        f"{options.tasks} tasks, {options.kills} leaders killed: {result.runs} runs, "
        f"{result.lost} lost, {result.repeated} repeated"
    )
    sys.exit(result.lost != 0)
