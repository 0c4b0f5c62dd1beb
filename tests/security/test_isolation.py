"""A token with a prefix changes no key outside it, and learns neither its name nor its value."""

from __future__ import annotations

import http.client
import json
import random
import signal
import socket
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from dengine._security.permissions import OPERATIONS
from dengine._server.route_table import CLIENT, ETCD, HEALTH, ROUTES, Route
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import PATHS, Channel, StatusError, needs_grpc
from tests.security.harness import create_token
from tests.security.requests import OTHERS, OWN, REQUESTS, STEPS, Build, Draw
from tests.support.cluster import Cluster, request

SECRET = "z" * 12  # in all other values, and in the keys that the token cannot guess
TRACES = b"zzzzzz", b64encode(b"zzzzzz")
TRANSPORTS = {CLIENT: ("tcp", "socket"), HEALTH: ("tcp",), ETCD: ("tcp", "grpc")}
WAIT_S = 30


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
            body = b"" if fields is None else msgspec.json.encode(fields)
            link.sendall(
                f"{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n"
                f"Authorization: {self.token['Authorization']}\r\n\r\n".encode()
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


def test_requests_cover_both_tables() -> None:
    assert {route.line for route in ROUTES if route.needs.by_key} == set(REQUESTS)
    assert {*STEPS, "watch", "lock", "query", "command"} == set(OPERATIONS)


@needs_grpc
@pytest.mark.long
def test_token_reaches_no_other_key(tmp_path: Path) -> None:
    rng = random.Random(5)
    plan = [
        (route, transport, build)
        for route in ROUTES
        for transport in TRANSPORTS[route.port]
        for build in REQUESTS.get(route.line, [None])
        if transport != "grpc" or "/v3/" in route.line
    ]
    rng.shuffle(plan)
    with Secured(tmp_path) as cluster, closing(Race(cluster, rng)) as race:
        for each in plan:
            race.run(*each, "outside")
            if each[2] and race.run(*each, "new").names_lease:
                for case in ("before", "new", "empty", "empty"):
                    race.run(*each, case)
        state = race.items()
        cluster.kill(1)
        cluster.start(1)
        cluster.wait_leader()
        race.close()
        race.admin["Authorization"] = (cluster.nodes[1].data / "admin.token").read_text().strip()
        assert race.items() == state


@pytest.mark.long
def test_retried_revocation_with_a_scope_gets_its_first_result(tmp_path: Path) -> None:
    with Secured(tmp_path) as cluster:
        token, port = tokens_of(cluster)[1], cluster.nodes[1].http
        id = request(port, "POST", "/leases", b'{"ttl": 600}', token).json["id"]
        assert request(port, "PUT", f"/kv/app/1?lease={id}", b"1", token).status == 200
        for _ in range(2):
            ended = request(port, "DELETE", f"/leases/{id}", None, token | {"Idempotency-Key": "k"})
            assert ended.json == {"ended": True}
        assert request(port, "PUT", f"/kv/app/1?lease={id}", b"1", token).status == 409
