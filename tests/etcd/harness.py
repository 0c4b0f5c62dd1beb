"""Helpers for calling the etcd gateway from tests."""

from __future__ import annotations

import http.client
import json
from base64 import b64encode
from typing import Any

from dengine import Engine
from dengine._server.etcd.cluster import Quorum
from dengine._server.etcd.locks import Locks
from dengine.config._schema import Limits
from tests.support.cluster import Answer, request

WITHIN_S = 10.0


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


def call(port: int, path: str, timeout: float = 5.0, **fields: Any) -> Answer:
    return request(port, "POST", f"/v3/{path}", json.dumps(fields).encode(), timeout=timeout)


def locks_of(engine: Engine) -> Locks:
    return Locks(engine, Quorum(engine), Limits(value_bytes=1 << 20))


class Stream:
    """A watch over HTTP, with one JSON document per chunk."""

    def __init__(self, port: int, **params: Any) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WITHIN_S)
        self.connection.request("POST", "/v3/watch", json.dumps({"create_request": params}))
        self.response = self.connection.getresponse()
        assert self.response.status == 200
        assert "created" in self.next()

    def next(self) -> Any:
        chunk = self.response.read1(1 << 20)
        assert chunk.endswith(b"}\n"), chunk
        return json.loads(chunk)["result"]

    def close(self) -> None:
        self.response.close()
        self.connection.close()
