"""Replay the requests of APISIX and lua-resty-etcd, and check the fields that they rely on.

They read chunks until one ends with a newline, and use some field names in camel case.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Iterator
from typing import Any

import pytest

from tests.etcd.clients.gateways import Gateways
from tests.etcd.harness import WITHIN_S, Stream, b64
from tests.support.cluster import eventually, request

ZEROS = {
    "limit": 0,
    "revision": 0,
    "sort_order": "NONE",
    "sort_target": "KEY",
    "serializable": False,
    "keys_only": False,
    "count_only": False,
    "min_mod_revision": 0,
    "max_mod_revision": 0,
    "min_create_revision": 0,
    "max_create_revision": 0,
}


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with Gateways(tmp_path_factory.mktemp("apisix"), 1) as cluster:
        yield cluster.ports[1]


def post(port: int, path: str, body: str | None) -> Any:
    """Post as APISIX does: without a Content-Type, and sometimes without a body."""
    response = request(port, "POST", f"/v3/{path}", (body or "").encode())
    assert response.status == 200, response
    return response.json


def write(port: int, key: str, value: object) -> Any:
    return post(
        port,
        "kv/put",
        json.dumps({"key": b64(key), "value": b64(json.dumps(value)), "prev_kv": True, "lease": 0}),
    )


def read_prefix(port: int, key: str) -> Any:
    end = key[:-1] + chr(ord(key[-1]) + 1)
    return post(port, "kv/range", json.dumps({"key": b64(key), "range_end": b64(end), **ZEROS}))


@pytest.mark.long
def test_startup(port: int) -> None:
    """The APISIX CLI checks the version, and recognizes this 404 text."""
    version = request(port, "GET", "/version").json
    assert [int(part) for part in version["etcdcluster"].split(".")] >= [3, 4, 0]
    assert request(port, "GET", "/nothing").body == b"404 page not found\n"
    assert int(read_prefix(port, "/apisix/")["header"]["revision"]) >= 1


def test_route_is_created_read_updated_and_deleted(port: int) -> None:
    created = write(port, "/apisix/routes/1", {"uri": "/"})
    assert "prev_kv" not in created  # APISIX then returns 201 Created
    again = write(port, "/apisix/routes/1", {"uri": "/a"})
    assert json.loads(b64decode(again["prev_kv"]["value"])) == {"uri": "/"}
    assert int(again["header"]["revision"]) == int(created["header"]["revision"]) + 1
    found = read_prefix(port, "/apisix/routes/")
    (only,) = found["kvs"]
    assert only["create_revision"] == created["header"]["revision"]
    swap = {
        "compare": [
            {
                "key": b64("/apisix/routes/1"),
                "target": "MOD",
                "result": "EQUAL",
                "mod_revision": only["mod_revision"],
            }
        ],
        "success": [{"requestPut": {"key": b64("/apisix/routes/1"), "value": b64("{}")}}],
    }
    assert post(port, "kv/txn", json.dumps(swap))["succeeded"] is True
    assert "succeeded" not in post(port, "kv/txn", json.dumps(swap))
    gone = {"key": b64("/apisix/routes/1"), "prev_kv": True}
    assert post(port, "kv/deleterange", json.dumps(gone))["deleted"] == "1"
    assert "deleted" not in post(port, "kv/deleterange", json.dumps(gone))
    assert "kvs" not in read_prefix(port, "/apisix/routes/")


def test_prefix_watch_from_a_future_revision(port: int) -> None:
    now = int(write(port, "/apisix/upstreams/1", {})["header"]["revision"])
    stream = Stream(
        port,
        key=b64("/apisix/"),
        range_end=b64("/apisix0"),
        start_revision=now + 1,
        progress_notify=False,
    )
    write(port, "/elsewhere", {})
    next_one = int(write(port, "/apisix/upstreams/2", {})["header"]["revision"])
    found = stream.next()
    assert [event["kv"]["mod_revision"] for event in found["events"]] == [str(next_one)]
    assert int(found["header"]["revision"]) >= now + 1
    stream.close()


def test_servers_register_with_leased_keys(port: int) -> None:
    lease = post(port, "lease/grant", '{"TTL":10,"ID":0}')["ID"]
    post(
        port,
        "kv/put",
        json.dumps({"key": b64("/apisix/servers/a"), "value": b64("1"), "lease": lease}),
    )
    assert int(post(port, "lease/keepalive", json.dumps({"ID": lease}))["result"]["TTL"]) == 10
    assert {"ID": lease} in post(port, "lease/leases", None)["leases"]
    alive = post(port, "kv/lease/timetolive", json.dumps({"ID": lease, "keys": True}))
    assert alive["keys"] == [b64("/apisix/servers/a")]
    post(port, "kv/lease/revoke", json.dumps({"ID": lease}))
    eventually(
        "the key is deleted", lambda: "kvs" not in read_prefix(port, "/apisix/servers/"), WITHIN_S
    )


def test_member_list(port: int) -> None:
    (member,) = post(port, "cluster/member/list", "{}")["members"]
    assert member["clientURLs"] == [f"http://127.0.0.1:{port}"]
