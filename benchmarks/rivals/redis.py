"""Runs Redis servers on loopback with append-only files, and opens clients of them."""

import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.harness.load import HOST, Connection
from benchmarks.harness.pool import AsyncCalls
from benchmarks.harness.program import installed, present
from benchmarks.rivals.stores import Loops, method_loops
from tests.support.cluster import eventually, free_ports

WAIT_S = 20.0
GLIDE_TIMEOUT_MS = 20_000  # its default of 250 ms would end a run at the first stall
WAIT_FOR_ONE = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"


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


class WaitingConnection(RedisConnection):
    """Sends `WAIT 1` together with each put, so that a replica has it when it completes."""

    @staticmethod
    def encode_put(key: str, value: bytes) -> bytes:
        return RedisConnection.encode_put(key, value) + WAIT_FOR_ONE

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        if self.buffer.count(b"\r\n") == 2:
            response, self.buffer = self.buffer, b""
            self.complete(response in (b"+OK\r\n:1\r\n", b"+OK\r\n:2\r\n"))


def call(port: int, command: str) -> str:
    """Return the response to a command, as it is on the wire."""
    with socket.create_connection((HOST, port), WAIT_S) as server, server.makefile("rb") as file:
        server.sendall(f"{command}\r\n".encode())
        line = file.readline()
        return (line + file.read(int(line[1:])) if line[:1] == b"$" else line).decode().strip()


def version() -> str | None:
    """Return the version of redis-server, or None if it is not installed."""
    if not shutil.which("redis-server"):
        return None
    output = subprocess.check_output(["redis-server", "--version"], text=True, timeout=WAIT_S)
    return output.partition("v=")[2].split()[0]


def versions() -> dict[str, str]:
    """Return the versions of the server and its installed clients, or nothing without a server."""
    found = present(
        {
            "Redis": version(),
            "redis-py": installed("hiredis") and installed("redis"),
            "valkey-glide": installed("valkey-glide", "glide"),
            "valkey-glide-sync": installed("valkey-glide-sync", "glide_sync"),
        }
    )
    return found if "Redis" in found else {}


@contextmanager
def running(directory: Path, *arguments: str) -> Iterator[tuple[int, int]]:
    """Yield the server's port and process ID."""
    directory.mkdir(exist_ok=True)
    port = free_ports(1)[0]

    def responds() -> bool:  # its port opens earlier, and before its Unix socket
        try:
            return bool(call(port, "PING"))
        except ConnectionError:
            return False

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
            eventually("Redis starts", responds, WAIT_S)
            yield port, process.pid
        finally:
            process.kill()


@contextmanager
def replicated(directory: Path, *arguments: str) -> Iterator[Callable[[], int]]:
    """Run a primary with two replicas, and yield a function that returns its port."""
    with (
        running(directory, "--repl-diskless-sync", "no", *arguments) as (port, _),
        ExitStack() as stack,
    ):
        for name in ("replica1", "replica2"):
            stack.enter_context(
                running(directory / name, "--replicaof", HOST, str(port), *arguments)
            )
        eventually("the replicas connect", lambda: call(port, "WAIT 2 100") == ":2", WAIT_S)
        yield lambda: port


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


@contextmanager
def open_glide(value: bytes, port: int) -> Iterator[Loops]:
    from glide_sync import GlideClient, GlideClientConfiguration, NodeAddress

    config = GlideClientConfiguration([NodeAddress(HOST, port)], request_timeout=GLIDE_TIMEOUT_MS)
    with closing(GlideClient.create(config)) as client:
        yield method_loops(client.set, client.get, value)


@asynccontextmanager
async def open_async_glide(value: bytes, port: int) -> AsyncIterator[AsyncCalls]:
    from glide import GlideClient, GlideClientConfiguration, NodeAddress

    config = GlideClientConfiguration([NodeAddress(HOST, port)], request_timeout=GLIDE_TIMEOUT_MS)
    client = await GlideClient.create(config)
    try:
        yield {"get": client.get, "put": lambda key: client.set(key, value)}
    finally:
        await client.close()
