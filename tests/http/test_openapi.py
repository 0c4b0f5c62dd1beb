"""Check that a running node conforms to its OpenAPI description.

Schemathesis sends random requests, most of which are refused. The other tests make every route and
every operation of a transaction succeed, and also reject fields that the description lacks.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from schemathesis import Case
from schemathesis.checks import positive_data_acceptance

from dengine._server.route_table import description
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long

EXAMPLES = 40
SCHEMA = schemathesis.openapi.from_file(description().decode())
# A schema cannot express that parameters depend on each other or that keys must be unique.
EXCLUDED_CHECKS = [positive_data_acceptance]
# /watch is excluded because Schemathesis would wait forever for the stream to end.
OPERATIONS = {
    f"{o.ok().method.upper()} {o.ok().path}": o.ok()
    for o in SCHEMA.exclude(path="/watch").get_all_operations()
}


@pytest.fixture(scope="module")
def url(tmp_path_factory: Any) -> Iterator[str]:
    directory: Path = tmp_path_factory.mktemp("openapi")
    with Cluster(directory, 1, settings={"machines": {"n": "examples.ledger:Ledger"}}) as cluster:
        cluster.wait_leader()
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


@pytest.mark.parametrize("name", OPERATIONS)
def test_node_conforms_to_the_openapi_description(name: str, url: str) -> None:
    @seed(24)
    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(OPERATIONS[name].as_strategy())
    def check(case: Case) -> None:
        case.call_and_validate(base_url=url, excluded_checks=EXCLUDED_CHECKS)

    check()


class CheckedClient:
    """Validates each JSON request and each response against the description."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.document = json.loads(description(), object_hook=without_other_fields)
        self.succeeded: set[str] = set()

    def __call__(
        self,
        route: str,
        body: Any = None,
        query: str = "",
        status: int = 200,
        headers: dict[str, str] | None = None,
        **parameters: object,
    ) -> Any:
        method, path = route.split()
        operation = self.document["paths"][path][method.lower()]
        if isinstance(body, dict | list):
            self.validate(operation["requestBody"], "application/json", body)
            body = json.dumps(body)
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request(method, path.format(**parameters) + query, body, headers or {})
            with connection.getresponse() as response:
                data = response.readline() if path == "/watch" else response.read()
        assert response.status == status, data
        kind = response.headers.get_content_type()
        value = json.loads(data) if kind.endswith(("/json", "+json")) else data.decode("latin-1")
        self.validate(operation["responses"][str(status)], kind, value)
        if status == 200:
            self.succeeded.add(route)
        return value

    def validate(self, message: dict[str, Any], kind: str, value: object) -> None:
        schema = message["content"][kind]["schema"] | {"components": self.document["components"]}
        jsonschema_rs.Draft202012Validator(schema).validate(value)

    def fields(self, schema: str) -> set[str]:
        return set(self.document["components"]["schemas"][schema]["properties"])


def without_other_fields(schema: dict[str, Any]) -> dict[str, Any]:
    return {"additionalProperties": False, **schema} if "properties" in schema else schema


@pytest.fixture
def call(tmp_path: Path) -> Iterator[CheckedClient]:
    with Cluster(tmp_path, 1, settings={"machines": {"n": "examples.ledger:Ledger"}}) as cluster:
        yield CheckedClient(cluster.nodes[1].http)


def test_every_integer_has_64_bits() -> None:
    def check(schema: dict[str, Any]) -> dict[str, Any]:
        if "integer" in schema.get("type", ()):
            assert schema.get("format") == "int64", schema
        return schema

    json.loads(description(), object_hook=check)


def test_no_schema_lists_several_types() -> None:
    """Generators accept a list of types only as a way to allow null."""

    def check(schema: dict[str, Any]) -> dict[str, Any]:
        if isinstance(schema.get("type"), list):
            assert schema["type"][1:] == ["null"], schema
        return schema

    json.loads(description(), object_hook=check)


def test_responses_of_every_route(call: CheckedClient) -> None:
    lease, other = (call("POST /leases", {"ttl": ttl})["id"] for ttl in (600, 600.5))
    call("POST /kv", {"key": "a", "value": "text", "ttl": 600.5})
    call("PUT /kv/{key}", b"", key="b")
    call("PUT /kv/{key}", b"\xff", f"?lease={lease}", key="%FF")
    call("PUT /kv/{key}", b"", key="a", headers={"If-None-Match": "*"}, status=412)
    for route in ("GET /kv/{key}", "GET /item/{key}"):
        for key in ("a", "b", "%FF"):
            call(route, key=key)
        call(route, key="missing", status=404)
    call("GET /kv/{key}", key="%FF", headers={"Accept": "application/octet-stream"})
    for query in ("", "?limit=1", "?limit=2", "?keys=1", "?count=1"):
        call("GET /kv", query=query)
    call("GET /kv", headers={"Accept": "application/x-ndjson"})
    put = {"key_base64": "Yw==", "value_base64": "", "idempotency_key": "once"}
    call("POST /puts", {"puts": [put, put | {"value_base64": "/w=="}]})
    call("GET /watch", query="?since=1")
    call("POST /txn", {}, "?consistency=unknown")

    token = call("POST /locks/{name}", {"lease": lease, "holder": "me"}, name="l")["token"]
    call("POST /locks/{name}", {"lease": other, "wait": 0}, name="l", status=409)
    held = f"l/lock@{lease:016x}"
    call("DELETE /kv/{key}", key=held, status=423)
    call("POST /txn", {"then": [{"delete": {"key": held}}]}, status=423)
    waiter = f"?key=l/lock@{7:016x}"
    queued = call("POST /waiter", b"me", f"{waiter}&ttl=600")["token"]
    for each in (token, queued):
        call("GET /waiter", query=f"{waiter}&token={each}")
    for query in ("", "?limit=1"):
        call("GET /leases", query=query)
    call("GET /leases/{id}", id=lease)
    call("DELETE /leases/{id}", id=lease)
    call("GET /leases/{id}", id=lease, status=404)
    call("POST /leases/renew", {"ids": [lease, other]})
    call("POST /locks/{name}", {"lease": lease}, name="l", status=404)
    call("DELETE /kv/{key}", query=f"?lock=l&token={token}", key="a", status=409)
    call("DELETE /kv/{key}", key="a")
    call("DELETE /kv", query="?prefix=b")

    machine = "POST /machines/{machine}/{method}"
    call(machine, {"account": "ann", "amount": 1}, machine="n", method="pay_in")
    call(machine, ["ann", 0], machine="n", method="pay_in", status=406)
    for path in ("/machines", "/limits", "/leader", "/openapi.json"):
        call(f"GET {path}")
    assert call.succeeded == {*OPERATIONS, "GET /watch"}


def test_transactions_of_every_operation(call: CheckedClient) -> None:
    lease = call("POST /leases", {"ttl": 600})["id"]
    operations = [
        {"put": {"key": "a", "value": "text", "ttl": 600}},
        {"put": {"key_base64": "/w==", "value_base64": "/w==", "lease": lease}},
        {"add": {"key": "n", "n": -(2**60), "ttl": 600}},
        {"items": {"start": "a", "limit": 5, "reverse": True}},
        {"keys": {"prefix_base64": "/w=="}},
        {"count": {"end": "z"}},
        *(
            {name: key}
            for name in ("get", "entry", "touch", "delete")
            for key in ({"key": "a"}, {"key_base64": "/w=="}, {"key": "missing"})
        ),
        {"delete_range": {"prefix": "n", "limit": 5}},
    ]
    assert {"txn"}.union(*operations) == call.fields("Operation")
    returned = set()
    for operation in operations:
        (result,) = call("POST /txn", {"then": [operation]})["results"]
        returned.update(result or ())
    failing = {"compare": [{"key": "missing", "exists": True}], "otherwise": operations}
    assert not call("POST /txn", failing)["succeeded"]
    nested = {"then": [{"txn": failing}]}
    first, retry = (call("POST /txn", nested, headers={"Idempotency-Key": "k"}) for _ in range(2))
    assert retry["results"] is None
    assert returned.union(*first["results"]) == call.fields("OperationResult")


def test_transactions_of_every_comparison(call: CheckedClient) -> None:
    numbers = ("revision", "created", "version", "lease", "count", "newest", "oldest")
    compare = [
        {"key": "a", "exists": True},
        {"key_base64": "/w==", "value_base64": "/w=="},
        {"prefix_base64": "YQ==", "start_base64": "YQ==", "end_base64": "/w==", "exists": False},
        *(
            {"prefix": "a", "start": "a", "end": "b", name: condition}
            for name, operand in {"value": "text", **dict.fromkeys(numbers, 2**52)}.items()
            for condition in (operand, *({sign: operand} for sign in ("=", "!=", ">", "<")))
        ),
    ]
    assert set().union(*compare) == call.fields("Comparison")
    call("POST /txn", {"compare": compare})


def test_description_has_every_field_that_a_transaction_accepts(call: CheckedClient) -> None:
    def accepted(transaction: object) -> set[str]:
        """The node lists them when it refuses an unknown one."""
        detail = call("POST /txn", json.dumps(transaction), status=400)["detail"]
        return set(re.findall(r"(?:use|one of) (\w+(?:, \w+)*);", detail)[0].split(", "))

    assert accepted({"compare": [{}]}) < call.fields("Comparison")
    assert accepted({"then": [{"unknown": {}}]}) == call.fields("Operation")
    for name, schema in call.document["components"]["schemas"]["Operation"]["properties"].items():
        fields = call.fields(schema["$ref"].rpartition("/")[2])
        described = {field.removesuffix("_base64") for field in fields}
        assert accepted({"then": [{name: {"unknown": 1}}]}) == described
