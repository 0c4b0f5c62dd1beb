"""Runs one Redis server on loopback with an append-only file, and opens redis-py clients."""

import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.harness.load import HOST, Connection
from benchmarks.harness.pool import AsyncCalls
from benchmarks.rivals.stores import Loops, method_loops
from tests.support.cluster import eventually, free_ports

WAIT_S = 20.0


class RedisConnection(Connection):
    """A RESP connection for the load generator. It supports only puts."""

    @staticmethod
    def encode_put(key: str, value: bytes) -> bytes:
        parts = (b"SET", key.encode(), value)
        return b"*3\r\n" + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        if self.buffer.endswith(b"\r\n"):
            response, self.buffer = self.buffer, b""
            self.complete(response == b"+OK\r\n")


def version() -> str | None:
    """Return the version of redis-server, or None if it is not installed."""
    if not shutil.which("redis-server"):
        return None
    output = subprocess.check_output(["redis-server", "--version"], text=True, timeout=WAIT_S)
    return output.partition("v=")[2].split()[0]


@contextmanager
def running(directory: Path, *arguments: str) -> Iterator[tuple[int, int]]:
    """Yield the server's port and process ID."""
    port = free_ports(1)[0]

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    with subprocess.Popen(
        [
            "redis-server",
            "--bind",
            HOST,
            "--port",
            str(port),
            "--dir",
            directory,
            "--appendonly",
            "yes",
            "--appendfsync",
            "everysec",
            "--save",
            "",
            *arguments,
        ],
        stdout=subprocess.DEVNULL,
    ) as process:
        try:
            eventually("Redis starts", is_listening, WAIT_S)
            yield port, process.pid
        finally:
            process.kill()


@contextmanager
def open_client(value: bytes, **address: Any) -> Iterator[Loops]:
    import redis

    with redis.Redis(**address) as client:
        yield method_loops(client.set, client.get, value)


@asynccontextmanager
async def open_async_client(value: bytes, **address: Any) -> AsyncIterator[AsyncCalls]:
    import redis.asyncio

    async with redis.asyncio.Redis(**address) as client:
        yield {"get": client.get, "put": lambda key: client.set(key, value)}
