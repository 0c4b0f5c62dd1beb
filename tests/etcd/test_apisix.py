"""What APISIX and its library lua-resty-etcd ask for, as they write it, and what they look for in
the answers. They read chunks until one ends with a newline, and know fields in camel case."""
from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from tests.etcd.clients.gateways import Gateways
from tests.etcd.test_gateway import WITHIN_S, Stream
from tests.support.cluster import eventually, request

ZEROS = {"limit": 0, "revision": 0, "sort_order": "NONE", "sort_target": "KEY",
         "serializable": False, "keys_only": False, "count_only": False, "min_mod_revision": 0,
         "max_mod_revision": 0, "min_create_revision": 0, "max_create_revision": 0}


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with Gateways(tmp_path_factory.mktemp("apisix"), 1) as cluster:
        yield cluster.ports[1]


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


def post(port: int, path: str, body: str | None) -> Any:
    """Without a Content-Type, and some without a body."""
    answer = request(port, "POST", f"/v3/{path}", (body or "").encode())
    assert answer.status == 200, answer
    return answer.json


def write(port: int, key: str, value: object) -> Any:
    return post(port, "kv/put", json.dumps(
        {"key": b64(key), "value": b64(json.dumps(value)), "prev_kv": True, "lease": 0}))


def read_folder(port: int, key: str) -> Any:
    end = key[:-1] + chr(ord(key[-1]) + 1)
    return post(port, "kv/range", json.dumps({"key": b64(key), "range_end": b64(end), **ZEROS}))


def test_its_start(port: int) -> None:
    """The command line looks for the version, and for this text where there is no etcd."""
    version = request(port, "GET", "/version").json
    assert [int(part) for part in version["etcdcluster"].split(".")] >= [3, 4, 0]
    assert request(port, "GET", "/nothing").body == b"404 page not found\n"
    assert int(read_folder(port, "/apisix/")["header"]["revision"]) >= 1


def test_a_route_is_made_found_changed_and_deleted(port: int) -> None:
    made = write(port, "/apisix/routes/1", {"uri": "/"})
    assert "prev_kv" not in made                        # 201: it is new
    again = write(port, "/apisix/routes/1", {"uri": "/a"})
    assert json.loads(b64decode(again["prev_kv"]["value"])) == {"uri": "/"}
    assert int(again["header"]["revision"]) == int(made["header"]["revision"]) + 1
    found = read_folder(port, "/apisix/routes/")
    (only,) = found["kvs"]
    assert only["create_revision"] == made["header"]["revision"]
    swap = {"compare": [{"key": b64("/apisix/routes/1"), "target": "MOD", "result": "EQUAL",
                         "mod_revision": only["mod_revision"]}],
            "success": [{"requestPut": {"key": b64("/apisix/routes/1"), "value": b64("{}")}}]}
    assert post(port, "kv/txn", json.dumps(swap))["succeeded"] is True
    assert "succeeded" not in post(port, "kv/txn", json.dumps(swap))
    gone = {"key": b64("/apisix/routes/1"), "prev_kv": True}
    assert post(port, "kv/deleterange", json.dumps(gone))["deleted"] == "1"
    assert "deleted" not in post(port, "kv/deleterange", json.dumps(gone))
    assert "kvs" not in read_folder(port, "/apisix/routes/")


def test_it_follows_its_folder_from_a_revision_that_is_to_come(port: int) -> None:
    now = int(write(port, "/apisix/upstreams/1", {})["header"]["revision"])
    stream = Stream(port, key=b64("/apisix/"), range_end=b64("/apisix0"),
                    start_revision=now + 1, progress_notify=False)
    write(port, "/elsewhere", {})
    next_one = int(write(port, "/apisix/upstreams/2", {})["header"]["revision"])
    found = stream.next()
    assert [event["kv"]["mod_revision"] for event in found["events"]] == [str(next_one)]
    assert int(found["header"]["revision"]) >= now + 1
    stream.close()


def test_its_servers_are_leased_keys(port: int) -> None:
    lease = post(port, "lease/grant", '{"TTL":10,"ID":0}')["ID"]
    post(port, "kv/put", json.dumps({"key": b64("/apisix/servers/a"), "value": b64("1"),
                                     "lease": lease}))
    assert int(post(port, "lease/keepalive", json.dumps({"ID": lease}))["result"]["TTL"]) == 10
    assert {"ID": lease} in post(port, "lease/leases", None)["leases"]
    alive = post(port, "kv/lease/timetolive", json.dumps({"ID": lease, "keys": True}))
    assert alive["keys"] == [b64("/apisix/servers/a")]
    post(port, "kv/lease/revoke", json.dumps({"ID": lease}))
    eventually("its key goes", lambda: "kvs" not in read_folder(port, "/apisix/servers/"), WITHIN_S)


def test_the_list_of_nodes(port: int) -> None:
    (member,) = post(port, "cluster/member/list", "{}")["members"]
    assert member["clientURLs"] == [f"http://127.0.0.1:{port}"]
