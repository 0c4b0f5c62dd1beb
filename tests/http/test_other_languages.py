"""What generated clients send, and what their generators need of the OpenAPI document."""

import pytest

from tests.support.cluster import Cluster, request

JSON, LINES = "application/json", "application/x-ndjson"


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield cluster.nodes[1].http


@pytest.mark.parametrize(
    ("query", "accept", "expected"),
    [
        ("", f"{JSON}, {LINES}, application/problem+json", JSON),
        ("", f"{LINES}, {JSON}", LINES),
        ("", f"{JSON};q=0.5, {LINES.upper()}", LINES),
        ("", f"*/*, {LINES}", LINES),
        ("", f"{LINES};q=0", JSON),
        ("", "*/*", JSON),
        ("export=1", f"{JSON}, {LINES}", LINES),
        ("limit=20000", f"{JSON}, {LINES}", LINES),  # too many for a page
    ],
)
def test_range_follows_the_preference_of_accept(port, query, accept, expected):
    response = request(port, "GET", f"/kv?{query}", headers={"Accept": accept})
    assert (response.status, response.headers["Content-Type"]) == (200, expected)


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("name", ["a+b", "a%2Bb", "a%20b"])
def test_failed_fence_explains_a_plus_sign(port, method, name):
    problem = request(port, method, f"/kv/k?lock={name}&token=1").json
    assert problem["code"] == "lease_gone"
    assert ("write a space as %20" in problem["detail"]) == ("+" in name)


def test_schemas_avoid_what_generators_misread(port):
    for name, schema in request(port, "GET", "/openapi.json").json["components"]["schemas"].items():
        assert sum(each["type"] != "object" for each in schema.get("oneOf", ())) < 2, name
        assert not ("null" in schema.get("type", ()) and f"/{name}'" in str(schema)), name
