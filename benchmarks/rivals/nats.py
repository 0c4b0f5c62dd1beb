"""Runs a key-value bucket of NATS JetStream with three replicas on loopback.

The bucket is stored in files. By default, NATS acknowledges a put once a Raft quorum has it in the
page cache, and syncs every two minutes.
"""

import asyncio
import json
import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, cast

from benchmarks.harness.load import HOST, Connection
from tests.support.cluster import eventually, free_ports

WAIT_S = 60.0
ATTEMPT_S = 1.0  # a cluster without a leader may not respond at all
HELLO = b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\nSUB %s 1\r\n'
# A bucket is a stream that keeps the last message of each subject.
BUCKET = {
    "name": "KV_bench",
    "subjects": ["$KV.bench.>"],
    "num_replicas": 3,
    "storage": "file",
    "max_msgs_per_subject": 1,
    "discard": "new",
    "allow_direct": True,
    "allow_rollup_hdrs": True,
    "deny_delete": True,
}


class NatsConnection(Connection):
    """A NATS connection for the load generator. It supports only puts."""

    @staticmethod
    def encode_put(key: str, value: bytes) -> bytes:
        return b"PUB $KV.bench.%s _INBOX %d\r\n%s\r\n" % (key.encode(), len(value), value)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.inbox = new_inbox()
        cast(asyncio.Transport, transport).write(HELLO % self.inbox)
        super().connection_made(transport)

    def write(self, request: bytes) -> None:
        self.transport.write(request.replace(b"_INBOX", self.inbox, 1))

    def data_received(self, data: bytes) -> None:
        *lines, self.buffer = (self.buffer + data).split(b"\r\n")
        for line in lines:
            if line.startswith(b"{"):
                self.complete(b'"error"' not in line)
            elif line.startswith((b"NATS/1.0 5", b"NATS/1.0 4", b"-ERR")):
                self.complete(False)
            elif line == b"PING" and not self.transport.is_closing():
                self.transport.write(b"PONG\r\n")


def version() -> str | None:
    """Return the version of nats-server, or None if it is not installed."""
    if not shutil.which("nats-server"):
        return None
    output = subprocess.check_output(["nats-server", "--version"], text=True, timeout=WAIT_S)
    return output.split()[-1].removeprefix("v")


@contextmanager
def replicated(directory: Path) -> Iterator[Callable[[], int]]:
    """Yield a function that returns the port of the bucket's leader."""
    ports, routes = free_ports(3), [f"nats://{HOST}:{port}" for port in free_ports(3)]

    def leader() -> int:
        cluster = call(ports[0], "INFO").get("cluster", {})
        followers = [replica["current"] for replica in cluster.get("replicas", [])]
        return int(cluster.get("leader", 0)) if followers == [True, True] else 0

    with ExitStack() as stack:
        for port, route in zip(ports, routes, strict=True):
            command = (
                f"nats-server --jetstream --addr {HOST} --port {port} --name {port} "
                f"--cluster_name bench --cluster {route} --routes {','.join(routes)} --store_dir"
            )
            process = subprocess.Popen(
                [*command.split(), directory / str(port)], stderr=subprocess.DEVNULL
            )
            stack.callback(stack.enter_context(process).kill)
        eventually(
            "NATS creates the bucket",
            lambda: "config" in call(ports[0], "CREATE", json.dumps(BUCKET)),
            WAIT_S,
        )
        yield lambda: eventually("the NATS bucket has a leader", leader, WAIT_S)


def call(port: int, method: str, body: str = "") -> dict[str, Any]:
    """Call JetStream's API on the bucket's stream. Return {} if it is not available."""
    inbox = new_inbox()
    request = f"PUB $JS.API.STREAM.{method}.KV_bench {inbox.decode()} {len(body)}\r\n{body}\r\n"
    with (
        suppress(OSError),
        socket.create_connection((HOST, port), ATTEMPT_S) as connection,
        connection.makefile("rb") as lines,
    ):
        connection.sendall(HELLO % inbox + request.encode())
        return next((json.loads(line) for line in lines if line.startswith(b"{")), {})
    return {}


def new_inbox() -> bytes:
    return b"_INBOX." + os.urandom(6).hex().encode()
