"""Sends every kind of request with a limited token, and checks what it could read and change."""

from __future__ import annotations

import http.client
import json
import random
import signal
import socket
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import combinations
from pathlib import Path
from typing import Any

import msgspec

from dengine._model.names import MSGPACK
from dengine._server.route_table import CLIENT, ETCD, HEALTH, ROUTES, Route
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import PATHS, Channel, StatusError
from tests.security.harness import create_token
from tests.security.requests import OTHERS, OWN, REQUESTS, Build, Draw, Packed, Reads
from tests.support.cluster import Cluster, eventually, request

SECRET = "z" * 12  # in all other values, and in the keys that the token cannot guess
TRACES = b"zzzzzz", b64encode(b"zzzzzz")
TRANSPORTS = {CLIENT: ("tcp", "socket"), HEALTH: ("tcp",), ETCD: ("tcp", "grpc")}
WAIT_S = 30
ALL = ("read", "write", "watch")
SUBSETS = [subset for size in range(4) for subset in combinations(ALL, size)]
PLAN = [
    (route, transport, build)
    for route in ROUTES
    for transport in TRANSPORTS[route.port]
    for build in REQUESTS.get(route.line, ())
]


class Secured(Gateways):
    """A single node with access control."""

    def __init__(self, root: Path) -> None:
        super().__init__(
            root, 1, settings={"access.required": True, "machines": {"n": "examples.ledger:Ledger"}}
        )


def tokens_of(cluster: Cluster) -> tuple[dict[str, str], dict[str, str]]:
    """Return the headers of node 1's operator, and of a new token for app/."""
    admin = (cluster.nodes[1].data / "admin.token").read_text().strip()
    token = create_token(
        cluster.nodes[1].health,
        admin,
        "web",
        {"rights": ["read", "write", "watch"], "prefixes": ["app/"]},
    )
    return {"Authorization": f"Bearer {admin}"}, {"Authorization": f"Bearer {token}"}


class Race:
    """Sends each request of the token together with another client's write."""

    def __init__(self, cluster: Secured, rng: random.Random) -> None:
        self.cluster, self.node, self.rng = cluster, cluster.nodes[1], rng
        self.admin, self.token = tokens_of(cluster)
        self.owner = http.client.HTTPConnection("127.0.0.1", self.node.http, timeout=WAIT_S)
        for key in (*OTHERS, f"app.{SECRET}", *OWN):
            self.ask("PUT", f"/kv/{key}", 1 if key in OWN else SECRET)
        self.others = self.items()[1]

    def close(self) -> None:
        self.owner.close()

    def ask(self, method: str, target: str, body: Any = None) -> Any:
        self.owner.request(method, target, body and json.dumps(body).encode(), self.admin)
        return json.load(self.owner.getresponse())

    def items(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the token's items and all others, by key."""
        found = self.ask("POST", "/txn", {"then": [{"items": {}}]})["results"][0]["items"]
        own = {each["key"]: each for each in found if each["key"].startswith("app/")}
        return own, {each["key"]: each for each in found if each["key"] not in own}

    def renewals(self) -> int:
        status = request(self.node.health, "GET", "/admin/status", None, self.admin)
        return int(status.json["counters"]["leases_renewed"])

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Make the node receive the requests of this block before it applies any of them."""
        assert self.node.process is not None
        self.node.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.node.process.send_signal(signal.SIGCONT)

    def run(self, route: Route, transport: str, build: Build | None, case: str) -> Draw:
        """The other client's key gets a `new` lease, joins an `empty` one, or has it `before`. With
        `outside`, the token names other keys."""
        where = route.line, transport, case
        with ExitStack() as stack:
            send = (self.grpc if transport == "grpc" else self.http)(stack, route, transport)
            empty = self.ask("POST", "/leases", {"ttl": 600})["id"]
            draw = Draw(self.rng, empty + (case == "new"), case == "outside")
            key, renewed = f"b/{SECRET}", case != "empty" and case != "outside" and self.renewals()
            put = {"key": key, "value": SECRET} | (
                {"ttl": 600} if case == "new" else {} if case == "outside" else {"lease": empty}
            )
            if case == "before":
                self.ask("POST", "/kv", put)
            with self.paused():
                self.owner.request(
                    "POST", "/txn", json.dumps({"then": [{"put": put}]}).encode(), self.admin
                )
                receive = send(build and build(draw))
            written = json.load(self.owner.getresponse())
            denied, data = receive()
        own, others = self.items()
        assert not any(trace in data for trace in TRACES), where
        assert denied or not draw.names_others, where
        if "code" not in written:  # else it was revoked while it was empty
            assert others.pop(key, {}).get("revision") == written["revision"], where
            assert case == "outside" or not [
                each
                for each in own.values()
                if each.get("lease") == draw.id and each["revision"] > written["revision"]
            ], where
        assert others == self.others, where
        assert renewed is False or self.renewals() == renewed, where
        self.ask(
            "POST",
            "/txn",
            {
                "then": [
                    {"delete": {"key": key}},
                    *({"put": {"key": each, "value": "1"}} for each in OWN),
                ]
            },
        )
        return draw

    # These two connect, and return a function that sends a request. That returns one which waits
    # for whether the request was denied, and for the response or the start of a stream.
    def http(self, stack: ExitStack, route: Route, transport: str) -> Callable[[Any], Any]:
        if transport == "socket":
            link = stack.enter_context(socket.socket(socket.AF_UNIX))
            link.settimeout(WAIT_S)
            link.connect(str(self.node.data / "socket"))
        else:
            port = {CLIENT: self.node.http, HEALTH: self.node.health, ETCD: self.cluster.ports[1]}
            link = stack.enter_context(
                socket.create_connection(("127.0.0.1", port[route.port]), WAIT_S)
            )
        method, path = route.line.replace("{", "").replace("}", "").split()

        def send(built: Any) -> Callable[[], tuple[bool, bytes]]:
            target, fields = built if isinstance(built, tuple) else (path, built)
            codec = msgspec.msgpack if isinstance(fields, Packed) else msgspec.json
            body = b"" if fields is None else codec.encode(fields)
            header = {Packed: "Content-Type", Reads: "Accept"}.get(type(fields))
            more = f"{header}: {MSGPACK}\r\n" if header else ""
            link.sendall(
                f"{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n"
                f"{more}Authorization: {self.token['Authorization']}\r\n\r\n".encode()
                + body
            )
            return receive

        def receive() -> tuple[bool, bytes]:
            data = link.recv(1 << 20)
            self.items()
            link.setblocking(False)
            with suppress(BlockingIOError):
                data += link.recv(1 << 20)
            return data.startswith(b"HTTP/1.1 403") or b'"codes":["forbidden"]' in data, data

        return send

    def grpc(self, stack: ExitStack, route: Route, _: str) -> Callable[[Any], Any]:
        channel = stack.enter_context(
            Channel(self.cluster.ports[1], token=self.token["Authorization"])
        )
        channel("Status")
        path = route.line.replace("/", "").replace("compaction", "compact")
        method = max((name for name in PATHS if path.endswith(name.lower())), key=len)

        def receive(call: Any) -> tuple[bool, bytes]:
            while not (call.ended or call.messages):
                channel.pump()
            with suppress(StatusError):  # it may lack that permission
                channel("Range", key=b"app/")
            data = b"".join(call.messages) + repr(call.headers).encode()
            return call.headers.get("grpc-status") == "7" or b"PermissionDenied" in data, data

        return lambda fields: partial(receive, channel.start(method, **fields or {}))


def use_new_token(race, node, rights):
    """Give the race a token with these rights under app/, and with all under mine/."""
    allow = [{"rights": ALL, "prefixes": ["mine/"]}, {"rights": rights, "prefixes": ["app/"]}]
    admin = (node.data / "admin.token").read_text().strip()
    token = create_token(node.health, admin, f"t{race.rng.getrandbits(32)}", {"allow": allow})
    race.token = {"Authorization": f"Bearer {token}"}
    eventually(
        "node 1 knows the token",
        lambda: request(race.node.health, "GET", "/metrics", None, race.token).status == 200,
        10,
    )


def attempt(race, route, transport, build, outside):
    """Return whether a request was denied, has shown a value, and has changed a key or a lease."""

    def state():
        own, others = race.items()
        assert others == race.others
        return {key: item["revision"] for key, item in own.items()}, race.renewals()

    lease = race.ask("POST", "/leases", {"ttl": 600})["id"]
    puts = [{"put": {"key": key, "value": SECRET, "lease": lease}} for key in OWN]
    race.ask("POST", "/txn", {"then": puts})
    before = state()
    with ExitStack() as stack:
        send = (race.grpc if transport == "grpc" else race.http)(stack, route, transport)
        denied, data = send(build(draw := Draw(race.rng, lease, outside)))()
    is_changed = state() != before
    assert denied or not draw.names_others
    race.ask("DELETE", f"/leases/{lease}")
    race.ask("DELETE", "/kv?prefix=app/")
    return denied, any(trace in data for trace in TRACES), is_changed


def check_every_request(race, node, subsets=SUBSETS):
    for rights in subsets:
        use_new_token(race, node, rights)
        shown = changed = 0
        for route, transport, build in PLAN:
            where = route.line, transport, rights
            denied, shows, changes = attempt(race, route, transport, build, outside=False)
            assert not shows or ("watch" if "watch" in route.line else "read") in rights, where
            assert not changes or "write" in rights, where
            assert not denied or rights != ALL or "machines" in route.line, where
            shown, changed = shown + shows, changed + changes
            if rights == ALL:
                attempt(race, route, transport, build, outside=True)
        assert (shown > 0, changed > 0) == ({*rights} - {"write"} != set(), "write" in rights)
