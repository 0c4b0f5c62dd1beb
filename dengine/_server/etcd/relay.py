"""Serves an HTTP/2 request that is not gRPC, by passing it to the port's HTTP/1.1 server.

TLS must choose HTTP/2 whenever a client offers it, because gRPC needs it. curl and Go's HTTP client
offer it too. Each of their requests counts as one connection of that server, so the same limits,
timeouts and access checks apply.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import Any

from httptools import HttpResponseParser

from dengine._server.etcd.connections import UNCOUNTED_BYTES, Call
from dengine._server.etcd.errors import UNAVAILABLE, EtcdError

# Headers that describe one HTTP/1.1 connection, or how a body is sent over it.
HOP_BY_HOP = (b"connection", b"transfer-encoding", b"expect", b"upgrade")
LINGER_S = 1.0  # how long to wait for the rest of a request that was refused
LINE_BREAK = re.compile(b"[\r\n]")


class Relay(asyncio.Transport):
    """The transport of an HTTP/1.1 connection that carries the request of one stream."""

    def __init__(self, call: Call, protocol: asyncio.Protocol) -> None:
        self.call = call
        self.stream = call.stream
        self.protocol = protocol
        self.pseudo = {name: value for name, value in self.stream.headers or () if name[:1] == b":"}
        self.parser: Any = HttpResponseParser(self)
        self.headers: list[tuple[bytes, bytes]] = []  # of the response
        self.complete = False  # the whole response has been written
        self.reading = True
        self.paused = self.closing = False

    async def run(self) -> None:
        """Serve the request. Raise EtcdError if the response was cut short."""
        try:
            lines = self.request_lines()
            if self.stream.oversized or any(map(LINE_BREAK.search, lines)):
                self.stream.start(((b":status", b"431" if self.stream.oversized else b"400"),))
                return
            self.protocol.connection_made(self)
            try:
                await self.exchange(b"\r\n".join(lines) + b"\r\n\r\n")
            finally:
                self.protocol.connection_lost(None)
        finally:
            # The parser refers back to this object, which would make a reference cycle.
            self.parser = None
        if not self.complete:
            raise EtcdError(UNAVAILABLE, "the response is incomplete")
        # Read the rest of the request, because curl drops a response that cuts its upload short.
        with suppress(TimeoutError):
            async with asyncio.timeout(LINGER_S):
                while not self.stream.ended:
                    self.read()
                    await self.call.changed()

    def read(self) -> bytes:
        # Reading opens the flow-control window, which a flush reports to the client.
        self.call.connection.mark()
        return self.stream.read_body()

    def request_lines(self) -> list[bytes]:
        headers = [
            (name, value)
            for name, value in self.stream.headers or ()
            if name not in self.pseudo and name not in (*HOP_BY_HOP, b"content-length")
        ]
        if b":authority" in self.pseudo and b"host" not in dict(headers):
            headers.append((b"host", self.pseudo[b":authority"]))
        return [
            b"%b %b HTTP/1.1" % (self.pseudo.get(b":method", b""), self.stream.path),
            b"connection: close",
            b"transfer-encoding: chunked",
            *map(b": ".join, headers),
        ]

    async def exchange(self, head: bytes) -> None:
        self.protocol.data_received(head)
        sending = True
        while not self.closing:
            if sending and self.reading and (self.stream.unread or self.stream.ended):
                data = self.read()
                sending = not self.stream.ended
                chunk = data and b"%x\r\n%b\r\n" % (len(data), data)
                self.protocol.data_received(chunk if sending else chunk + b"0\r\n\r\n")
            elif self.paused and not self.stream.unsent:
                self.paused = False
                self.protocol.resume_writing()
            else:
                await self.call.changed()

    # ---------------------------------------------------------------------- called by the protocol
    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.parser.feed_data(data)
        self.call.connection.mark()
        if self.stream.unsent > UNCOUNTED_BYTES and not self.paused:
            self.paused = True
            self.protocol.pause_writing()

    def close(self) -> None:
        self.closing = True
        self.call.notify()

    write_eof = close

    def abort(self) -> None:
        self.complete = False
        self.close()

    def is_closing(self) -> bool:
        return self.closing

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True
        self.call.notify()

    def get_write_buffer_size(self) -> int:
        return self.stream.unsent

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.call.connection.transport.get_extra_info(name, default)

    # ------------------------------------------------------------------------ called by the parser
    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() not in HOP_BY_HOP:
            self.headers.append((name.lower(), value))

    def on_headers_complete(self) -> None:
        self.stream.start(((b":status", b"%d" % self.parser.get_status_code()), *self.headers))
        self.complete = self.pseudo.get(b":method") == b"HEAD"

    def on_body(self, data: bytes) -> None:
        self.stream.write_body(data)

    def on_message_complete(self) -> None:
        self.complete = True
