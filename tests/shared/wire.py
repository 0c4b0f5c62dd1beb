"""A client that speaks the protocol of DIR/socket frame by frame. See _core/shared/wire.pxd."""

import os
import socket
import struct
from typing import NamedTuple

from msgspec import msgpack

from dengine._core.calls import writes
from dengine._model.remote_errors import unpack_error
from dengine._shared.handshake import greet
from tests.shared.processes import WAIT_S

READ, WRITE, CALL = 1, 2, 3
CONFLICT = 2  # higher statuses are errors
FIRST_ATTEMPT = 2**64 - 1
REQUEST = struct.Struct("<IIIBBQQQ")
RESPONSE = struct.Struct("<IIQQBBIQQ")


class Response(NamedTuple):
    id: int
    revision: int
    number: int
    status: int
    body: bytes

    @property
    def error(self):
        return unpack_error(self.body) if self.status > CONFLICT else None


def frame(kind, body, session=0, sequence=0, sent_after=FIRST_ATTEMPT, id=1):
    return (
        REQUEST.pack(len(body), id, int(WAIT_S * 1000), kind, 0, session, sequence, sent_after)
        + body
    )


def call(name, *args):
    return frame(CALL, msgpack.encode((name, args)))


def add(key, *session):
    return frame(WRITE, writes.add(key).command, *session)


def read_in_txn(key, *session):
    return frame(
        WRITE,
        writes.txn(then=[{"get": {"key": key}}, {"delete": {"key": "missing"}}]).command,
        *session,
    )


class Wire:
    def __init__(self, path, handle=None):
        welcome = greet(str(path), handle or os.urandom(16), lambda: None)
        welcome.close_files()
        self.socket = socket.socket(fileno=welcome.fd)
        self.socket.settimeout(WAIT_S)
        self.file = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.file.close()
        self.socket.close()

    def receive(self):
        size, id, revision, number, status, *_ = RESPONSE.unpack(self.file.read(RESPONSE.size))
        return Response(id, revision, number, status, self.file.read(size))

    def ask(self, request):
        self.socket.sendall(request)
        return self.receive()

    def ask_all(self, requests, at_once=500):
        responses = []
        for first in range(0, len(requests), at_once):
            self.socket.sendall(b"".join(some := requests[first : first + at_once]))
            responses += [self.receive() for _ in some]
        return responses
