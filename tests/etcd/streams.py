"""Opens watches and sends JSON requests on the HTTP/2 connection of grpc_client.py."""

from __future__ import annotations

import json
from typing import Any

from tests.etcd.grpc_client import Call, Channel


def watch(channel: Channel, **create: Any) -> Call:
    stream = channel.open("Watch")
    stream.send(create_request=create)
    assert stream.next().created
    return stream


def send(channel: Channel, path: str, verb: str = "POST", **fields: Any) -> Call:
    channel.metadata["content-type"] = "application/json"
    stream = channel.open(path, verb)
    stream.write(json.dumps(fields).encode() if fields else b"", end=True)
    return stream


def fetch(channel: Channel, path: str, verb: str = "POST", **fields: Any) -> tuple[int, Any]:
    stream = send(channel, path, verb, **fields)
    stream.error()  # reads to the end, where there is no gRPC status
    return int(stream.headers[":status"]), json.loads(stream.buffer or "null")
