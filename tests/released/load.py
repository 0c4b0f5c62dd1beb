"""A write load for clusters whose nodes are being restarted or upgraded."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

from dengine.client import Client
from tests.support.cluster import Cluster, eventually


class Load:
    """Writers that use all nodes, each with its own keys. Every request must succeed."""

    def __init__(self, cluster: Cluster, writers: int = 2) -> None:
        self.urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        self.stopping = threading.Event()
        self.counts = [0] * writers
        self.pool = ThreadPoolExecutor(writers)
        self.writers = [self.pool.submit(self.write, n) for n in range(writers)]

    def write(self, writer: int) -> int:
        """Write until stopped, and return the number of keys written."""
        n = 0
        with Client(self.urls[writer:] + self.urls[:writer], timeout=15) as client:
            while not self.stopping.is_set():
                client.put(f"{writer}/{n}", b"%d" % n)
                assert client.get(f"{writer}/{n}") == b"%d" % n
                self.counts[writer] = n = n + 1
        return n

    def wait_for_progress(self) -> None:
        """Wait until each writer has begun and finished another write."""
        for n, writer in enumerate(self.writers):
            goal = self.counts[n] + 2
            eventually("it writes", lambda: self.counts[n] >= goal or writer.done(), 30)  # noqa: B023

    def stop(self) -> None:
        """Stop the writers and check that the store holds exactly what they wrote."""
        self.stopping.set()
        written = [writer.result(30) for writer in self.writers]
        self.pool.shutdown()
        with Client(self.urls) as client:
            for writer, count in enumerate(written):
                assert count
                assert dict(client.items(f"{writer}/")) == {
                    f"{writer}/{n}".encode(): b"%d" % n for n in range(count)
                }
