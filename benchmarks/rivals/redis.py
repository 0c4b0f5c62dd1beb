"""Runs one Redis server on loopback with an append-only file."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.harness.load import HOST, Connection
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
def running(directory: Path) -> Iterator[tuple[int, int]]:
    """Yield the server's port and process ID."""
    port = free_ports(1)[0]

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    with subprocess.Popen(["redis-server", "--bind", HOST, "--port", str(port), "--dir", directory,
                           "--appendonly", "yes"], stdout=subprocess.DEVNULL) as process:
        try:
            eventually("Redis starts", is_listening, WAIT_S)
            yield port, process.pid
        finally:
            process.kill()
