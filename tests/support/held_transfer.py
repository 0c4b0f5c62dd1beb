"""A cluster in which a replaced node has received part of a snapshot, and waits for the rest."""

import asyncio
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from functools import partial

from tests.support.cluster import Cluster, eventually, request

SETTINGS = {"log.segment_bytes": 1 << 20, "raft.snapshot.keep_bytes": 0}
REPLACED = 3
KEYS, VALUE_BYTES = 28, 500_000
# Of the snapshot, before the rest is held. The rest exceeds the 8 MiB that a follower requests at
# once, so the leader cannot have sent everything, however much the sockets buffer.
PASSED_BYTES = 4 << 20
HEARTBEAT_BYTES = 4096  # more than a connection without entries carries at once
WAIT_S = 30.0


class Relays:
    """Forward the nodes' Raft ports. Large frames wait once `budget` bytes of them have passed."""

    def __init__(self) -> None:
        self.budget = float("inf")
        self.loop = asyncio.new_event_loop()
        self.released, self.stopping = asyncio.Event(), asyncio.Event()
        self.listening = threading.Event()

    def release(self) -> None:
        self.loop.call_soon_threadsafe(self.released.set)

    def run(self, ports: list[int]) -> None:
        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            runner.run(self.serve(ports))

    async def serve(self, ports: list[int]) -> None:
        async with AsyncExitStack() as stack:
            for port in ports:
                server = await asyncio.start_server(partial(self.relay, port), "127.0.0.1", port)
                stack.callback(server.close)
            self.listening.set()
            await self.stopping.wait()

    async def relay(
        self, port: int, near_reader: asyncio.StreamReader, near: asyncio.StreamWriter
    ) -> None:
        with closing(near), suppress(OSError, asyncio.CancelledError):
            far_reader, far = await asyncio.open_connection("127.0.0.2", port)
            with closing(far):
                await asyncio.gather(self.copy(near_reader, far), self.copy(far_reader, near))

    async def copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            while data := await reader.read(1 << 16):
                if len(data) > HEARTBEAT_BYTES:
                    self.budget -= len(data)
                    if self.budget < 0:
                        await self.released.wait()
                writer.write(data)


def listen_behind_relay(cluster: Cluster, node: int) -> None:
    config, listen = cluster.nodes[node].config, 'listen_address = "127.0.0.'
    config.write_text(config.read_text().replace(f"{listen}1", f"{listen}2"))


@contextmanager
def emptied_node(cluster: Cluster) -> Iterator[Callable[[], None]]:
    """Start a cluster that has SETTINGS, and restart node REPLACED with an empty directory.

    Yields the function that lets a transfer to that node finish.
    """
    relays = Relays()
    thread = threading.Thread(target=relays.run, args=([n.raft for n in cluster.nodes.values()],))
    thread.start()
    try:
        assert relays.listening.wait(WAIT_S)
        for node in cluster.nodes:
            listen_behind_relay(cluster, node)
        with cluster:
            cluster.kill(REPLACED)
            shutil.rmtree(cluster.nodes[REPLACED].data)
            fill(cluster)
            relays.budget = PASSED_BYTES
            cluster.join(REPLACED)
            listen_behind_relay(cluster, REPLACED)
            cluster.start(REPLACED)
            eventually(
                "all nodes are connected",
                lambda: all(len(state(cluster, node)["connected"]) == 2 for node in cluster.nodes),
                WAIT_S,
            )
            yield relays.release
    finally:
        relays.loop.call_soon_threadsafe(relays.stopping.set)
        thread.join()


def fill(cluster: Cluster) -> None:
    """Write the keys, until the start of the log is only in snapshots."""
    leader = cluster.wait_leader(other_than=[REPLACED])
    for key in range(KEYS):
        value = os.urandom(VALUE_BYTES)
        assert request(cluster.nodes[leader].http, "PUT", f"/kv/{key}", value).status == 200
    cluster.compact(leader)


def replace_until_held(cluster: Cluster) -> None:
    port = cluster.nodes[cluster.wait_leader()].health
    assert request(port, "POST", f"/admin/member/replace?id={REPLACED}").status == 200
    eventually(
        "the transfer is under way",
        lambda: state(cluster, REPLACED)["counters"]["snapshot_bytes_received"] > PASSED_BYTES // 2,
        WAIT_S,
    )


def state(cluster: Cluster, node: int) -> dict:
    return request(cluster.nodes[node].health, "GET", "/health").json


def health_ports(cluster: Cluster, *nodes: int) -> str:
    return ",".join(f"127.0.0.1:{cluster.nodes[node].health}" for node in nodes or cluster.nodes)
