"""The common case of a request: one send and one receive on an open connection to a healthy node.

This module never retries and never interprets an error. On anything but a node's complete,
successful response, `RetryLoop.adopt` continues the attempt as if it had started it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from dengine._model.interrupts import pass_interrupt
from dengine._system.clock import monotonic
from dengine.client._commands.kv import Request
from dengine.client._connection import CHUNK_BYTES, Connection, Response
from dengine.client._endpoint import Address, Endpoint

WAIT_S = 0.1  # for the response, before the retry loop takes over; less than its HEDGE_DELAY_S
# The heads of results exactly as a node writes them, for single keys and for other routes. Having
# no other header, they imply keep-alive and no content coding.
KEY_HEAD = re.compile(
    rb"HTTP/1\.1 (?:200 OK|(404) Not Found)\r\nDate: [^\r]*\r\n"
    rb"(?:Cache-Control: no-store\r\n)?(?:Vary: Accept\r\n)?"
    rb'(?:ETag: ("[0-9]+")\r\n)?Dengine-Revision: ([0-9]+)\r\n'
    rb"Content-Type: ([ -~]*)\r\nContent-Length: ([0-9]{1,9})\r\n\r\n"
)
OTHER_HEAD = re.compile(
    rb"HTTP/1\.1 200 OK\r\nDate: [^\r]*\r\nContent-Type: ([ -~]*)\r\nCache-Control: no-store\r\n"
    rb"Content-Length: ([0-9]{1,9})\r\n(?:Vary: Accept\r\n)?Dengine-Revision: ([0-9]+)\r\n"
    rb"(?:X-Accel-Buffering: no\r\n)?\r\n"
)


class FirstAttempt:
    """The first attempt of a request. It owns `connection` until that is None."""

    __slots__ = ("address", "connection", "data", "fd", "received", "sent", "started")

    address: Address
    data: bytes  # the encoded request
    fd: int
    started: float  # in monotonic()

    def __init__(self) -> None:
        self.connection: Connection | None = None
        self.sent = 0  # bytes of `data`
        self.received = b""  # not parsed yet

    def send(self, endpoints: Sequence[Endpoint], request: Request[Any], timeout: float) -> bool:
        """Send the request if this is the common case. Return whether all of it went out."""
        # With a short timeout, the attempt on the next node is due before WAIT_S has passed.
        if timeout < WAIT_S * (len(endpoints) + 1):
            return False
        for endpoint in endpoints:
            for address in endpoint.addresses:
                if not address.failed:
                    break
            else:
                continue
            break
        else:
            return False
        self.address = address
        data = self.data = request.encode(endpoint.name, endpoint.credentials.header)
        connection = self.connection = address.reuse()
        if connection is None:
            return False
        self.fd = connection.fd
        self.started = monotonic()
        try:
            self.sent = connection.sock.send(data)
        except BlockingIOError:
            return False
        except OSError as error:  # it may have gone out, so the retry loop starts afresh
            pass_interrupt(error)
            self.abort()
            return False
        return self.sent == len(data)

    def receive(self, request: Request[Any]) -> Response | None:
        """Read once. If that yields a whole result, release the connection and return it."""
        connection = self.connection
        assert connection is not None
        try:
            data = self.received = connection.sock.recv(CHUNK_BYTES)
        except OSError as error:  # the retry loop will find the connection closed
            pass_interrupt(error)
            return None
        if head := KEY_HEAD.match(data):
            missing, tag, revision, kind, length = head.groups()
        elif head := OTHER_HEAD.match(data):
            missing, tag, kind, length, revision = b"", b"", *head.groups()
        else:
            return None
        body = data[head.end() :]
        if len(body) != int(length) or (missing and request.method != "GET"):
            return None
        if request.needs_results and request.lacks_results(body):
            return None
        headers = {b"dengine-revision": revision.decode(), b"content-type": kind.decode()}
        if tag:
            headers[b"etag"] = tag.decode()
        self.connection = None
        self.address.keep(connection)
        return Response(404 if missing else 200, headers, body)

    def abort(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            self.address.abort(connection)
