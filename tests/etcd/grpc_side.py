"""Sends the comparison's JSON requests over gRPC, and converts the responses back to JSON.

The conversion uses Google's protobuf package with aetcd's copy of etcd's definitions, so it shares
no code with dengine's codec.
"""

from __future__ import annotations

import json
from itertools import islice
from typing import Any

from aetcd.rpc import rpc_pb2
from google.protobuf import json_format

from tests.etcd.compare import Response, Side, documents
from tests.etcd.grpc_client import Call, Channel, StatusError, framed
from tests.etcd.requests import Request

METHODS = {
    "range": "Range",
    "put": "Put",
    "deleterange": "DeleteRange",
    "txn": "Txn",
    "compaction": "Compact",
    "grant": "LeaseGrant",
    "revoke": "LeaseRevoke",
    "keepalive": "LeaseKeepAlive",
    "timetolive": "LeaseTimeToLive",
    "leases": "LeaseLeases",
    "watch": "Watch",
}


def start(channel: Channel, path: str, body: bytes) -> Call:
    """Start the call. A body that is not a valid message is sent as it is."""
    call = channel.open(METHODS.get(path.rpartition("/")[2], f"/{path}"))
    try:
        kind = getattr(rpc_pb2, f"{call.message}Request")
        messages = [
            json_format.ParseDict(dict(**each), kind(), ignore_unknown_fields=True)
            for each in documents(body.decode()) or [{}]
        ]
        data = [message.SerializeToString() for message in messages]
    except (AttributeError, TypeError, json_format.ParseError):
        data = [b"\n\xff" + body[:100]]
    streams = call.message in ("Watch", "LeaseKeepAlive")
    call.write(b"".join(map(framed, data if streams else data[:1])), end=call.message != "Watch")
    return call


def as_json(call: Call, data: bytes) -> Any:
    message = getattr(rpc_pb2, f"{call.message}Response").FromString(data)
    return json.loads(json_format.MessageToJson(message, preserving_proto_field_name=True))


class GrpcSide(Side):
    """One server, called over gRPC."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.channel = Channel(port)

    def close(self) -> None:
        self.channel.socket.close()

    def send(self, request: Request) -> None:
        self.call = start(self.channel, request.path, self.body(request))

    def receive(self, request: Request) -> Response:
        try:
            messages = islice(iter(self.call.read, None), 1 if request.path == "watch" else None)
            response = Response(200, [as_json(self.call, data) for data in messages])
        except StatusError as error:
            code, text = error.args
            return Response(400, [{"code": code, "error": text, "message": text}])
        if not self.call.ended:
            self.call.reset()
        self.learn(request, response)
        return Response(200, [self.normalize(each) for each in response.documents])


class GrpcWatch:
    """The messages of a watch stream over gRPC."""

    def __init__(self, side: Side, request: Request) -> None:
        channel = Channel(side.connection.port)
        self.socket = channel.socket
        self.call = start(channel, "watch", side.body(request))

    def close(self) -> None:
        self.socket.close()

    def next(self) -> Any:
        data = self.call.read()
        if data is None:
            raise ValueError("the stream has ended")
        return as_json(self.call, data)
