"""Boundary tests for every limit on every route: one below, at the limit, and one above.

Whatever a node accepts must also survive replication, snapshots, backup, restore and kill -9.
"""

from __future__ import annotations

import json
import tracemalloc
import zlib
from collections.abc import Callable, Iterator
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine._core.store.txn_builder import build_txn
from dengine._security.tokens import ADMIN_TOKEN_FILE
from dengine._server.http.handler import MAX_JSON_VALUES, check_json_size
from dengine.errors import RequestError, TooLargeError
from tests.cli.invoke import dengine as cli
from tests.etcd.clients.gateways import Gateways
from tests.etcd.harness import b64
from tests.support.cluster import SLOW_ELECTIONS, Answer, Cluster, free_ports, request

MIB = 1 << 20
EDGE = (-1, 0, 1)
NUMBERS = count()
Route = Callable[[str, str], Answer]


def post(port: int, path: str, body: Any, **headers: str) -> Answer:
    return request(port, "POST", path, json.dumps(body).encode(), headers, timeout=30)


def idempotency_header() -> dict[str, str]:
    return {"Idempotency-Key": str(next(NUMBERS)).rjust(255, "k")}


def routes(http: int, etcd: int) -> dict[str, Route]:
    """Return every way to write a key, including each option that enlarges the command."""
    lease = post(http, "/leases", {"ttl": 3600}).json["id"]
    token = request(http, "PUT", f"/kv/l/lock@{lease}", b"").json["revision"]

    def put(query: str, headers: Callable[[], dict[str, str]] = dict) -> Route:
        return lambda key, value: request(
            http, "PUT", f"/kv/{key}{query}", value.encode(), headers(), timeout=30
        )

    def pair(key: str, value: str) -> dict[str, str]:
        return {"key": b64(key), "value": b64(value)}

    return {
        "put": put(""),
        "all": put(
            f"?ttl=3600&lock=l&token={token}",
            lambda: {**idempotency_header(), "If-None-Match": "*"},
        ),
        "etcd": lambda key, value: post(etcd, "/v3/kv/put", {**pair(key, value), "lease": lease}),
        "fence": put(f"?ttl=3600&lock=l&token={token}", idempotency_header),
        "condition": put("", lambda: {**idempotency_header(), "If-None-Match": "*"}),
        "lease": put(f"?lease={lease}", idempotency_header),
        "post": lambda key, value: post(http, "/kv", {"key": key, "value": value, "ttl": 3600}),
        "txn": lambda key, value: post(
            http,
            "/txn",
            {"then": [{"txn": {"then": [{"put": {"key": key, "value": value}}]}}]},
            **idempotency_header(),
        ),
        "etcd txn": lambda key, value: post(
            etcd, "/v3/kv/txn", {"success": [{"request_put": pair(key, value)}]}
        ),
    }


def write_at_edges(writers: dict[str, Route], key_bytes: int, value_bytes: int) -> dict[bytes, int]:
    """Write around the size limits and return the checksum of each accepted value."""
    accepted = {}
    for name, write in writers.items():
        for more_key, more_value in ((-1, -1), (0, 0), (1, 0), (0, 1)):
            key = f"e{next(NUMBERS)}".ljust(key_bytes + more_key, "k")
            value = "v" * (value_bytes + more_value)
            response = write(key, value)
            if max(more_key, more_value) <= 0:
                assert response.status == 200, (name, response.body)
                accepted[key.encode()] = zlib.crc32(value.encode())
                continue
            limit = key_bytes if more_key else value_bytes
            assert response.status == (400 if "etcd" in name else 413), (name, response.body)
            assert b"%d" % limit in response.body, (name, response.body)
            assert b"%d" % (limit + 1) in response.body, (name, response.body)
    return accepted


def checksums(source: Any, **more: str) -> dict[bytes, int]:
    return {key: zlib.crc32(source.get(key, **more)) for key in list(source.keys("e", **more))}


def check_survives(cluster: Cluster, accepted: dict[bytes, int], directory: Path) -> None:
    def check_nodes() -> None:
        for node in cluster.nodes.values():
            with dengine.Client(f"http://127.0.0.1:{node.http}", timeout=30) as client:
                assert checksums(client, consistency="linearizable") == accepted

    check_nodes()
    for _ in ("from the log", "from a snapshot"):
        cluster.kill(*cluster.nodes)
        cluster.start(*cluster.nodes)
        cluster.wait_leader()
        check_nodes()
        for node in cluster.nodes.values():
            assert request(node.health, "POST", "/admin/snapshot", timeout=30).status == 200
    cli("backup", f"http://127.0.0.1:{cluster.nodes[1].health}", directory / "saved", status=0)
    cli("restore", directory / "saved", directory / "restored", status=0)
    with dengine.open(directory / "restored") as store:
        assert checksums(store) == accepted


def largest_transaction(
    port: int, value_bytes: int, near: int, rejection_status: int
) -> dict[bytes, int]:
    """Send transactions with an Idempotency-Key around the maximum command size."""
    accepted, statuses = {}, []
    for size in (near + more for more in EDGE):
        values = {"e-first": "x" * value_bytes, f"e-{size:09}": "y" * size}
        statuses.append(
            post(
                port,
                "/txn",
                {"then": [{"put": {"key": key, "value": value}} for key, value in values.items()]},
                **idempotency_header(),
            ).status
        )
        if statuses[-1] == 200:
            accepted |= {key.encode(): zlib.crc32(value.encode()) for key, value in values.items()}
    assert statuses == [200, 200, rejection_status]
    return accepted


# Bytes for the command header, Idempotency-Key, branches, two operations, two keys, and timestamp.
OVERHEAD = 25 + 24 + 16 + 2 * 20 + 7 + 11 + 8


class Nodes(Gateways):
    """Three nodes with an etcd port."""

    def __init__(self, root: Path, value_bytes: int) -> None:
        self.value_bytes = value_bytes
        super().__init__(root, 3)

    def _write_config(self, *arguments: Any) -> None:
        self.settings["limits.value_bytes"] = self.value_bytes
        if self.value_bytes > MIB:
            self.settings |= SLOW_ELECTIONS
        super()._write_config(*arguments)

    def follower(self) -> int:
        leader = self.wait_leader()
        return next(i for i in self.nodes if i != leader)


@pytest.mark.long
@pytest.mark.timing
def test_maximum_limits_through_a_follower(tmp_path: Path) -> None:
    with Nodes(tmp_path, 16 * MIB) as cluster:
        i = cluster.follower()
        writers = routes(cluster.nodes[i].http, cluster.ports[i])
        accepted = write_at_edges({"all": writers["all"]}, 4096, 16 * MIB)
        for more, status in zip(EDGE, (200, 200, 400), strict=True):  # replaced below
            assert writers["etcd"]("e-first", "v" * (16 * MIB + more)).status == status
        accepted |= largest_transaction(cluster.nodes[i].http, 16 * MIB, MIB // 2 - OVERHEAD, 413)
        check_survives(cluster, accepted, tmp_path)


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {
        "etcd.port": free_ports(1)[0],
        "limits.key_bytes": 100,
        "limits.value_bytes": 1000,
        "http.max_body_bytes": MIB,
    }
    with Cluster(tmp_path_factory.mktemp("small"), 1, settings=settings) as cluster:
        yield cluster


def ports(cluster: Cluster) -> tuple[int, int]:
    return cluster.nodes[1].http, int(str(cluster.settings["etcd.port"]))


@pytest.mark.long
def test_configured_limits_hold_on_every_route(small: Cluster, tmp_path: Path) -> None:
    http, etcd = ports(small)
    check_survives(small, write_at_edges(routes(http, etcd), 100, 1000), tmp_path)
    for branch in ("then", "otherwise"):
        response = post(http, "/txn", {branch: [{"add": {"key": "k" * 101}}]})
        assert (response.status, response.json["code"]) == (413, "key_too_large")
    assert post(etcd, "/v3/lock/lock", {"name": b64("k" * 99)}).json["code"] == 3


@pytest.mark.long
def test_limits_hold_with_access_control(tmp_path: Path) -> None:
    settings = {"access.required": True, "limits.key_bytes": 100}
    with Cluster(tmp_path, 1, settings=settings) as cluster:
        token = (cluster.nodes[1].data / ADMIN_TOKEN_FILE).read_text().strip()
        assert [
            post(
                cluster.nodes[1].http,
                "/kv",
                {"key": "k" * size, "value": ""},
                Authorization=f"Bearer {token}",
            ).status
            for size in (100, 101, 5000)
        ] == [200, 413, 413]


def test_long_results_are_streamed(small: Cluster) -> None:
    port = ports(small)[0]
    request(port, "PUT", "/kv/zeros", bytes(1000))
    response = post(port, "/txn", {"then": [{"items": {"prefix": "zeros"}}] * 100})
    assert response.headers["Transfer-Encoding"] == "chunked"
    assert [each["items"][0]["value"] for each in response.json["results"]] == ["\0" * 1000] * 100


def test_body_size_limit(small: Cluster) -> None:
    routes_and_statuses = zip(ports(small), ("/txn", "/v3/kv/txn"), (413, 400), strict=True)
    for port, path, rejection_status in routes_and_statuses:
        responses = [request(port, "POST", path, b"{}".ljust(MIB + more)) for more in EDGE]
        assert [response.status for response in responses] == [200, 200, rejection_status]
        assert b"has 1048577 bytes, and http.max_body_bytes is 1048576" in responses[2].body
    assert (responses[2].json["code"], "too large" in responses[2].json["message"]) == (3, True)


@pytest.mark.parametrize("depth", [8, 70, 400, 900, 5000])
def test_deep_json_is_a_bad_request(small: Cluster, depth: int) -> None:
    http, etcd = ports(small)
    for port, path, opening, closing in (
        (http, "/txn", '{"then":[{"txn":', "}]}"),
        (http, "/txn", '{"then":', "}"),
        (etcd, "/v3/kv/range", '{"key":', "}"),
        (etcd, "/v3/kv/txn", '{"success":[{"request_txn":', "}]}"),
    ):
        response = request(port, "POST", path, (opening * depth + "{}" + closing * depth).encode())
        expected = 501 if (path, depth) == ("/v3/kv/txn", 8) else 400
        assert response.status == expected, response.body


def test_json_values_are_counted_before_they_are_decoded(small: Cluster) -> None:
    check_json_size(b"[" + b"1," * (MAX_JSON_VALUES - 1) + b"1]")
    check_json_size(json.dumps(["\\", '{",[\\' * MAX_JSON_VALUES]).encode())
    with pytest.raises(TooLargeError):
        check_json_size(b'["\\\\",' + b"1," * (MAX_JSON_VALUES - 1) + b"1]")
    for port, path in zip(ports(small), ("/txn", "/v3/kv/txn"), strict=True):
        assert b"250000 values" in post(port, path, {"compare": [[]] * 200_000}).body


def test_no_response_may_be_cached(small: Cluster) -> None:
    http, etcd = ports(small)
    tag = request(http, "PUT", "/kv/c", b"v").headers["ETag"]
    for port, path, headers in (
        (http, "/kv/c", {}),
        (http, "/kv/c", {"Accept": "application/octet-stream"}),
        (http, "/kv/c", {"If-None-Match": tag}),
        (http, "/kv/c", {"If-Match": '"999999"'}),
        (http, "/kv/missing", {}),
        (http, "/kv?prefix=c", {}),
        (http, "/item/c", {}),
        (http, "/nothing", {}),
        (http, "/txn", {}),
        (http, "/kv/c?x", {}),
        (etcd, "/health", {}),
        (etcd, "/nothing", {}),
        (etcd, "/health", {"Host": "a b"}),
        *((small.nodes[1].health, path, {}) for path in ("/", "/primary", "/metrics", "/x")),
    ):
        for method in ("GET", "HEAD"):
            assert request(port, method, path, None, headers).headers["Cache-Control"] == "no-store"


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("[zz]", 400),
        ("[1.2.3.4]", 400),
        ("[:::]:80", 400),
        (f"[{'1:' * 40}:1]", 400),
        ("[::1]:80", 200),
        ("[::ffff:1.2.3.4]", 200),
        ("[fe80::1%25eth0]", 200),
    ],
)
def test_bracketed_host_must_be_an_ipv6_address(small: Cluster, host: str, status: int) -> None:
    assert request(ports(small)[0], "GET", "/limits", None, {"Host": host}).status == status


def test_base64_may_have_line_breaks(small: Cluster) -> None:
    http, etcd = ports(small)
    post(http, "/txn", {"then": [{"put": {"key": "b", "value_base64": "YW\r\nJj\n"}}]})
    assert small.get(1, "b").json == {"value": "abc"}
    assert post(etcd, "/v3/kv/put", {"key": "Yg==\n", "value": "ZG\nVm"}).status == 200
    assert small.get(1, "b").json == {"value": "def"}


# ---------------------------------------------------------------------------------- transactions
@pytest.mark.parametrize(
    "removal",
    [
        {"delete": {"key": "q/1"}},
        {"delete_range": {"prefix": "q/", "limit": 1}},
        {"txn": {"then": [{"delete": {"key": "q/1"}}]}},
    ],
)
def test_transaction_result_size_is_counted_exactly(tmp_path: Path, removal: Any) -> None:
    """The deletion moves a large value to the head of the range."""
    operations = [
        removal,
        *[{"items": {"prefix": "q/", "limit": 1}}] * 33,
        {"get": {"key": "rest"}},
    ]
    with dengine.open(tmp_path, strategy="MemFirst") as store:
        for more in EDGE:
            store.update({"q/1": "small", "q/2": bytes(MIB - 4), "rest": bytes(33 + more)})
            if more <= 0:
                assert store.txn(then=operations).succeeded
            else:
                with pytest.raises(TooLargeError):
                    store.txn(then=operations)
            assert ("q/1" in store) == (more > 0)
        digest = store._pin().digest()
    with dengine.open(tmp_path, strategy="MemFirst") as store:
        assert list(store.keys()) == [b"q/1", b"q/2", b"rest"]
        assert store._pin().digest() == digest


def test_transaction_within_the_limits_is_applied(tmp_path: Path) -> None:
    """The puts are outside all ranges that the transaction reads or deletes."""
    operations: list[Any] = []
    for i in range(2000):
        operations += [
            {"put": {"key": f"p{i}", "value": bytes(4000)}},
            {"get": {"key": f"p{i}"}},
            {"delete_range": {"prefix": "none"}},
            {"count": {"prefix": "n"}},
            {"add": {"key": "n"}},
        ]
    with dengine.open(tmp_path, strategy="MemFirst") as store:
        assert (store.txn(then=operations).results or [])[-4:] == [bytes(4000), 0, 1, 2000]
        with pytest.raises(RequestError, match="not an integer"):
            store.txn(then=[*operations[:-1], {"add": {"key": "p0"}}])
        assert store["n"] == b"2000"


@pytest.mark.parametrize(
    "wrong",
    [
        -(2**63) - 1,
        2**64,
        pytest.param(10**5000, id="huge"),
        float("nan"),
        float("inf"),
        Decimal("NaN"),
        True,
        pytest.param("9" * 100_000, id="text"),
        pytest.param([0] * 100_000, id="list"),
    ],
)
def test_error_names_the_out_of_range_number(wrong: Any) -> None:
    put = {"key": "k", "value": "v"}
    operations = {
        "ttl": {"put": {**put, "ttl": wrong}},
        "lease": {"put": {**put, "lease": wrong}},
        "n": {"add": {"key": "k", "n": wrong}},
        "limit": {"keys": {"limit": wrong}},
        **{
            name: {"txn": {"compare": [{"prefix": "k", name: {">": wrong}}]}}
            for name in ("revision", "version", "created", "count", "newest")
        },
    }
    tracemalloc.start()
    try:
        for name, operation in operations.items():
            with pytest.raises(RequestError, match=rf"^in then\[0\].*: {name} must be .{{1,200}}$"):
                build_txn([], [operation], [])
        assert tracemalloc.get_traced_memory()[1] < MIB
    finally:
        tracemalloc.stop()
