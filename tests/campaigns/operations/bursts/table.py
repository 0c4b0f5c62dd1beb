"""The data of the cluster, and the costliest ordinary request of each route and call."""

import json
from base64 import b64encode
from collections.abc import Callable, Iterator
from typing import NamedTuple
from uuid import uuid4

from dengine._server.route_table import CLIENT, ETCD, HEALTH, ROUTES

GRPC, SOCKET = "gRPC", "socket"
CONNECTIONS = 1000
LARGE_BODIES = 50  # connections, if the body is near the size limit
HEALTH_CONNECTIONS = 100  # that port accepts 128
DOCUMENT = json.dumps({f"field{number}": f"value {number}" for number in range(40)})
MEDIUM, LARGE = DOCUMENT * 65, DOCUMENT * 1000  # 57 and 880 kB
DOCS = {f"docs/{number:04}": DOCUMENT for number in range(1000)}
LEASED = [f"leased/{number:04}" for number in range(10_000)]
LEASES = 10_000
WATCHED_BYTES = 500_000  # of the changes that created DOCS


class Data(NamedTuple):
    """What the requests need to know about the cluster."""

    lease: int  # has the keys LEASED
    leases: list[int]  # have no keys
    before_docs: int  # a revision


class Burst(NamedTuple):
    port: str
    name: str
    # Returns the request of one connection: a path and a body for HTTP and gRPC, and a name and
    # arguments for the socket.
    request: Callable[[Data, int], tuple[str, object]]
    connections: int = CONNECTIONS
    until_bytes: int = 0  # after which a stream is closed
    headers: str = ""

    @property
    def title(self) -> str:
        return f"{self.port} {self.name}"


def text(key: str) -> str:
    return b64encode(key.encode()).decode()


def puts(count: int, value: str) -> list[object]:
    return [{"put": {"key": f"written/{number}", "value": value}} for number in range(count)]


def grouped(n: int) -> list[object]:
    put = {"key_base64": text(f"written/{n}"), "value_base64": text(DOCUMENT)}
    return [put | {"idempotency_key": uuid4().hex} for _ in range(50)]


SPAN = {"key": text("docs/"), "range_end": text("docs0")}
LINES = "Accept: application/x-ndjson\r\n"
PAGE = [b"docs/", b"", b"", None, False]
Requests = dict[str, list[tuple[object, ...]]]  # by route: a remark, and the rest of a Burst

CLIENT_PORT: Requests = {
    "GET /kv/{key}": [
        ("57 kB", lambda d, n: ("/kv/medium", None)),
        ("880 kB", lambda d, n: ("/kv/large", None)),
    ],
    "PUT /kv/{key}": [
        ("57 kB", lambda d, n: ("/kv/written/0", MEDIUM.encode())),
        ("880 kB", lambda d, n: ("/kv/written/0", LARGE.encode()), LARGE_BODIES),
    ],
    "DELETE /kv/{key}": [("", lambda d, n: (f"/kv/written/{n}", None))],
    "GET /kv": [
        ("page", lambda d, n: ("/kv?prefix=docs/", None)),
        ("10,000 keys", lambda d, n: ("/kv?prefix=leased/&limit=10000&keys=1", None)),
        ("count", lambda d, n: ("/kv?count=1", None)),
        ("stream", lambda d, n: ("/kv?prefix=docs/", None), CONNECTIONS, 0, LINES),
    ],
    "DELETE /kv": [("", lambda d, n: ("/kv?prefix=written/", None))],
    "POST /kv": [
        ("880 kB", lambda d, n: ("/kv", {"key": "written/0", "value": LARGE}), LARGE_BODIES)
    ],
    "POST /txn": [
        ("100 puts", lambda d, n: ("/txn", {"then": puts(100, "value")})),
        ("1 MB of puts", lambda d, n: ("/txn", {"then": puts(1000, DOCUMENT)}), LARGE_BODIES),
        ("100 gets", lambda d, n: ("/txn", {"then": [{"get": {"key": k}} for k in [*DOCS][:100]]})),
        ("range", lambda d, n: ("/txn", {"then": [{"items": {"prefix": "docs/00"}}]})),
    ],
    "POST /puts": [("", lambda d, n: ("/puts", {"puts": grouped(n)}))],
    "GET /leases": [("", lambda d, n: ("/leases", None))],
    "POST /leases": [("", lambda d, n: ("/leases", {"ttl": 1}))],
    "POST /leases/renew": [("100", lambda d, n: ("/leases/renew", {"ids": d.leases[:100]}))],
    "GET /leases/{id}": [("", lambda d, n: (f"/leases/{d.lease}", None))],
    "DELETE /leases/{id}": [("", lambda d, n: (f"/leases/{d.leases[-1 - n]}", None))],
    "GET /item/{key}": [("880 kB", lambda d, n: ("/item/large", None))],
    "GET /watch": [
        (
            "from the past",
            lambda d, n: (f"/watch?prefix=docs/&since={d.before_docs}", None),
            CONNECTIONS,
            WATCHED_BYTES,
        )
    ],
    "GET /limits": [("", lambda d, n: ("/limits", None))],
    "GET /leader": [("", lambda d, n: ("/leader", None))],
    "POST /locks/{name}": [("", lambda d, n: ("/locks/wanted", {"lease": d.leases[n], "wait": 1}))],
    "POST /waiter": [
        ("", lambda d, n: (f"/waiter?key=queue/lock@{n + (1 << 40):016x}&ttl=1", b""))
    ],
    "GET /waiter": [("", lambda d, n: (f"/waiter?key=wanted/lock@{n:016x}&token=1", None))],
    "GET /machines": [("", lambda d, n: ("/machines", None))],
    "POST /machines/{machine}/{method}": [
        ("query", lambda d, n: ("/machines/shelf/all", [])),
        ("command", lambda d, n: ("/machines/shelf/rename", ["item"])),
    ],
    "GET /openapi.json": [("", lambda d, n: ("/openapi.json", None))],
}
ETCD_BODIES: dict[str, Callable[[Data, int], object]] = {
    "auth/authenticate": lambda d, n: {"name": "root", "password": "unknown"},
    "cluster/member/list": lambda d, n: {},
    "maintenance/status": lambda d, n: {},
    "maintenance/alarm": lambda d, n: {},
    "kv/range": lambda d, n: SPAN,
    "kv/put": lambda d, n: {"key": text("written/0"), "value": text(MEDIUM)},
    "kv/deleterange": lambda d, n: {"key": text("written/"), "range_end": text("written0")},
    "kv/txn": lambda d, n: {"success": [{"request_range": SPAN | {"limit": 100}}]},
    "watch": lambda d, n: {"create_request": SPAN | {"start_revision": d.before_docs + 2}},
    "lease/grant": lambda d, n: {"TTL": 2},
    "lease/revoke": lambda d, n: {"ID": d.leases[-1001 - n]},
    "lease/keepalive": lambda d, n: {"ID": d.leases[n]},
    "lease/timetolive": lambda d, n: {"ID": d.lease, "keys": True},
    "lease/leases": lambda d, n: {},
    "lock/lock": lambda d, n: {"name": text(f"mutex{n}"), "lease": d.leases[n]},
    "lock/unlock": lambda d, n: {"key": text(f"mutex{n}/{d.leases[n]:x}")},
    "election/campaign": lambda d, n: {"name": text(f"vote{n}"), "lease": d.leases[n]},
    "election/proclaim": lambda d, n: {"leader": {"key": text(f"vote{n}/0"), "rev": 1}},
    "election/resign": lambda d, n: {"leader": {"key": text(f"vote{n}/0"), "rev": 1}},
    "election/leader": lambda d, n: {"name": text(f"vote{n}")},
    "election/observe": lambda d, n: {"name": text(f"vote{n}")},
}
ETCD_STREAMS = {"watch": WATCHED_BYTES, "election/observe": 1}
# Protocol Buffers, by field number.
KV, DOCS_RANGE = "/etcdserverpb.KV", {1: b"docs/", 2: b"docs0"}
OTHERS = [
    Burst(GRPC, "Range", lambda d, n: (f"{KV}/Range", DOCS_RANGE)),
    Burst(GRPC, "Range, 880 kB", lambda d, n: (f"{KV}/Range", {1: b"large"})),
    Burst(GRPC, "Put, 57 kB", lambda d, n: (f"{KV}/Put", {1: b"written/0", 2: MEDIUM.encode()})),
    Burst(GRPC, "Txn", lambda d, n: (f"{KV}/Txn", {2: {1: DOCS_RANGE | {3: 100}}})),
    Burst(
        GRPC,
        "Watch, from the past",
        lambda d, n: ("/etcdserverpb.Watch/Watch", {1: DOCS_RANGE | {3: d.before_docs + 2}}),
        until_bytes=WATCHED_BYTES,
    ),
    Burst(SOCKET, "scan", lambda d, n: ("scan", [PAGE])),
    Burst(SOCKET, "first_page", lambda d, n: ("first_page", [n + 1, PAGE, 2, 1000, 1 << 20])),
    Burst(SOCKET, "get_many", lambda d, n: ("get_many", [[key.encode() for key in DOCS]])),
    Burst(SOCKET, "item, 880 kB", lambda d, n: ("item", [b"large"])),
    Burst(SOCKET, "lease_keys", lambda d, n: ("lease_keys", [d.lease])),
    Burst(SOCKET, "renew, 100", lambda d, n: ("renew", [d.leases[:100]])),
    Burst(SOCKET, "machine", lambda d, n: ("machine", ["shelf", "all", [], {}])),
    Burst(SOCKET, "overview", lambda d, n: ("overview", [])),
    Burst(
        SOCKET,
        "watch, from the past",
        lambda d, n: ("watch", [None, b"docs/", None, None, d.before_docs, False]),
        until_bytes=WATCHED_BYTES,
    ),
]
# These have no ordinary burst: they change the cluster, and an operator sends one at a time.
ONE_AT_A_TIME = {
    (HEALTH, "POST /admin/transfer"),
    (HEALTH, "POST /admin/upgrade"),
    (HEALTH, "POST /admin/member/{change}"),
    (HEALTH, "PUT /admin/tokens/{name}"),
    (HEALTH, "POST /admin/tokens/{name}"),
    (HEALTH, "DELETE /admin/tokens/{name}"),
    (HEALTH, "POST /admin/snapshot"),
    (HEALTH, "POST /admin/compact"),
    (HEALTH, "GET /admin/past/file"),
    (ETCD, "POST /v3/kv/compaction"),
}


def bursts() -> Iterator[Burst]:
    """Yield a burst for each row of the route table, and more. Raise KeyError for a new route."""
    for route in ROUTES:
        method, path = route.line.split()
        if (route.port, route.line) in ONE_AT_A_TIME:
            continue
        if route.port == CLIENT:
            for remark, *rest in CLIENT_PORT[route.line]:
                yield Burst(CLIENT, f"{route.line}, {remark}".removesuffix(", "), *rest)
        elif method == "GET":
            path = path.replace("{file}", "page.js")
            yield Burst(
                route.port,
                route.line,
                lambda d, n, path=path: (path, None),
                HEALTH_CONNECTIONS if route.port == HEALTH else CONNECTIONS,
            )
        else:
            body = ETCD_BODIES[call := path.removeprefix("/v3/")]
            yield Burst(
                ETCD,
                route.line,
                lambda d, n, path=path, body=body: (path, body(d, n)),
                until_bytes=ETCD_STREAMS.get(call, 0),
            )
    yield from OTHERS
