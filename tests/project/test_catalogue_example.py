"""examples/catalogue.py finishes each job once, while workers and the leader are killed."""

import os
import signal
from contextlib import ExitStack

import pytest

import dengine
from tests.project.examples import START_S, Example
from tests.shared.processes import node_pid
from tests.support.cluster import ROOT, Cluster, eventually

JOBS = 2000
WORKERS = 4


def test_it_is_short():
    assert len((ROOT / "examples" / "catalogue.py").read_text().splitlines()) <= 120


@pytest.mark.long
@pytest.mark.parametrize("kind", ["directory", "cluster"])
def test_each_job_finishes_once(tmp_path, kind):
    def start(name, *arguments):
        example = Example(tmp_path / name, "catalogue.py", target, *arguments)
        stack.callback(example.process.wait)
        stack.callback(example.process.kill)
        return example

    def finished():
        return int(db.get("totals/finished", b"0", timeout=START_S))

    with ExitStack() as stack:
        target = tmp_path / "data"
        if kind == "cluster":
            cluster = stack.enter_context(Cluster(tmp_path))
            target = ",".join(f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values())
        db = stack.enter_context(dengine.connect(target))
        assert start("load", "load", JOBS).process.wait(START_S) == 0
        workers = [start(f"worker{n}", "work") for n in range(WORKERS)]
        for kills in range(1, WORKERS):
            eventually("progress", lambda kills=kills: finished() > 200 * kills, 4 * START_S)
            workers.pop(0).process.kill()
            workers.append(start(f"new{kills}", "work"))
            if kills == 2 and kind == "cluster":
                cluster.kill(cluster.wait_leader())
            elif kills == 2:
                os.kill(node_pid(target), signal.SIGKILL)
        for each in workers:
            assert each.process.wait(8 * START_S) == 0, each.lines
            assert f"{JOBS} jobs finished, 0 waiting" in each.lines  # after any warnings

        paths = [*db.typed("files/").keys()]
        assert len(paths) == JOBS
        assert [*db.typed("status/").keys()] == [f"done/{path}" for path in paths]
        assert db.txn([{"prefix": "files/", "version": 2}]).succeeded  # loaded, and then finished
