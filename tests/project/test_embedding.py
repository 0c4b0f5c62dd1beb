"""Runs the commands of docs/embedding.md, and faults under load through both of its proxies."""

import json
import os
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count, pairwise

import pytest

from tests.support.cluster import ROOT, START_S, eventually, request
from tests.support.manual import Shell, blocks
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.long, needs_program("nginx"), needs_program("haproxy")]

BLOCKS = blocks(ROOT / "docs" / "embedding.md")
RESTART = next(n for n, block in enumerate(BLOCKS) if block.code.startswith("kill"))
STOP, START, WAIT = BLOCKS[RESTART : RESTART + 3]
PROXIES = {"haproxy": 8090, "nginx": 8080}
CALLERS = 4  # per proxy


class Shop(Shell):
    def follow(self, *steps, instance=2):
        """Run blocks of the guide. Those for instance 2 can be applied to another."""
        for step in steps:
            code = step.code
            for word in ("shop2", "n2.", "8002", "10002"):
                code = code.replace(word, word.replace("2", str(instance)))
            assert step.output in (None, self.execute(step._replace(code=code))), code

    def passes(self, instance, path):
        return request(self.ports[10000 + instance], "GET", path, timeout=1).status == 200

    def leader(self):
        return eventually(
            "a leader", lambda: [i for i in (1, 2, 3) if self.passes(i, "/primary")], START_S
        )[0]

    def signal(self, instance, number):
        os.kill(int((self.directory / f"db/shop{instance}/lock").read_text()), number)

    def order(self, port, item):
        body, headers = json.dumps({"item": item}), {"Content-Type": "application/json"}
        return request(self.ports[port], "POST", "/orders", body, headers, 20)


class Load:
    """Callers that place orders and read through both proxies, without retries of their own."""

    def __init__(self, shop):
        self.shop, self.phase, self.done = shop, "start", threading.Event()
        self.orders = {}  # the response, by item
        self.failures = Counter()
        self.acknowledged = {name: [] for name in PROXIES}  # times

    def call(self, proxy, caller):
        for n in count():
            if self.done.wait(0.02):
                return
            item, phase = f"{proxy} {caller} {n}", self.phase
            write = self.orders[item] = self.shop.order(PROXIES[proxy], item)
            if write.status == 200:
                self.acknowledged[proxy].append(time.monotonic())
            read = request(self.shop.ports[PROXIES[proxy]], "GET", "/kv/color", timeout=20)
            for kind, response in (("write", write), ("read", read)):
                if response.status != 200:
                    self.failures[proxy, phase, kind, response.status] += 1

    def wait_for_orders(self):
        for times in self.acknowledged.values():
            eventually("more orders", lambda t=times, n=len(times): len(t) > n + 100, 60)  # noqa: B008


def inject_faults(shop, load):
    load.wait_for_orders()
    load.phase = "kill"
    shop.signal(killed := shop.leader(), signal.SIGKILL)
    load.wait_for_orders()
    shop.follow(START, WAIT, instance=killed)
    load.phase = "freeze"
    shop.signal(frozen := max({1, 2, 3} - {shop.leader(), killed}), signal.SIGSTOP)
    try:
        load.wait_for_orders()
    finally:
        shop.signal(frozen, signal.SIGCONT)
    shop.follow(WAIT, instance=frozen)
    load.phase = "restart"
    for instance in (1, 2, 3):
        shop.follow(STOP, START, WAIT, instance=instance)
    load.wait_for_orders()


@pytest.fixture
def shop(tmp_path):
    with closing(Shop(tmp_path, ROOT / "config")) as shop:
        shop.follow(*BLOCKS[:RESTART])
        yield shop


def test_no_acknowledged_order_is_lost_or_doubled(shop):
    load = Load(shop)
    with ThreadPoolExecutor(2 * CALLERS) as pool:
        callers = [pool.submit(load.call, name, n) for name in PROXIES for n in range(CALLERS)]
        try:
            inject_faults(shop, load)
        finally:
            load.done.set()
    for caller in callers:
        caller.result()
    shop.follow(*BLOCKS[RESTART + 3 :])
    placed, *others = (request(shop.ports[8000 + i], "GET", "/orders").json for i in (1, 2, 3, 4))
    assert others == [placed] * 3
    assert len(set(placed)) == len(placed)
    for item, response in load.orders.items():
        if response.status == 200:
            assert placed[response.json["number"] - 1] == item
        elif response.status == 503:
            assert item not in placed
    for name, times in load.acknowledged.items():
        pause = max(later - earlier for earlier, later in pairwise(times))
        print(f"{name}: {len(times)} orders, longest pause {pause:.2f} s")
    print("failed:", dict(load.failures))


def test_statuses_without_a_majority(shop):
    leader = shop.leader()
    assert shop.order(8000 + leader, "").status == 400
    for follower in {1, 2, 3} - {leader}:
        shop.signal(follower, signal.SIGKILL)
    assert shop.order(8000 + leader, "at once").status in (503, 504)
    assert shop.order(8000 + leader, "later").status == 503
    for port in PROXIES.values():
        assert request(shop.ports[port], "GET", "/kv/color?local=1").json == {"value": "blue"}
