"""Runs all callers at once: the traffic, lock holders, watchers, candidates and an etcd client.

Direct callers begin with the node that will be sick. There are three of each through Nginx, whose
round robin gives one to every node. Each way has a watch of busy keys, and one of a quiet key that
is written only at the end.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product
from typing import Any

import uvloop

from dengine import AsyncClient, Client, Lock, errors
from tests.campaigns.chaos.changes import WatchLog
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.operations.sick.deployment import Deployment, url
from tests.campaigns.operations.sick.etcd_client import LeaseHolder
from tests.campaigns.operations.sick.traffic import KEYS, QUIET, WATCHED, Traffic
from tests.support.cluster import START_S, eventually

POLL_S = 0.1
CATCH_UP_S = 5.0  # for the watchers to deliver the last write, while the fault lasts
LARGE_WRITES, LARGE_BYTES, LARGE_PAUSE_S = 32, 256 << 10, 0.02
THREADS = 32  # more than there are callers


class Callers:
    """What the callers saw. It is complete once the block of `running` has ended."""

    def __init__(self, cluster: Deployment, first: Node, rate: int) -> None:
        order = [first, *cluster.others(first)]
        direct = [url((node.host, node.http)) for node in order]
        self.ways = {
            "direct": direct,
            **{f"nginx {n}": [url(cluster.proxies["nginx"])] for n in (1, 2, 3)},
            "haproxy": [url(cluster.proxies["haproxy"])],
        }
        self.traffic = Traffic(direct, cluster.proxies, rate)
        self.etcd = LeaseHolder([cluster.etcd[node.id] for node in order])
        self.watches: dict[str, WatchLog] = {}
        self.held: set[str] = set()
        self.lost_locks: list[tuple[float, str, Exception]] = []
        self.errors: list[tuple[float, str, Exception]] = []  # of all but traffic and etcd
        self.led: dict[str, list[float]] = {}  # times of each candidate's writes
        self.stopping, self.watched = threading.Event(), threading.Event()
        self.stopped = 0.0

    @contextmanager
    def running(self, *, candidates: bool = False) -> Iterator[None]:
        with ExitStack() as stack:
            pool = stack.enter_context(ThreadPoolExecutor(THREADS))
            stack.callback(self.watched.set)
            stack.callback(self.stopping.set)
            others = []
            for prefix, (way, urls) in product((WATCHED, QUIET), self.ways.items()):
                name = f"watch of {prefix.decode()}, {way}"
                client, self.watches[name] = stack.enter_context(Client(urls)), WatchLog(prefix)
                watch = client.watch(prefix=prefix, previous=True, timeout=POLL_S)
                others.append(pool.submit(self.note, name, self.follow, watch))
            for way, urls in self.ways.items():
                others.append(pool.submit(self.note, f"lock, {way}", self.hold, urls))
            others.append(
                pool.submit(
                    self.note,
                    "async lock, direct",
                    lambda name: uvloop.run(self.hold_async(name, self.ways["direct"])),
                )
            )
            for way in ("direct", "nginx 1") if candidates else ():
                self.led[f"lead, {way}"] = []
                others.append(pool.submit(self.note, f"lead, {way}", self.lead, self.ways[way]))
            others.append(pool.submit(self.etcd.run, self.stopping))
            eventually("the locks are held", lambda: len(self.held) > len(self.ways), START_S)
            self.traffic.create(KEYS)
            traffic = pool.submit(uvloop.run, self.traffic.run(self.stopping))
            eventually("the traffic flows", lambda: self.traffic.requests, START_S)
            yield
            self.stopped = time.monotonic()
            self.stopping.set()
            traffic.result()
            self.traffic.create([f"{QUIET.decode()}flag"])
            end = time.monotonic() + CATCH_UP_S
            while time.monotonic() < end and self.missed_events():
                time.sleep(POLL_S)
            self.watched.set()
            for other in others:
                other.result()

    def note(self, name: str, caller: Callable[..., object], *arguments: Any) -> None:
        """Run a caller, and record the error that ends it."""
        try:
            caller(name, *arguments)
        except errors.LeaseLostError as error:
            self.lost_locks.append((time.monotonic(), name, error))
        except (errors.Error, TimeoutError) as error:
            self.errors.append((time.monotonic(), name, error))

    def hold(self, name: str, urls: list[str]) -> None:
        with Client(urls) as client, client.lock(name) as lock:
            self.held.add(name)
            while not self.stopping.wait(POLL_S):
                lock.check()
            client.put(f"fenced/{name}", "v", fence=lock)  # the cluster must agree

    async def hold_async(self, name: str, urls: list[str]) -> None:
        async with AsyncClient(urls) as client, client.lock(name) as lock:
            self.held.add(name)
            while not self.stopping.is_set():
                lock.check()
                await asyncio.sleep(POLL_S)
            await client.put(f"fenced/{name}", "v", fence=lock)

    def lead(self, name: str, urls: list[str]) -> None:
        def work(lock: Lock) -> None:
            while not self.stopping.wait(POLL_S):
                client.put(f"fenced/{name}", "v", fence=lock)
                self.led[name].append(time.monotonic())

        with Client(urls) as client:
            client.lead(name, work)

    def follow(self, name: str, watch: Any) -> None:
        with watch:
            while not self.watched.is_set():
                try:
                    self.watches[name].take(next(watch))
                except TimeoutError:
                    pass
                except errors.UnavailableError as error:  # the watch is still open
                    self.errors.append((time.monotonic(), name, error))

    def write_large_values(self, end: float) -> None:
        """Write more than a node's prepared segments and its reserve of 4 MiB can hold."""
        with Client(self.ways["direct"][1:]) as client:
            for _ in range(LARGE_WRITES):
                self.note("large values", lambda key: client.put(key, bytes(LARGE_BYTES)))
                time.sleep(LARGE_PAUSE_S)
                if time.monotonic() > end:
                    return

    def acknowledged(self, prefix: bytes) -> dict[int, dict[bytes, bytes | None]]:
        """Return the acknowledged writes under a prefix, by revision."""
        return {
            op.revision: {op.key.encode(): (op.value or "").encode()}
            for op in self.traffic.history()
            if op.kind == "put" and op.outcome == "ok" and op.key.encode().startswith(prefix)
        }

    def missed_events(self) -> Counter[str]:
        writes = {prefix: self.acknowledged(prefix).items() for prefix in (WATCHED, QUIET)}
        return +Counter(
            {
                name: sum(log.changes.get(at) != changes for at, changes in writes[log.prefix])
                for name, log in self.watches.items()
            }
        )
