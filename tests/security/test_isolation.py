"""A token with a prefix changes no key outside it, and learns neither its name nor its value."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from dengine._security.permissions import OPERATIONS
from dengine._server.route_table import ROUTES
from tests.etcd.grpc_client import needs_grpc
from tests.security.requests import REQUESTS, STEPS
from tests.support.cluster import request
from tests.support.limited_tokens import (
    TRANSPORTS,
    Race,
    Secured,
    tokens_of,
)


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
