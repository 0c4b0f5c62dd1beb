"""Run each program in examples/ as a subprocess, and check what its docstring promises.

The web applications and the process pool are run by tests/frameworks.
"""

import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.project.examples import START_S, Example
from tests.support.cluster import ROOT, Cluster, eventually, free_ports, request

FAILOVER_S = 5.0


@pytest.fixture
def running() -> Iterator[list[Example]]:
    """Yield a list of examples, which are killed after the test."""
    examples: list[Example] = []
    yield examples
    for example in examples:
        example.process.kill()
        example.process.wait()


def test_the_index_lists_every_example() -> None:
    listed = re.findall(r"\]\((\w+\.py)\)", (ROOT / "examples" / "README.md").read_text())
    assert sorted(listed) == sorted(path.name for path in ROOT.glob("examples/*.py"))


@pytest.mark.long
def test_store(tmp_path: Path) -> None:
    example = Example(tmp_path, "store.py", tmp_path / "data")
    assert example.process.wait(START_S) == 0, example.lines
    assert example.lines == [
        "10 words at revision 12",
        "word/the = 3",
        "False",
        "9 words, word/fox = 1",
    ]


@pytest.mark.long
def test_embeddings(tmp_path: Path) -> None:
    example = Example(tmp_path, "embeddings.py", tmp_path / "data")
    assert example.process.wait(4 * START_S) == 0, example.lines
    assert example.lines == ["the closest of 2000 vectors is doc7, with a score of 1.0"]


def test_an_application_with_an_engine(tmp_path: Path, running: list[Example]) -> None:
    (port,) = free_ports(1)
    app = Example(tmp_path, "embedded_node.py", tmp_path / "data", port)
    running.append(app)
    app.wait_for("serving on")
    responses = [request(port, "POST", "/page").body for _ in range(3)]
    assert responses == [b"1\n", b"2\n", b"3\n"]
    assert request(port, "GET", "/page").body == b"3\n"
    assert request(port, "PUT", "/page").status == 405


@pytest.mark.long
def test_three_applications_count_every_visit_once(tmp_path: Path, running: list[Example]) -> None:
    cluster = Cluster(tmp_path)  # only its configurations are used
    ports = free_ports(3)
    for node, port in zip(cluster.nodes.values(), ports, strict=True):
        running.append(Example(node.directory, "embedded_node.py", node.config, port))
    for app in running:
        app.wait_for("serving on")
    counts = [int(request(port, "POST", "/page").body) for _ in range(5) for port in ports]
    assert counts == list(range(1, 16))
    assert {request(port, "GET", "/page").body for port in ports} == {b"15\n"}


@pytest.mark.long
def test_the_task_moves_with_the_leader(tmp_path: Path, running: list[Example]) -> None:
    cluster = Cluster(tmp_path)
    for node in cluster.nodes.values():
        running.append(Example(node.directory, "leader_task.py", node.config))

    def holder(among: list[Example]) -> Example | None:
        return next((e for e in among if any(x.startswith("tick") for x in e.lines)), None)

    first = eventually("a tick", lambda: holder(running), START_S)
    first.wait_for("tick 3")
    first.stop(signal.SIGKILL)
    last = int(first.lines[-1].split()[1])
    others = [example for example in running if example is not first]
    second = eventually("a tick from another process", lambda: holder(others), FAILOVER_S)
    resumed = next(int(x.split()[1]) for x in second.lines if x.startswith("tick"))
    assert last <= resumed - 1 <= last + 1  # one may have been written but not printed
    assert sum(any("runs the task" in line for line in e.lines) for e in others) == 1
    for example in others:
        assert example.stop() == 0, example.lines


@pytest.mark.long
def test_the_ledger_survives_a_leader_crash(tmp_path: Path, running: list[Example]) -> None:
    cluster = Cluster(tmp_path)
    ports = free_ports(3)
    for node, port in zip(cluster.nodes.values(), ports, strict=True):
        running.append(Example(node.directory, "ledger.py", node.config, port))
    for app in running:
        app.wait_for("serving on")
    assert request(ports[0], "POST", "/ann/100").body == b"100\n"
    assert request(ports[1], "POST", "/ann/bob/101").body == b"not enough money\n"
    assert request(ports[1], "POST", "/ann/bob/x").status == 400
    balance = 100
    for victim in range(3):  # one of them is the leader
        assert running[victim].stop(signal.SIGKILL) == -signal.SIGKILL
        port = ports[(victim + 1) % 3]

        def transfer(port: int = port) -> bytes:
            response = request(port, "POST", "/ann/bob/1")
            assert response.status in (0, 200, 503), response  # never 504
            return response.body if response.status == 200 else b""

        balance -= 1
        assert eventually("a transfer", transfer, FAILOVER_S) == b"%d\n" % balance
        node = list(cluster.nodes.values())[victim]
        running[victim] = Example(node.directory, "ledger.py", node.config, ports[victim])
        running[victim].wait_for("serving on")
    assert {request(port, "GET", "/bob").body for port in ports} == {b"3\n"}


@pytest.mark.long
def test_from_etcd_copies_keys_without_a_lease(tmp_path: Path) -> None:
    keys = [{"key": "YQ==", "value": "MQ=="}, {"key": "Yg=="}, {"key": "Yw==", "lease": 7}]
    with Cluster(tmp_path, 1) as cluster:
        url = f"127.0.0.1:{cluster.nodes[1].http}"
        subprocess.run(
            [sys.executable, "-m", "examples.from_etcd", url],
            cwd=ROOT,
            check=True,
            input=json.dumps({"kvs": keys}).encode(),
            timeout=START_S,
        )
        assert [cluster.get(1, key).json.get("value") for key in "abc"] == ["1", "", None]


def test_from_etcd_refuses_an_incomplete_dump() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "examples.from_etcd", ""],
        cwd=ROOT,
        input=json.dumps({"kvs": [{"key": "YQ=="}], "more": True}).encode(),
        capture_output=True,
        timeout=START_S,
    )
    assert done.returncode == 1
    assert b"--limit" in done.stderr


@pytest.mark.long
def test_from_etcd_never_lowers_a_revision_and_reports_large_keys(tmp_path: Path) -> None:
    def failure(revision: int) -> str:
        dump = {"header": {"revision": revision}, "kvs": [{"key": "eHh4" * 1400}, {"key": "YQ=="}]}
        done = subprocess.run(
            [sys.executable, "-m", "examples.from_etcd", url],
            cwd=ROOT,
            input=json.dumps(dump),
            text=True,
            capture_output=True,
            timeout=START_S,
        )
        assert done.returncode == 1
        assert "Traceback" not in done.stderr
        return done.stderr

    with Cluster(tmp_path, 1) as cluster:
        url = f"127.0.0.1:{cluster.nodes[1].http}"
        assert "dengine restore" in failure(10**9)
        assert cluster.get(1, "a").status == 404
        assert "cannot copy b'xxx" in failure(500)
        assert int(cluster.get(1, "a").headers["ETag"].strip('"')) > 500
        assert cluster.get(1, "from_etcd.tmp").status == 404
