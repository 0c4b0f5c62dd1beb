"""Who may use what: each line of the table in docs/reference/routes.md, asked of a node with access control
and of one without."""
from __future__ import annotations

import asyncio
import http.client
import json
import re
from base64 import b64encode
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from dengine import Engine
from dengine._machines.async_runner import AsyncRunner
from dengine._server.etcd.gateway import Gateway
from dengine._server.http import application
from dengine._server.http.admission import REQUIRED
from dengine._server.http.health import Health
from dengine._server.http.openapi import description
from examples.ledger import Ledger
from tests.support.cluster import ROOT, Answer, Cluster, free_ports, request

RIGHTS = ("read", "write", "watch", "admin", "backup")
PORTS = {"HTTP": "http", "health": "health", "etcd": "etcd"}
KEY, PREFIX = "app/a", "app/"
REFUSED = (401, 403)
COUNT = count()
IN_BASE64 = {"key": "YXBwL2E="}         # app/a
BODIES: dict[str, Any] = {
    "POST /kv": {"key": KEY, "value": "1"},
    "POST /txn": {"then": [{"put": {"key": KEY, "value": "1"}}]},
    "POST /leases": {"ttl": 100}, "POST /leases/renew": {"ids": [1]},
    "POST /machines/NAME/COMMAND": ["ann", 5], "POST /machines/NAME/QUERY": ["ann"],
    "PUT /admin/tokens/NAME": {"hash": "00"}, "POST /admin/tokens/NAME": {},
    "POST /v3/auth/authenticate": {"name": "read", "password": "?"},
    "POST /v3/kv/range": IN_BASE64, "POST /v3/kv/put": IN_BASE64,
    "POST /v3/kv/deleterange": IN_BASE64,
    "POST /v3/lock/unlock": IN_BASE64, "POST /v3/lease/grant": {"TTL": 100},
    "POST /v3/lease/revoke": {"ID": 1}, "POST /v3/lease/keepalive": {"ID": 1},
    "POST /v3/kv/lease/revoke": {"ID": 1}, "POST /v3/kv/lease/timetolive": {"ID": 1},
    "POST /v3/lease/timetolive": {"ID": 1}, "POST /v3/kv/compaction": {"revision": 1},
    "POST /v3/watch": {"create_request": IN_BASE64},
    "POST /v3/kv/txn": {"success": [{"request_put": IN_BASE64}]},
}
PLACES = {"KEY": "app%2Fa", "ID": "1", "NAME": "n", "CHANGE": "remove", "COMMAND": "pay_in",
          "QUERY": "balance", "FILE": "page.js"}
QUERIES = {"GET /kv": "?prefix=app/", "DELETE /kv": "?prefix=app/", "GET /watch": "?prefix=app/",
           "GET /waiter": "?key=app/job/lock@0010000000000000&token=1",
           "POST /admin/member/CHANGE": "?id=99", "POST /admin/transfer": "?to=99"}
# A token for keys below a prefix is not enough for these.
WHOLE = {"GET /leases", "POST /v3/lease/leases", "POST /v3/kv/lease/leases",
         "POST /machines/NAME/COMMAND", "POST /machines/NAME/QUERY"}


class Line(NamedTuple):
    """One request of the table."""

    port: str
    asked: str
    needs: str


def lines() -> list[Line]:
    text = (ROOT / "docs" / "reference" / "routes.md").read_text()
    rows = re.findall(r"^\| (\w+) \| (`.+`) \| (.+) \|$", text, re.M)
    return [Line(port, asked, needs.strip("`")) for port, all, needs in rows
            if port in PORTS for asked in re.findall("`(.+?)`", all)]


class Side(NamedTuple):
    """A node, and the tokens that it knows."""

    ports: dict[str, int]
    tokens: dict[str, str]
    log: Path

    def ask(self, line: Line, token: str | None) -> int:
        """The status; of a stream as soon as its head is there."""
        method, path = line.asked.split(" ")
        body = BODIES.get(line.asked, {} if method == "POST" and line.port == "etcd" else None)
        if line.asked == "POST /v3/lock/lock":          # one that nobody holds
            body = {"name": b64encode(f"app/{next(COUNT)}".encode()).decode()}
        for name, place in PLACES.items():
            path = re.sub(rf"\b{name}\b", place, path)
        head = {} if token is None else {"Authorization": f"Bearer {self.tokens[token]}"}
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[line.port], timeout=10)
        try:
            connection.request(method, path + QUERIES.get(line.asked, ""),
                               None if body is None else json.dumps(body), head)
            return connection.getresponse().status
        finally:
            connection.close()


def started(root: Path, required: bool) -> Iterator[Side]:
    etcd, = free_ports(1)
    with Cluster(root, n=1, settings={"access": {"required": required}, "etcd": {"port": etcd},
                                      "machines": {"n": "examples.ledger:Ledger"}}) as one:
        node = one.nodes[1]
        ports = {"HTTP": node.http, "health": node.health, "etcd": etcd}
        tokens: dict[str, str] = {}
        if required:
            tokens["local"] = (node.data / "admin.token").read_text().strip()
            for name in ("none", *RIGHTS):
                tokens[name] = made(node.health, tokens["local"], name, {
                    "rights": [name] * (name != "none"),
                    "prefixes": [PREFIX] * (name in RIGHTS[:3])})
                tokens[f"{name}-all"] = made(node.health, tokens["local"], f"{name}-all", {
                    "rights": [name] * (name != "none")})
                tokens[f"{name}-b"] = made(node.health, tokens["local"], f"{name}-b", {
                    "rights": [name] * (name != "none"),
                    "prefixes": ["b"] * (name in RIGHTS[:3])})
        yield Side(ports, tokens, node.log)


def made(port: int, by: str, name: str, said: dict[str, Any]) -> str:
    answer = token(port, by, "PUT", name, said)
    assert answer.status == 200, answer.body
    return str(answer.json["token"])


def token(port: int, by: str, method: str, name: str, said: Any = None) -> Answer:
    return request(port, method, f"/admin/tokens/{name}".rstrip("/"),
                   None if said is None else json.dumps(said).encode(),
                   {"Authorization": f"Bearer {by}"})


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Side]:
    yield from started(tmp_path_factory.mktemp("closed"), True)


@pytest.fixture(scope="module")
def opened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Side]:
    yield from started(tmp_path_factory.mktemp("open"), False)


@pytest.mark.parametrize("line", lines(), ids=lambda line: f"{line.port}: {line.asked}")
def test_a_line_of_the_table(line: Line, closed: Side, opened: Side) -> None:
    assert opened.ask(line, None) not in REFUSED
    whole = "-all" * (line.asked in WHOLE)
    if line.needs == "nothing":
        good, bad = [None, "none"], []
    elif line.needs == "any token":
        good, bad = ["none", "read"], [None]
    else:
        assert line.needs in RIGHTS
        good = [f"{line.needs}{whole}", "admin", "local"]
        bad = [None, "none", *(right for right in RIGHTS if right not in (line.needs, "admin"))]
        bad += [f"{line.needs}-b"] * (line.needs in RIGHTS[:3] and "ID" not in line.asked
                                      and "lease" not in line.asked)
    for who in good:
        assert closed.ask(line, who) not in REFUSED, who
    for who in bad:
        status = closed.ask(line, who)
        none = 400 if line.port == "etcd" else 401      # as etcd has it
        assert status == (none if who is None else 403), who


def test_the_table_has_every_route(tmp_path: Path) -> None:
    """Of each port, as its code has them; by the paths without what a user chooses."""
    async def main() -> None:
        async with Engine.open(tmp_path / "e", loop="current") as engine:
            runner = AsyncRunner({"n": Ledger()})
            node = engine._node
            routes = {"HTTP": application.routes(engine, engine.config, 1, runner),
                      "health": Health(node, None, engine=engine).routes()}
            for port, table in routes.items():
                for path, methods in table.items():
                    assert any(line.port == port and plain(line) == path for line in lines()), path
                    assert {*methods} - {"*"} <= {line.asked.split(" ")[0] for line in lines()
                                                  if line.port == port and plain(line) == path}
            described = {re.sub("{.*", "", path) for path in json.loads(description())["paths"]}
            assert {*routes["HTTP"]} <= described
            gateway = Gateway(engine, node, engine.config, 1)
            assert {f"/v3/{path}" for path in gateway.calls} <= {plain(line) for line in lines()}

    asyncio.run(main())
    assert {*REQUIRED} <= {plain(line) for line in lines()}


def plain(line: Line) -> str:
    """The path as a table of routes has it."""
    return re.sub("(?<=/)(NAME/.*|[A-Z]+)$", "", line.asked.split(" ")[1])
