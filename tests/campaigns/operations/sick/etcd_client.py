"""An etcd client that holds leases, and three real etcd nodes to compare with.

Like etcd's Go client, it renews all leases on one stream that requires a leader, moves to the next
node when the stream fails, and otherwise waits for as long as the node is silent.
"""

from __future__ import annotations

import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import cycle, pairwise
from pathlib import Path
from typing import Any

from h2.exceptions import H2Error

from tests.campaigns.operations.sick.deployment import Address
from tests.etcd.grpc_client import Call, Channel, StatusError
from tests.support.cluster import START_S, eventually, free_ports, request

LEASES, TTL_S = 100, 10
RENEW_S = TTL_S / 3
RECONNECT_S = 0.5
POLL_S = 0.2


class LeaseHolder:
    """Holds leases through the first of `nodes` that works."""

    def __init__(self, nodes: list[Address]) -> None:
        self.nodes = nodes
        self.errors: list[tuple[float, Exception]] = []
        self.expired: set[int] = set()  # according to a node
        with Channel(nodes[0][1], host=nodes[0][0]) as channel:
            begun = time.monotonic()
            calls = [channel.start("LeaseGrant", TTL=TTL_S) for _ in range(LEASES)]
            # When each lease was granted and renewed.
            self.confirmed = {call.result().ID: [begun] for call in calls}

    def run(self, stopping: threading.Event) -> None:
        for host, port in cycle(self.nodes):
            try:
                with Channel(port, host=host, hasleader="true") as channel:
                    channel.socket.settimeout(POLL_S)
                    self.renew(channel.open("LeaseKeepAlive"), stopping)
            except (OSError, H2Error, StatusError) as error:
                self.errors.append((time.monotonic(), error))
            if stopping.wait(RECONNECT_S):
                return

    def renew(self, stream: Call, stopping: threading.Event) -> None:
        due = 0.0
        while not stopping.is_set():
            if time.monotonic() >= due:
                due = time.monotonic() + RENEW_S
                for lease in self.confirmed:
                    stream.send(ID=lease)
            try:
                response = stream.next()
            except TimeoutError:
                continue
            if response is None:
                raise ConnectionResetError("the node ended the stream")
            self.confirmed[response.ID].append(time.monotonic())
            if response.TTL <= 0:
                self.expired.add(response.ID)

    def lost(self, end: float) -> int:
        """Return how many leases expired, or were unconfirmed for their TTL before `end`."""
        return sum(
            lease in self.expired or any(b - a > TTL_S for a, b in pairwise([*times, end]))
            for lease, times in self.confirmed.items()
        )


def on_frozen_etcd(root: Path, role: str, seconds: float) -> dict[str, Any]:
    """Freeze the etcd node that the client uses, and return what became of its leases."""
    with real_etcd(root) as nodes, ThreadPoolExecutor(1) as pool:
        victim = next(port for port in nodes if is_leader(port) == (role == "leader"))
        ports = sorted(nodes, key=lambda port: port != victim)
        holder, stopping = LeaseHolder([("127.0.0.1", port) for port in ports]), threading.Event()
        running = pool.submit(holder.run, stopping)
        try:
            time.sleep(RENEW_S / 2)
            nodes[victim].send_signal(signal.SIGSTOP)
            time.sleep(seconds)
        finally:
            stopping.set()
        running.result()
        with Channel(ports[1]) as channel:
            left = len(channel("LeaseLeases").leases)
        return {
            "etcd with a frozen": role,
            "leases": LEASES,
            "errors seen": len(holder.errors),
            "lost for the client": holder.lost(time.monotonic()),
            "expired": LEASES - left,
        }


@contextmanager
def real_etcd(root: Path) -> Iterator[dict[int, subprocess.Popen[bytes]]]:
    """Yield the processes of a cluster by their client ports."""
    peers = {port: f"http://127.0.0.1:{free_ports(1)[0]}" for port in free_ports(3)}
    nodes = {}
    with ExitStack() as stack:
        for port, peer in peers.items():
            nodes[port] = stack.enter_context(
                subprocess.Popen(
                    [
                        "etcd",
                        "--name",
                        str(port),
                        "--data-dir",
                        root / str(port),
                        "--listen-peer-urls",
                        peer,
                        "--initial-advertise-peer-urls",
                        peer,
                        "--listen-client-urls",
                        f"http://127.0.0.1:{port}",
                        "--advertise-client-urls",
                        f"http://127.0.0.1:{port}",
                        "--initial-cluster",
                        ",".join(f"{n}={url}" for n, url in peers.items()),
                    ],
                    stderr=subprocess.DEVNULL,
                )
            )
            stack.callback(nodes[port].kill)
        eventually(
            "etcd is ready",
            lambda: all(
                request(port, "GET", "/health", timeout=1.0).status == 200 for port in nodes
            ),
            START_S,
        )
        yield nodes


def is_leader(port: int) -> bool:
    with Channel(port) as channel:
        status = channel("Status")
    return bool(status.leader == status.header.member_id)
