"""Threads that keep making requests while a test does something else, such as restarting nodes."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Self

from dengine import Client
from tests.support.cluster import Cluster, eventually

WAIT_S = 30.0


class Load:
    """Calls each step with 0, 1, 2 and so on, in a thread of its own, during a `with` block.

    A step that raises ends its thread, and the end of the block raises that error.
    """

    def __init__(self, *steps: Callable[[int], object], pause_s: float = 0.0) -> None:
        self.counts = [0] * len(steps)  # the completed calls of each step
        self._steps, self._pause_s = steps, pause_s
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(len(steps))

    def __enter__(self) -> Self:
        self._threads = [self._pool.submit(self._repeat, i) for i in range(len(self._steps))]
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        with self._pool:
            for thread in self._threads:
                thread.result(WAIT_S)

    def wait_for_progress(self) -> None:
        """Wait until each thread has begun and finished another step, or has failed."""
        for i in range(len(self._steps)):
            eventually("the load goes on", partial(self._reached, i, self.counts[i] + 2), WAIT_S)

    def _reached(self, i: int, count: int) -> bool:
        return self.counts[i] >= count or self._threads[i].done()

    def _repeat(self, i: int) -> None:
        while not self._stopping.wait(self._pause_s):
            self._steps[i](self.counts[i])
            self.counts[i] += 1


@contextmanager
def checked_writes(cluster: Cluster, writers: int = 2) -> Iterator[Load]:
    """Write new keys through all nodes, and read each one back. Every request must succeed.

    After the block, the store must hold exactly what the writers wrote under their prefixes.
    """

    def write(client: Client, writer: int, n: int) -> None:
        client.put(f"{writer}/{n}", b"%d" % n)
        assert client.get(f"{writer}/{n}") == b"%d" % n

    urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(urls[i:] + urls[:i], 15)) for i in range(writers)]
        with Load(*(partial(write, client, i) for i, client in enumerate(clients))) as load:
            yield load
    with Client(urls) as client:
        for writer, count in enumerate(load.counts):
            assert count
            assert dict(client.items(f"{writer}/")) == {
                f"{writer}/{n}".encode(): b"%d" % n for n in range(count)
            }
