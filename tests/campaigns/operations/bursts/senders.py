"""Connections that send one request at a time, and discard the response cheaply."""

import asyncio
import json
import os
import socket
import ssl
import struct
from pathlib import Path

import httptools
from msgspec import msgpack

from dengine._shared.handshake import greet
from tests.campaigns.operations.bursts.table import GRPC, Burst

HOST = "127.0.0.1"
MAX_WINDOW = 2**31 - 1
DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8  # frames of HTTP/2
END_STREAM, END_HEADERS = 1, 4
FRAME_BYTES = 16384
REQUEST_HEAD = struct.Struct("<IIIBB24x")  # see dengine/_core/shared/wire.pxd
RESPONSE_HEAD = struct.Struct("<IIQQB21x")
CALL = 3


class Sender(asyncio.Protocol):
    """A connection. It stays open for the next request, unless that was a stream."""

    done: asyncio.Future[str] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def encode(self, burst: Burst, path: str, body: object) -> bytes:
        raise NotImplementedError

    def send(self, request: bytes, until_bytes: int) -> asyncio.Future[str]:
        """Return a future of the response's status, or of "lost"."""
        self.until_bytes = until_bytes
        self.received = 0
        self.status = "lost"
        self.done = asyncio.get_running_loop().create_future()
        if self.transport.is_closing():
            self.finish()
        else:
            self.transport.write(request)
        return self.done

    def data_received(self, data: bytes) -> None:
        if self.done is not None:
            self.read(data)
            self.received += len(data)
            if 0 < self.until_bytes <= self.received:
                self.transport.abort()

    def read(self, data: bytes) -> None:
        """Call `finish` at the end of the response."""
        raise NotImplementedError

    def finish(self) -> None:
        if self.done is not None and not self.done.done():
            self.done.set_result(self.status)

    def connection_lost(self, _: Exception | None) -> None:
        self.finish()


class HttpSender(Sender):
    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)

    def encode(self, burst: Burst, path: str, body: object) -> bytes:
        is_raw = isinstance(body, bytes)
        data = b"" if body is None else body if is_raw else json.dumps(body).encode()
        kind = "octet-stream" if is_raw else "json"
        fields = f"Content-Type: application/{kind}\r\nContent-Length: {len(data)}\r\n"
        head = f"{burst.name.split()[0].rstrip(',')} {path} HTTP/1.1\r\nHost: {HOST}\r\n"
        return f"{head}{burst.headers}{'' if body is None else fields}\r\n".encode() + data

    def read(self, data: bytes) -> None:
        self.parser.feed_data(data)

    def on_headers_complete(self) -> None:
        self.status = str(self.parser.get_status_code())

    def on_message_complete(self) -> None:
        self.finish()
        if not self.parser.should_keep_alive():
            self.transport.abort()


class GrpcSender(Sender):
    """The status is 200 if there was a message."""

    head = b""  # the start of a frame's head
    skipped = 0  # bytes of the current frame that are still to come
    stream = -1  # the ID of the last one

    def encode(self, burst: Burst, path: str, body: object) -> bytes:
        self.stream += 2
        return grpc_request(self.stream, path, body, ends=not burst.until_bytes)

    def read(self, data: bytes) -> None:
        data, at = self.head + data if self.head else data, self.skipped
        while at + 9 <= len(data):
            size, kind, flags = int.from_bytes(data[at : at + 3]), data[at + 3], data[at + 4]
            at += 9 + size
            if kind == DATA:
                self.status = "200"
            elif kind == HEADERS and flags & END_STREAM:
                self.status = self.status.replace("lost", "error")
                self.finish()
        self.head, self.skipped = data[at:], max(0, at - len(data))


class SocketSender(Sender):
    size = 0

    def encode(self, burst: Burst, path: str, body: object) -> bytes:
        call = msgpack.encode((path, body))
        return REQUEST_HEAD.pack(len(call), 1, 60_000, CALL, 0) + call

    def read(self, data: bytes) -> None:
        if not self.received:
            self.size, _, _, _, status = RESPONSE_HEAD.unpack_from(data)
            self.status = "error" if status else "200"
        if not self.until_bytes and self.received + len(data) >= RESPONSE_HEAD.size + self.size:
            self.finish()


async def connect(burst: Burst, where: int | Path, tls: ssl.SSLContext | None) -> Sender:
    """Connect to a port, or to the socket in a directory."""
    loop = asyncio.get_running_loop()
    if isinstance(where, Path):
        welcome = await asyncio.to_thread(greet, str(where), os.urandom(16), lambda: None)
        welcome.close_files()
        sender = SocketSender()
        await loop.create_unix_connection(lambda: sender, sock=socket.socket(fileno=welcome.fd))
        return sender
    sender = GrpcSender() if burst.port == GRPC else HttpSender()
    await loop.create_connection(lambda: sender, HOST, where, ssl=tls)
    return sender


def grpc_request(stream: int, path: str, fields: dict[int, object], ends: bool) -> bytes:
    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload

    headers = {":method": "POST", ":scheme": "http", ":path": path, ":authority": HOST}
    headers["content-type"] = "application/grpc"
    block = "".join(f"\0{chr(len(k))}{k}{chr(len(v))}{v}" for k, v in headers.items()).encode()
    message = b"\0" + len(body := protobuf(fields)).to_bytes(4) + body
    parts = [message[at : at + FRAME_BYTES] for at in range(0, len(message), FRAME_BYTES)]
    preface = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        frame(SETTINGS, 0, 0, (4).to_bytes(2) + MAX_WINDOW.to_bytes(4)),
        frame(WINDOW_UPDATE, 0, 0, (MAX_WINDOW - 65535).to_bytes(4)),
    ]
    return b"".join(
        [
            *preface * (stream == 1),
            frame(HEADERS, END_HEADERS, stream, block),
            *(frame(DATA, 0, stream, part) for part in parts),
            frame(DATA, END_STREAM, stream, b"") if ends else b"",
        ]
    )


def protobuf(fields: dict[int, object]) -> bytes:
    def varint(number: int) -> bytes:
        return (
            bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)
        )

    parts = []
    for number, value in fields.items():
        if isinstance(value, int):
            parts += varint(number << 3), varint(value)
        else:
            data = protobuf(value) if isinstance(value, dict) else value
            parts += varint(number << 3 | 2), varint(len(data)), data
    return b"".join(parts)
