"""Counts the failed writes of four callers during ordinary faults, to compare two versions.

    python -m tests.life.failures [SCENARIO...]

It needs root. `curl` stands for a new connection per write, without retries. The pause is the
median, over the faults of a scenario, of the longest write of each caller.
"""

import asyncio
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from dengine import AsyncClient, Client, errors
from tests.chaos.ground import enter_namespaces, obey_signals, scratch
from tests.life.sick.deployment import Address, Deployment, deploy, set_disk, url
from tests.life.sick.faults import comes_back, cut, fill_disk

INTERVAL_S = 0.02
Callers = dict[str, Callable[[], object]]


class Write(NamedTuple):
    began: float
    seconds: float
    failed: bool


def curl(address: Address) -> None:
    with closing(HTTPConnection(*address, timeout=20)) as connection:
        connection.request("PUT", "/kv/k", b"v", {"Idempotency-Key": os.urandom(8).hex()})
        if (status := connection.getresponse().status) != 200:
            raise HTTPException(status)


@contextmanager
def callers_of(cluster: Deployment, spared: list[int]) -> Iterator[Callers]:
    """Plain curl goes to the node `spared[0]`, which the faults keep running."""
    addresses = {i: (node.host, node.http) for i, node in cluster.nodes.items()}
    urls = [*map(url, addresses.values())]
    with Client(urls) as client, closing(asyncio.new_event_loop()) as loop:
        async_client = AsyncClient(urls)
        yield {
            "curl": lambda: curl(addresses[spared[0]]),
            "curl, Nginx": lambda: curl(cluster.proxies["nginx"]),
            "Client": lambda: client.put("k", "v"),
            "AsyncClient": lambda: loop.run_until_complete(async_client.put("k", "v")),
        }
        loop.run_until_complete(async_client.close())


def write(caller: Callable[[], object]) -> Write:
    began, failed = time.monotonic(), False
    try:
        caller()
    except (OSError, HTTPException, errors.Error):
        failed = True
    return Write(began, time.monotonic() - began, failed)


# Each scenario yields before a fault, with the node that it will hit.
def leader_changes(cluster: Deployment) -> Iterator[int]:
    for _ in range(50):
        yield (leader := cluster.choose("leader")).id
        leader.kill()
        cluster.choose("leader")
        leader.start()
        comes_back(leader, "/ready")
        time.sleep(0.6)  # until it may vote


def partitions(cluster: Deployment) -> Iterator[int]:
    for seconds in range(1, 11):
        yield (node := cluster.choose("leader" if seconds % 2 else "follower")).id
        heal = cut(cluster, node, sending=True, receiving=True)
        time.sleep(seconds)
        assert heal()
        comes_back(node, "/ready")
        curl((node.host, node.http))
        time.sleep(1)


def slow_disks(cluster: Deployment) -> Iterator[int]:
    for ms in (200, 800):
        yield 0
        for node in cluster.nodes.values():
            set_disk(node, ms)
        time.sleep(10)


def full_disk(cluster: Deployment) -> Iterator[int]:
    yield (leader := cluster.choose("leader")).id
    is_full = fill_disk(cluster, leader)
    with Client(url(cluster.proxies["nginx"])) as client:
        for _ in range(500):
            if not is_full():
                client.put("large", bytes(500_000))
    assert is_full()
    time.sleep(10)


def under_load(cluster: Deployment, faults: Iterator[int]) -> Iterator[str]:
    stop, spared, times = threading.Event(), [1], []

    def repeat(caller: Callable[[], object]) -> list[Write]:
        return [write(caller) for _ in iter(lambda: stop.wait(INTERVAL_S), True)]

    with callers_of(cluster, spared) as callers, ThreadPoolExecutor(len(callers)) as pool:
        results = pool.map(repeat, callers.values())
        try:
            for hit in faults:
                spared[0] = hit % 3 + 1
                times.append(time.monotonic())
                time.sleep(0.2)
        finally:
            stop.set()
        periods = [*zip(times, [*times[1:], time.monotonic()], strict=True)]
        for name, writes in zip(callers, results, strict=True):
            pause = statistics.median(
                max((each.seconds for each in writes if start <= each.began < end), default=0)
                for start, end in periods
            )
            failed = sum(each.failed for each in writes)
            yield f"{name}: {failed} of {len(writes)} failed, pause {pause:.3f} s"


def restart(cluster: Deployment) -> None:
    for node in cluster.nodes.values():
        node.kill()
    for node in cluster.nodes.values():
        node.start()


def administer(cluster: Deployment, *arguments: str) -> None:
    """Run a command on the machine of node 1."""
    command = [*cluster.network.enter(1), sys.executable, "-m", "dengine", *arguments]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def restore(cluster: Deployment, backup: str) -> None:
    first, *others = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.kill()
        node.wipe()
    administer(cluster, "restore", backup, str(first.directory / "disk/db"))
    for node in cluster.nodes.values():
        node.start()
    assert comes_back(first, "/ready")
    for node in others:
        options = "--promote", "--health", url((first.host, first.health))
        administer(cluster, "member", "add", str(node.id), f"{node.host}:{node.raft}", *options)


def first_writes(cluster: Deployment) -> Iterator[str]:
    """After an idle time above the retention, in which a lease keeps the replicated time running,
    after each of five restarts of all nodes, and after restores that move the time back and on."""
    first = cluster.nodes[1]
    early, late = (str(first.directory / name) for name in ("early.backup", "late.backup"))

    def idle() -> None:
        administer(cluster, "backup", url((first.host, first.health)), early)
        time.sleep(60)
        administer(cluster, "backup", url((first.host, first.health)), late)

    events = [idle, *[partial(restart, cluster)] * 5]
    events += [partial(restore, cluster, backup) for backup in (early, late)]
    with callers_of(cluster, [1]) as callers, Client(url(cluster.proxies["nginx"])) as client:
        client.put("lease", "v", ttl=3600)
        failed = {name: int(write(caller).failed) for name, caller in callers.items()}
        for event in events:
            event()
            assert all(comes_back(node, "/health") for node in cluster.nodes.values())
            with ThreadPoolExecutor(len(callers)) as pool:
                for name, result in zip(callers, pool.map(write, callers.values()), strict=True):
                    failed[name] += result.failed
    return (f"{name}: {count} of {len(events) + 1} failed" for name, count in failed.items())


def main() -> None:
    obey_signals()
    enter_namespaces("tests.life.failures")
    for scenario in (leader_changes, partitions, slow_disks, full_disk, first_writes):
        if sys.argv[1:] and scenario.__name__ not in sys.argv[1:]:
            continue
        with scratch("dengine-failures-") as root, deploy(root, "MemFirst", True) as cluster:
            lines = scenario(cluster)
            if scenario is not first_writes:
                lines = under_load(cluster, lines)
            print(f"{scenario.__name__:15}", "; ".join(lines), flush=True)


if __name__ == "__main__":
    main()
