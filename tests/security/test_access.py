"""Check every route in docs/reference/routes.md against nodes with and without access control."""

from __future__ import annotations

import http.client
import json
import re
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from typing import Any, NamedTuple
from unittest.mock import Mock
from uuid import uuid4

import pytest

from dengine._core.http.access import Caller, Permission
from dengine._security.permissions import OPERATIONS, authorize_txn
from dengine._security.tokens import new_token
from dengine._server.http.handler import Response
from dengine._server.route_table import HEALTH, RULES, protected
from dengine.errors import AccessError
from tests.security.harness import KEY, PERMISSIONS, SecuredNode, run_node
from tests.support.cluster import ROOT

PORTS = {"HTTP": "http", "health": "health", "etcd": "etcd"}
REFUSED = (401, 403)
COUNT = count()
IN_BASE64 = {"key": "YXBwL2E="}  # app/a
BODIES: dict[str, Any] = {
    "POST /kv": {"key": KEY, "value": "1"},
    "POST /txn": {"then": [{"put": {"key": KEY, "value": "1"}}]},
    "POST /puts": {
        "puts": [{"key_base64": "YXBwL2E=", "value_base64": "", "idempotency_key": "a"}]
    },
    "POST /leases": {"ttl": 100},
    "POST /leases/renew": {"ids": [1]},
    "POST /locks/NAME": {"lease": 1},
    "POST /machines/NAME/COMMAND": ["ann", 5],
    "POST /machines/NAME/QUERY": ["ann"],
    "PUT /admin/tokens/NAME": {"hash": "00"},
    "POST /admin/tokens/NAME": {},
    "POST /v3/auth/authenticate": {"name": "read", "password": "?"},
    "POST /v3/kv/range": IN_BASE64,
    "POST /v3/kv/put": IN_BASE64,
    "POST /v3/kv/deleterange": IN_BASE64,
    "POST /v3/lock/unlock": IN_BASE64,
    "POST /v3/lease/grant": {"TTL": 100},
    "POST /v3/lease/revoke": {"ID": 1},
    "POST /v3/lease/keepalive": {"ID": 1},
    "POST /v3/kv/lease/revoke": {"ID": 1},
    "POST /v3/kv/lease/timetolive": {"ID": 1},
    "POST /v3/lease/timetolive": {"ID": 1},
    "POST /v3/kv/compaction": {"revision": 1},
    "POST /v3/election/leader": {"name": "YXBw"},  # app: its leader is app/a
    "POST /v3/election/observe": {"name": "YXBw"},
    "POST /v3/election/proclaim": {"leader": IN_BASE64},
    "POST /v3/election/resign": {"leader": IN_BASE64},
    "POST /v3/watch": {"create_request": IN_BASE64},
    "POST /v3/kv/txn": {"success": [{"request_put": IN_BASE64}]},
}
PLACEHOLDERS = {
    "KEY": "app%2Fa",
    "ID": "1",
    "NAME": "n",
    "CHANGE": "remove",
    "COMMAND": "pay_in",
    "QUERY": "balance",
    "FILE": "page.js",
}
QUERIES = {
    "GET /kv": "?prefix=app/",
    "DELETE /kv": "?prefix=app/",
    "GET /watch": "?prefix=app/",
    "GET /waiter": "?key=app/job/lock@0010000000000000&token=1",
    "POST /waiter": "?key=app/job/lock@0000000000000002&ttl=1",
    "POST /admin/member/CHANGE": "?id=99",
    "POST /admin/transfer": "?to=99",
}
# These routes require a token that is not restricted to prefixes.
NEEDS_ALL_KEYS = {
    "GET /leases",
    "POST /v3/lease/leases",
    "POST /v3/kv/lease/leases",
    "POST /machines/NAME/COMMAND",
    "POST /machines/NAME/QUERY",
}


class Route(NamedTuple):
    """One route from the table in the reference."""

    port: str
    line: str
    needs: str


def documented_routes() -> list[Route]:
    text = (ROOT / "docs" / "reference" / "routes.md").read_text()
    rows = re.findall(r"^\| (\w+) \| (`.+`) \| (.+) \|$", text, re.M)
    return [
        Route(port, line, needs.strip("`"))
        for port, cell, needs in rows
        if port in PORTS
        for line in re.findall("`(.+?)`", cell)
    ]


def status_of(node: SecuredNode, route: Route, token: str | None) -> int:
    """Send a request and return the status, without waiting for the body."""
    method, path = route.line.replace("/locks/NAME", "/locks/KEY").split(" ")
    body = BODIES.get(route.line, {} if method == "POST" and route.port == "etcd" else None)
    if route.line.endswith(("/lock/lock", "/election/campaign")):  # one that is not held
        body = {"name": b64encode(f"app/{next(COUNT)}".encode()).decode()}
    for name, value in PLACEHOLDERS.items():
        path = re.sub(rf"\b{name}\b", value, path)
    head = {} if token is None else {"Authorization": f"Bearer {node.tokens[token]}"}
    connection = http.client.HTTPConnection("127.0.0.1", node.ports[route.port], timeout=10)
    try:
        connection.request(
            method,
            path + QUERIES.get(route.line, ""),
            None if body is None else json.dumps(body),
            head,
        )
        response = connection.getresponse()
        if path == "/puts" and json.load(response).get("codes") == ["forbidden"]:
            return 403  # of its one put
        return response.status
    finally:
        connection.close()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredNode]:
    yield from run_node(tmp_path_factory.mktemp("secured"), True)


@pytest.fixture(scope="module")
def unsecured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredNode]:
    yield from run_node(tmp_path_factory.mktemp("open"), False)


@pytest.mark.parametrize(
    "route", documented_routes(), ids=lambda route: f"{route.port}: {route.line}"
)
def test_route_requires_its_documented_permission(
    route: Route, secured: SecuredNode, unsecured: SecuredNode
) -> None:
    assert status_of(unsecured, route, None) not in REFUSED
    suffix = "-all" * (route.line in NEEDS_ALL_KEYS)
    if route.needs == "nothing":
        allowed, denied = [None, "none"], []
    elif route.needs == "any token":
        allowed, denied = ["none", "read"], [None]
    elif route.needs == "write` and `read":
        allowed, denied = ["locks", "admin"], [None, "none", "read", "write", "locks-b"]
    else:
        assert route.needs in PERMISSIONS
        allowed = [f"{route.needs}{suffix}", "admin", "local"]
        denied = [None, "none", *(p for p in PERMISSIONS if p not in (route.needs, "admin"))]
        denied += [f"{route.needs}-b"] * (
            route.needs in PERMISSIONS[:3] and "ID" not in route.line and "lease" not in route.line
        )
    for who in allowed:
        assert status_of(secured, route, who) not in REFUSED, who
        assert status_of(unsecured, route, who) not in REFUSED, who
    for who in denied:
        status = status_of(secured, route, who)
        missing_token = 400 if route.port == "etcd" else 401  # etcd returns 400
        assert status == (missing_token if who is None else 403), who
        assert who is None or status_of(unsecured, route, who) == 403, who
    strangers = unsecured._replace(tokens={"unknown": new_token("read"), "proxy": f"web.{uuid4()}"})
    assert (status_of(strangers, route, "unknown") == 401) == (route.needs != "nothing")
    assert status_of(strangers, route, "proxy") not in REFUSED


def test_requests_with_and_without_a_token_share_a_connection(unsecured: SecuredNode) -> None:
    """As they do behind a proxy."""
    limited = {"Authorization": f"Bearer {unsecured.tokens['read']}"}
    with closing(http.client.HTTPConnection("127.0.0.1", unsecured.ports["HTTP"])) as connection:
        for method, path in [("PUT", "/kv/shared"), ("GET", "/kv?prefix=shared")]:
            for headers, status in [(limited, 403), ({}, 200)] * 2:
                connection.request(method, path, headers=headers)
                with connection.getresponse() as response:
                    response.read()
                    assert response.status == status


def test_reference_lists_every_route() -> None:
    assert {
        (route.port, f"{route.line.split()[0]} {base_path(route)}")
        for route in documented_routes()
        if "/kv/lease/" not in route.line
    } == set(RULES)


def test_handler_without_a_row_is_not_served() -> None:
    with pytest.raises(KeyError):
        protected(HEALTH, {"/ready": {"DELETE": lambda _: Response()}}, Mock())


def test_operation_without_a_row_is_denied(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller("web", ((Permission.READ | Permission.WRITE, b""),))
    authorize_txn(caller, then=[{"touch": {"key": KEY}}])
    monkeypatch.delitem(OPERATIONS, "touch")
    with pytest.raises(AccessError):
        authorize_txn(caller, then=[{"touch": {"key": KEY}}])


def base_path(route: Route) -> str:
    """Return the path without its parameters, as it appears in a routing table."""
    return re.sub("(?<=/)(NAME/.*|[A-Z]+)$", "", route.line.split(" ")[1])
