"""Just enough gRPC and HTTP/2 to drive etcd's native API with the load generator.

Requests are encoded in advance and responses are not decoded. A call counts as failed if it ends
without a message, which is how gRPC reports errors.
"""

import asyncio
import struct
from typing import cast

from benchmarks.harness.load import HOST, Connection, Round

# RFC 9113
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = INITIAL_WINDOW_SIZE = 4
FRAME_HEADER = struct.Struct(">HBBBI")  # length (high, low), type, flags, stream
DEFAULT_WINDOW = 65535
MAX_WINDOW = (1 << 31) - 1  # enough for a round, so it is never replenished


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return FRAME_HEADER.pack(len(payload) >> 8, len(payload) & 255, kind, flags, stream) + payload


HANDSHAKE = (
    PREFACE
    + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, MAX_WINDOW))
    + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", MAX_WINDOW - DEFAULT_WINDOW))
)


def varint(n: int) -> bytes:
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)


def field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    return varint(number << 3 | 2) + varint(len(data)) + data


def call(method: str, message: bytes, flags: int = END_STREAM) -> bytes:
    """Encode the HEADERS (RFC 7541, without a dynamic table) and DATA frames on stream 1."""

    def text(value: str) -> bytes:
        return bytes([len(value)]) + value.encode()

    headers = (
        b"\x83\x86"  # POST, http
        + b"\x04"
        + text(f"/etcdserverpb.{method}")
        + b"\x01"
        + text(HOST)
        + b"\x0f\x10"
        + text("application/grpc")  # content-type
        + b"\x00"
        + text("te")
        + text("trailers")
    )
    return frame(HEADERS, END_HEADERS, 1, headers) + frame(
        DATA, flags, 1, struct.pack(">BI", 0, len(message)) + message
    )


class GrpcConnection(Connection):
    """An HTTP/2 connection with one unary call in flight."""

    def __init__(self, round: Round) -> None:
        super().__init__(round)
        self.stream = -1
        self.has_message = False

    @staticmethod
    def encode_put(key: str, value: bytes) -> bytes:
        return call("KV/Put", field(1, key.encode()) + field(2, value))

    @staticmethod
    def encode_get(key: str) -> bytes:
        return call("KV/Range", field(1, key.encode()))

    @staticmethod
    def encode_watch(prefix: str) -> bytes:
        range_end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        create_request = field(1, prefix.encode()) + field(2, range_end.encode())
        return HANDSHAKE + call("Watch/Watch", field(1, create_request), flags=0)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).write(HANDSHAKE)
        super().connection_made(transport)

    def write(self, request: bytes) -> None:
        """Send both frames of a call on the next stream."""
        self.stream += 2
        self.has_message = False
        frames = bytearray(request)
        for offset in (0, FRAME_HEADER.size + int.from_bytes(request[:3])):
            struct.pack_into(">I", frames, offset + 5, self.stream)
        self.transport.write(frames)

    def data_received(self, data: bytes) -> None:
        data, at = self.buffer + data, 0
        while len(data) >= (start := at + FRAME_HEADER.size):
            high, low, kind, flags, stream = FRAME_HEADER.unpack_from(data, at)
            end = start + (high << 8) + low
            if end > len(data):
                break
            self.frame_received(kind, flags, stream, data[start:end])
            at = end
        self.buffer = data[at:]

    def frame_received(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind in (SETTINGS, PING) and not flags & ACK:
            self.transport.write(frame(kind, ACK, 0, payload if kind == PING else b""))
        elif kind == GOAWAY:
            self.round.errors += 1
            self.transport.close()
        elif stream == self.stream and self.sent_ns:
            self.has_message |= kind == DATA
            if kind == RST_STREAM or (kind in (DATA, HEADERS) and flags & END_STREAM):
                self.complete(self.has_message)
