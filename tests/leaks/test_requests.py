"""A server keeps nothing of bad requests, or of clients that disconnect."""

import asyncio
import json
import socket
import struct
from pathlib import Path

import pytest

import dengine
from tests.leaks.calls import PUT, ROWS, VALUE, Call
from tests.leaks.census import MACHINES, Probe, alone
from tests.leaks.repeat import check
from tests.support.cluster import Cluster, free_ports, request

Ports = dict[str, int]


def refused(port: str, line: str, body: str = "", **headers: str) -> Call:
    def call(ports: Ports, i: int) -> None:
        method, path = line.split()
        assert request(ports[port], method, path, body.encode(), headers, 60).status >= 400

    return call


def left(port: str, line: str, body: str = "", *, reads: bool = False, missing: int = 0) -> Call:
    """Disconnect at once, or at the start of the response. Every other time, send a reset."""
    head = f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body) + missing}\r\n\r\n"

    def call(ports: Ports, i: int) -> None:
        with socket.create_connection(("127.0.0.1", ports[port]), 60) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", i % 2, 0))
            connection.sendall((head + body).encode())
            if reads:
                assert connection.recv(100)
        assert request(ports["http"], "PUT", "/kv/key", b"v", timeout=60).status < 300

    return call


REQUESTS = {
    "unknown route": refused("http", "POST /unknown", VALUE),
    "bad option": refused("http", "PUT /kv/key?ttl=x", VALUE),
    "conflict": refused("http", "PUT /kv/absent", VALUE, **{"If-Match": '"1"'}),
    "bad range": refused("http", "GET /kv?limit=x"),
    "bad watch": refused("http", "GET /watch?since=x"),
    **{
        f"bad JSON for {path}": refused("http", f"POST {path}", f'{{"{VALUE}"')
        for path in ("/kv", "/txn", "/puts", "/leases", "/locks/a", "/machines/probe/note")
    },
    "lock with a lost lease": refused("http", "POST /locks/a", '{"lease": 1}'),
    "refused transfer": refused("health", "POST /admin/transfer?to=9"),
    "refused removal": refused("health", "POST /admin/member/remove?id=9"),
    "bad etcd request": refused("etcd", "POST /v3/kv/put", f'{{"{VALUE}"'),
    "etcd lock with a lost lease": refused(
        "etcd", "POST /v3/lock/lock", '{"name": "YQ==", "lease": 1}'
    ),
    "not HTTP": left("http", "no such request", reads=True),
    "half a body": left("http", "PUT /kv/key", VALUE, missing=1000),
    "abandoned put": left("http", "PUT /kv/key", VALUE),
    "abandoned txn": left("http", "POST /txn", json.dumps({"then": [PUT]})),
    "abandoned range": left("http", "GET /kv?prefix=rows/"),
    "abandoned watch": left("http", "GET /watch?key=absent", reads=True),
    "abandoned command": left("http", "POST /machines/probe/refuse", json.dumps({"text": VALUE})),
    "abandoned status page": left("health", "GET /page/live"),
    "abandoned etcd watch": left(
        "etcd", "POST /v3/watch", '{"create_request": {"key": "YQ=="}}', reads=True
    ),
}


def send_requests(http: str, health: str, etcd: str) -> None:
    ports = {"http": int(http), "health": int(health), "etcd": int(etcd)}
    with dengine.Client(f"http://127.0.0.1:{http}", 60) as db:
        db.update(ROWS)
        table = {name: (call, ()) for name, call in REQUESTS.items()}
        asyncio.run(check(table, ports, node=db.machine("probe", Probe)))


@pytest.mark.long
def test_bad_and_abandoned_requests_leave_nothing(tmp_path: Path) -> None:
    [etcd] = free_ports(1)
    with Cluster(tmp_path, 1, settings={"machines": MACHINES, "etcd.port": etcd}) as cluster:
        node = cluster.nodes[1]
        alone(send_requests, node.http, node.health, etcd)
