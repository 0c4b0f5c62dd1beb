"""A small blocking gRPC client for tests, on the h2 package.

Unlike grpcio it starts no threads, and lets a test misbehave: send raw bytes, stop reading, or
reset a stream.
"""

from __future__ import annotations

import socket
import ssl
from collections import deque
from importlib.util import find_spec
from typing import Any, Self
from urllib.parse import unquote

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from dengine._server.etcd.protobuf_encoding import CODECS

TIMEOUT_S = 20.0
GOAWAY = 7  # a frame type
SERVICES = {
    "etcdserverpb.KV": "Range Put DeleteRange Txn Compact",
    "etcdserverpb.Watch": "Watch",
    "etcdserverpb.Lease": "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
    "etcdserverpb.Cluster": "MemberList MemberAdd",
    "etcdserverpb.Maintenance": "Status Alarm Snapshot",
    "etcdserverpb.Auth": "Authenticate UserAdd",
    "grpc.health.v1.Health": "Check",
    "v3lockpb.Lock": "Lock Unlock",
    "v3electionpb.Election": "Campaign Proclaim Leader Observe Resign",
}
PATHS = {
    name: f"/{service}/{name}" for service, names in SERVICES.items() for name in names.split()
}
WATCH_HEALTH = "/grpc.health.v1.Health/Watch"
MESSAGES = {
    "Compact": "Compaction",
    "Observe": "Leader",  # if not named after the method
    "Check": "HealthCheck",
    WATCH_HEALTH: "HealthCheck",
}
needs_grpc = pytest.mark.needs(
    ""
    if find_spec("dengine._core.http.http2")
    else "built without gRPC (apt install libnghttp2-dev)"
)


class StatusError(Exception):
    """A call ended with an error. Its `args` are the code and the message."""


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


class Channel:
    """One connection. Further keyword arguments are the metadata of its calls."""

    def __init__(
        self, port: int, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1", **metadata: str
    ) -> None:
        self.socket = socket.create_connection((host, port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.metadata = {"content-type": "application/grpc", "te": "trailers", **metadata}
        self.calls: dict[int, Call] = {}
        self.input = bytearray()
        self.goaway: bytes | None = None  # its error code and reason, once received
        self.h2 = H2Connection(H2Configuration(header_encoding="latin-1"))
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)  # only the streams' windows matter
        self.flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def __call__(self, method: str, /, **fields: Any) -> Any:
        """Make a unary call, and return its response. Raise StatusError."""
        return self.start(method, **fields).result()

    def start(self, method: str, /, **fields: Any) -> Call:
        """Send a unary call, without waiting for its response."""
        call = self.open(method)
        call.write(framed(CODECS[f"{call.message}Request"].encode(fields)), end=True)
        return call

    def open(self, method: str, verb: str = "POST") -> Call:
        id = self.h2.get_next_available_stream_id()
        self.h2.send_headers(
            id,
            [
                (":method", verb),
                (":scheme", "http"),
                (":authority", "test"),
                (":path", PATHS.get(method, method)),
                *self.metadata.items(),
            ],
        )
        self.calls[id] = call = Call(self, id, MESSAGES.get(method, method))
        return call

    def flush(self) -> None:
        self.socket.sendall(self.h2.data_to_send())

    def pump(self) -> None:
        """Process the next bytes from the server."""
        self.flush()
        if not (data := self.socket.recv(1 << 18)):
            raise ConnectionResetError("the server closed the connection")
        self.input += data
        while len(self.input) >= (size := 9 + int.from_bytes(self.input[:3])):
            frame = bytes(self.input[:size])
            del self.input[:size]
            if frame[3] == GOAWAY:  # h2 would reject the rest of the open streams
                self.goaway = frame[13:]
                continue
            for event in self.h2.receive_data(frame):
                if call := self.calls.get(getattr(event, "stream_id", 0)):
                    call.handle(event)


class Call:
    """One stream. The server may send more on it only while a test is reading from it."""

    def __init__(self, channel: Channel, id: int, message: str) -> None:
        self.channel, self.id, self.message = channel, id, message
        self.headers: dict[str, str] = {}
        self.buffer = bytearray()
        self.messages: deque[bytes] = deque()
        self.unacknowledged = 0
        self.ended = False

    def handle(self, event: events.Event) -> None:
        if isinstance(event, (events.ResponseReceived, events.TrailersReceived)):
            self.headers.update(event.headers)
        elif isinstance(event, events.DataReceived):
            self.unacknowledged += event.flow_controlled_length
            self.buffer += event.data
            while len(self.buffer) >= (size := 5 + int.from_bytes(self.buffer[1:5])):
                self.messages.append(bytes(self.buffer[5:size]))
                del self.buffer[:size]
        elif isinstance(event, (events.StreamEnded, events.StreamReset)):
            self.ended = True
            del self.channel.calls[self.id]

    def write(self, data: bytes, *, end: bool = False) -> None:
        """Send bytes as flow control allows, unless the server ends the call first."""
        h2, view = self.channel.h2, memoryview(data)
        while not self.ended:
            size = min(h2.local_flow_control_window(self.id), h2.max_outbound_frame_size)
            if view and not size:
                self.channel.pump()
                continue
            h2.send_data(self.id, bytes(view[:size]), end_stream=end and len(view) <= size)
            if not (view := view[size:]):
                break
        self.channel.flush()

    def send(self, **fields: Any) -> None:
        self.write(framed(CODECS[f"{self.message}Request"].encode(fields)))

    def read(self) -> bytes | None:
        """Return the next message, or None if the call has succeeded. Raise StatusError."""
        while not (self.messages or self.ended):
            if self.unacknowledged:
                self.channel.h2.increment_flow_control_window(self.unacknowledged, self.id)
                self.unacknowledged = 0
            self.channel.pump()
        if self.messages:
            return self.messages.popleft()
        if code := int(self.headers.get("grpc-status", -1)):
            raise StatusError(code, unquote(self.headers.get("grpc-message", "")))
        return None

    def next(self) -> Any:
        data = self.read()
        return None if data is None else CODECS[f"{self.message}Response"].decode(data)[0]

    def result(self) -> Any:
        response = self.next()
        assert self.read() is None
        return response

    def error(self) -> tuple[int, str]:
        """Return the code and message with which the call fails. The code of a reset is -1."""
        with pytest.raises(StatusError) as caught:
            list(iter(self.read, None))
        return caught.value.args

    def reset(self) -> None:
        self.channel.h2.reset_stream(self.id)
        self.channel.flush()
