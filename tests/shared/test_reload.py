"""After a reload, no new worker is served by the state machines of the old release."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

import dengine
from dengine.errors import ConfigError
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long
OLD = """
import dataclasses, os, dengine
PRICE = 100
@dataclasses.dataclass
class Order:
    price: int
class Orders(dengine.Machine):
    def __init__(self):
        self.all = []
    @dengine.command
    def buy(self) -> int:
        self.all.append(Order(PRICE))
        return self.all[-1].price
    @dengine.query
    def total(self) -> int:
        return sum(each.price for each in self.all)
    @dengine.query
    def pid(self) -> int:
        return os.getpid()
"""
EDITED = OLD.replace("Order(PRICE)", "Order(PRICE + 20)")
# Evaluates each line of its input.
WORKER = """
import sys, dengine, shop
with eval(sys.argv[2]) as store:
    orders = store.machine("orders")
    for line in sys.stdin:
        try:
            print(eval(line), flush=True)
        except dengine.errors.Error as error:
            print(repr(error), flush=True)
"""
OPEN = "dengine.open(sys.argv[1], shared=True, machines={'orders': shop.Orders})"
CONNECT = "dengine.connect(sys.argv[1])"


@pytest.fixture(params=["in place", "in its own directory"])
def start(request, tmp_path):
    """Return a function that installs a release, starts a worker and returns its `ask`."""

    def start(source, how=OPEN, data=tmp_path / "data", wait=True):
        def ask(line):
            print(line, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        home = tmp_path / ("app" if request.param == "in place" else f"app{hash(source)}")
        home.mkdir(exist_ok=True)
        if not (file := home / "shop.py").exists() or file.read_text() != source:
            file.write_text(source)
        command = [sys.executable, "-B", "-c", WORKER, data, how]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = stack.enter_context(subprocess.Popen(command, cwd=home, text=True, **pipes))
        assert not wait or ask("1") == "1"
        return ask

    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONDONTWRITEBYTECODE", "1")
        yield start


@pytest.mark.parametrize("source", [EDITED, OLD.replace("100", "120")], ids=["body", "constant"])
def test_new_workers_restart_the_helper_once(start, tmp_path, source):
    old = start(OLD)
    assert old("orders.buy()") == "100"
    new = [start(source, wait=False) for _ in range(3)]
    assert [ask("orders.buy()") for ask in (*new, old)] == ["120"] * 4
    assert old("orders.total()") == "580"
    assert (tmp_path / "data/node.log").read_text().count("stopping") == 1


@pytest.mark.parametrize("source", [EDITED, OLD.replace("100", "120")], ids=["body", "constant"])
@pytest.mark.parametrize("start", ["in its own directory"], indirect=True)
@pytest.mark.parametrize("is_installed_late", [False, True])
def test_old_job_does_not_leave_new_workers_with_its_commands(
    start, tmp_path, source, is_installed_late
):
    (previous := tmp_path / f"app{hash(OLD)}").mkdir()
    (previous / "shop.py").write_text(OLD)
    new = start(source)
    assert new("orders.buy()") == "120"
    if is_installed_late:  # as when the job's image is pulled
        os.utime(previous / "shop.py", (0, 0))
    assert start(OLD)("orders.total()") == "120"
    for error in ("NotProposedError", "ConfigError"):  # the first call is sent to the old helper
        assert re.match(f"{error}.*other code for orders.buy", new("orders.buy()"))
    assert new("store.put('key', 'value')") == "1"
    assert [ask("orders.buy()") for ask in (start(source), new)] == ["120"] * 2
    assert new("orders.total()") == "360"


def test_rollback_restarts_the_helper(start):
    for source, price in ((OLD, "100"), (EDITED, "120"), (OLD, "100")):
        assert start(source)("orders.buy()") == price


def test_idle_old_worker_restarts_the_new_code(start):
    old, new = start(OLD), start(OLD.replace("100", "120"))
    assert new("orders.buy()") == "120"
    os.kill(int(new("orders.pid()")), signal.SIGKILL)
    assert old("orders.total()") == "120"
    assert [ask("orders.buy()") for ask in (old, new)] == ["120"] * 2


def test_comment_restarts_nothing(start):
    pid = start(OLD)("orders.pid()")
    assert start(OLD.replace("100", "100  # cents"))("orders.pid()") == pid


def test_helper_stays_if_the_new_code_cannot_start(start):
    old = start(OLD)
    assert old("orders.buy()") == "100"
    new = start(OLD.replace("price: int", "cents: int"))
    assert "ConfigError" in new("orders.buy()")
    assert "lacks the field Order.price" in new("orders.total()")
    assert (new("store.put('key', 'value')"), old("orders.total()")) == ("1", "100")


@pytest.mark.parametrize("source", [EDITED, OLD.replace("100", "120")], ids=["body", "constant"])
def test_connect_restarts_no_helper_and_calls_no_old_code(start, source):
    old, new = start(OLD), start(source, CONNECT)
    assert "other code for orders.buy" in new("orders.buy()")
    assert (new("store.put('key', 'value')"), old("orders.buy()")) == ("1", "100")


def test_calls_fail_until_the_server_has_the_new_code(start, tmp_path):
    cluster = Cluster(tmp_path, 1, settings={"machines": {"orders": "shop:Orders"}})
    node = cluster.nodes[1]
    (node.directory / "shop.py").write_text(OLD)
    with cluster:
        old, new = start(OLD, CONNECT, node.data), start(EDITED, OPEN, node.data)
        assert "restart `dengine serve`" in new("orders.buy()")
        assert (new("store.put('key', 'value')"), old("orders.buy()")) == ("1", "100")
        cluster.terminate(1)
        (node.directory / "shop.py").write_text(EDITED)
        cluster.restart(1)
        assert [ask("orders.buy()") for ask in (new, old)] == ["120"] * 2


@pytest.mark.parametrize(
    ("name", "value"),
    [("limits.value_bytes", 1000), ("raft.read_consistency.default_policy", "EventualRead")],
)
def test_option_that_changes_results_is_not_ignored(tmp_path, name, value):
    async def start():
        await dengine.Engine.open(tmp_path, shared=True, overrides={name: value}).start()

    with dengine.open(tmp_path, shared=True), pytest.raises(ConfigError, match=name):
        asyncio.run(start())
