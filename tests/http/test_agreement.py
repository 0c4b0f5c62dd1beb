"""The routes of a real node agree about absent, null, empty and encoded input."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster import Answer, Cluster, Node, free_ports, request


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Cluster(
        tmp_path_factory.mktemp("node"),
        n=1,
        settings={"machines": {"ledger": "examples.ledger:Ledger"}},
    ) as cluster:
        yield cluster.nodes[1]


def send(
    port: int, path: str, body: object, method: str = "POST", encoding: str = "utf-8"
) -> Answer:
    return request(port, method, path, json.dumps(body).encode(encoding))


@pytest.mark.parametrize("path", ["/kv", "/txn"])
@pytest.mark.parametrize(
    ("fields", "stored"),
    [
        ({"key": "k", "value": "v", "ttl": None, "lease": None}, b"v"),
        ({"key": "k", "value": "v", "ttl": 60, "lease": None}, b"v"),
        ({"key_base64": "aw==", "value_base64": "/wA="}, b"\xff\0"),
        ({"key": "k", "value_base64": "/w\nA="}, b"\xff\0"),
        ({"key": "k", "value_base64": ""}, b""),
        ({"key": "k", "key_base64": None, "value_base64": "dg==", "value": None}, b"v"),
        ({"key": "k", "value": "v", "value_base64": "dw=="}, None),
        ({"key": "k", "value_base64": "not base64"}, None),
        ({"key": "k", "value_base64": "\xe4"}, None),
        ({"key": "k", "value_base64": 5}, None),
        ({"key": "k", "value": None}, None),
        ({"key": None, "value": "v"}, None),
        ({"key_base64": "", "value": "v"}, None),
        ({"key": "k", "value": "v", "lease": 0}, None),
    ],
)
def test_both_json_writes_accept_the_same_fields(
    node: Node, path: str, fields: dict[str, Any], stored: bytes | None
) -> None:
    request(node.http, "PUT", "/kv/k", b"old")
    answer = send(node.http, path, fields if path == "/kv" else {"then": [{"put": fields}]})
    assert answer.status == (400 if stored is None else 200), answer.body
    read = request(node.http, "GET", "/kv/k", headers={"Accept": "application/octet-stream"})
    assert read.body == (b"old" if stored is None else stored)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_every_json_body_may_have_a_byte_order_mark(node: Node, encoding: str) -> None:
    for path, body in {
        "/kv": {"key": "k", "value": "v"},
        "/txn": {"then": [{"get": {"key": "k"}}]},
        "/leases": {"ttl": 60},
        "/leases/renew": {"ids": [5]},
        "/machines/ledger/pay_in": ["ann", 1],
    }.items():
        assert send(node.http, path, body, encoding=encoding).status == 200, path
    assert send(node.health, f"/admin/tokens/{encoding}", {}, "PUT", encoding).status == 200


def test_text_that_contradicts_its_byte_order_mark_is_not_stored(node: Node) -> None:
    put = b'{"key": "k", "value": "\xff"}'
    for path, body in (("/kv", put), ("/txn", b'{"then": [{"put": %b}]}' % put)):
        assert request(node.http, "POST", path, b"\xef\xbb\xbf" + body).status == 400


def test_empty_consistency_is_the_default_on_every_read(node: Node) -> None:
    lease = send(node.http, "/leases", {"ttl": 60}).json["id"]
    request(node.http, "PUT", "/kv/k", b"v")
    for path in ("/kv", "/kv/k", "/item/k", "/leases", f"/leases/{lease}"):
        assert request(node.http, "GET", f"{path}?consistency=").status == 200, path


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("key=", 400),
        ("key", 400),
        ("key=&prefix=&since=0", 400),
        ("key=&prefix=a", 200),
        ("prefix=", 200),
    ],
)
def test_empty_key_does_not_watch_all_keys(node: Node, query: str, status: int) -> None:
    assert request(node.http, "HEAD", f"/watch?{query}").status == status


def test_options_are_refused_rather_than_ignored(node: Node) -> None:
    for query in ("ttl=5", "lease=5"):
        put = {"then": [{"put": {"key": "permanent", "value": "v"}}]}
        assert send(node.http, f"/txn?{query}", put).status == 400
    added = request(
        node.health,
        "POST",
        f"/admin/member/add?id=2&address=127.0.0.1:{free_ports(1)[0]}&promote=maybe",
    )
    assert (added.status, "must be 1 or 0" in added.json["detail"]) == (400, True)
