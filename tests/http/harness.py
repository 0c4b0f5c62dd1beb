"""Runs an HttpServer over socket pairs, with a client that reads one response at a time.

The node behind the server is a `FakeDriver`.
"""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import uvloop

from dengine import config
from dengine._core.calls.engine import LocalEngine
from dengine._core.http.server import HttpServer
from dengine._server.http.admission import Admission
from dengine._server.http.handler import Handler
from dengine._server.http.routes import Routes
from dengine._server.route_table import client_routes
from tests.sim.fake_driver import FakeDriver

TIMEOUT_S = 10  # a test that waits longer fails
HOST = b"Host: x\r\n"


class Response:
    """A parsed response. Header names and values are lower-cased."""

    def __init__(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.status = status
        self.headers = headers
        self.body = body

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def code(self) -> str | None:
        """Return the problem code, or None if the response is not a problem document."""
        if self.headers.get("content-type") != "application/problem+json":
            return None
        assert self.json["status"] == self.status
        return str(self.json["code"])


class Client:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    async def fetch(self, data: bytes, *, no_body: bool = False) -> Response:
        self.send(data)
        return await self.response(no_body=no_body)

    async def response(self, *, no_body: bool = False) -> Response:
        async with asyncio.timeout(TIMEOUT_S):
            head = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            headers = dict(line.lower().split(": ", 1) for line in head[1:-2])
            status = int(head[0].split()[1])
            size = 0 if no_body or status == 100 else int(headers["content-length"])
            return Response(status, headers, await self.reader.readexactly(size))

    async def read_to_end(self) -> bytes:
        """Read until the connection closes."""
        async with asyncio.timeout(TIMEOUT_S):
            try:
                return await self.reader.read()
            except ConnectionError:
                return b""

    async def run_loop(self, n: int = 4) -> None:
        """Yield to the event loop `n` times, so that pending data is delivered."""
        for _ in range(n):
            await asyncio.sleep(0)


def open_admission(engine: LocalEngine) -> Admission:
    """Return the access control of a node that requires no token."""
    return Admission(engine, b"", required=False, eventual=False)


class Server:
    def __init__(self, **limits: Any) -> None:
        self.driver = FakeDriver()
        self.driver.put(b"a", b"one")
        self.gate = LocalEngine()
        self.gate._attach(self.driver, asyncio.get_running_loop(), TIMEOUT_S, "eventual")
        self.admission = open_admission(self.gate)
        # Tests can add their own handlers.
        self.table: dict[str, Mapping[str, Handler]] = {
            **client_routes(self.gate, config.single("unused"), 1024, None, self.admission)
        }
        self.http = HttpServer(
            self.driver, find=Routes(self.table).find, **{"default_policy": 2, **limits}
        )
        self.transports: list[asyncio.Transport] = []
        self.failures: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda loop, context: self.failures.append(context)
        )

    @asynccontextmanager
    async def client(self) -> AsyncIterator[Client]:
        server_end, client_end = socket.socketpair()
        for end in (server_end, client_end):
            end.setblocking(False)
        loop = asyncio.get_running_loop()
        transport, _ = await loop.connect_accepted_socket(self.http, server_end)
        self.transports.append(transport)
        client = Client(*await asyncio.open_connection(sock=client_end))
        try:
            yield client
        finally:
            client.writer.transport.abort()

    async def eventually(self, condition: Callable[[], bool]) -> None:
        """Run the event loop until the condition holds."""
        async with asyncio.timeout(TIMEOUT_S):
            while not condition():  # noqa: ASYNC110 - polls once per loop iteration
                await asyncio.sleep(0)


def serving(test: Callable[[Server], Awaitable[None]], **limits: Any) -> None:
    """Run a test against a new server, and fail if the loop's exception handler was called."""

    async def run() -> None:
        server = Server(**limits)
        try:
            await test(server)
        finally:
            server.http.close()
            await server.eventually(lambda: server.http.connections == 0)
        assert not server.failures

    uvloop.run(run())


def get(path: bytes, *headers: bytes) -> bytes:
    return request(b"GET", path, *headers)


def request(method: bytes, path: bytes, *headers: bytes, body: bytes | None = None) -> bytes:
    """Return the bytes of a complete HTTP/1.1 request."""
    lines = [b"%s %s HTTP/1.1" % (method, path), b"Host: x", *headers]
    if body is not None:
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join([*lines, b"", body or b""])
