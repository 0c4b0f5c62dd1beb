"""POST /txn in MessagePack means the same as in JSON."""

import json

import msgspec
import pytest

from dengine._core.store.txn_builder import build_txn
from dengine._model.names import MSGPACK
from dengine._server.http import packed
from dengine.client._commands import txn
from dengine.errors import RequestError
from tests.support.cluster import Cluster, eventually, request

PACKED = {"Content-Type": MSGPACK}
SETTINGS = {"limits.key_bytes": 100, "limits.value_bytes": 1 << 20}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("packed"), 1, settings=SETTINGS) as cluster:
        yield cluster.nodes[cluster.wait_leader()]


def post(node, body, **headers):
    data = body if isinstance(body, bytes) else msgspec.msgpack.encode(body)
    return request(node.http, "POST", "/txn", data, PACKED | headers)


def read(node, *keys):
    body = json.dumps({"then": [{"get": {"key": key}} for key in keys]}).encode()
    return request(node.http, "POST", "/txn", body, {"Accept": MSGPACK})


def test_pairs_put_delete_and_compare(node):
    written = post(node, {"then": [(b"p/a", b"\xff"), (b"p/b", b""), (b"p/c", b"3")]}).json
    assert (written["succeeded"], written["results"]) == (True, None)
    at = written["revision"]
    stale = {"compare": [(b"p/a", at - 1)], "then": [(b"p/a", None)]}
    failed = post(node, stale | {"otherwise": [{"get": {"key": b"p/c"}}]}).json
    assert (failed["succeeded"], failed["results"][0]["value"]) == (False, "3")
    changes = [(b"p/c", None), {"add": {"key": b"p/n", "n": 2, "ttl": None}}]
    assert post(node, {"compare": [(b"p/a", at), (b"p/n", 0)], "then": changes}).json["succeeded"]
    found = msgspec.msgpack.decode(read(node, "p/a", "p/b", "p/c", "p/n").body)
    assert found == [[b"\xff", b"", None, b"2"], [at, at, 0, at + 1]]


def test_retry_in_json_is_recognized(node):
    write = txn.packed(
        [(b"once", 0), {"prefix": b"once/\xff", "start": b"", "end": b"", "count": 0}],
        [
            {"delete_range": {"prefix": b"gone/", "start": b"", "end": None}},
            (b"once", b"\xff"),
            (b"text", "é\n".encode()),
            (b"none", None),
            {"put": {"key": b"brief", "value": b"1", "ttl": 600.1}},
            {"add": {"key": b"count", "n": 1, "ttl": None}},
        ],
        [{"entry": {"key": b"once"}}],
    )
    key = {"Idempotency-Key": "both"}
    first = post(node, write.body, **key).json
    write.use_json()
    assert request(node.http, "POST", "/txn", write.body, key).json == first
    assert first["succeeded"]
    assert msgspec.msgpack.decode(read(node, "count").body)[0] == [b"1"]


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", 400),
        (b"\x81\xa4then\xdd\xff\xff\xff\xff", 400),  # claims four billion operations
        (b"\x81\xa4then\x91\xdd\xff\xff\xff\xff", 400),
        (b"\x81\xa4then\x91\xdf\xff\xff\xff\xff", 400),
        ({"then": [(b"bad", b"1"), (b"b", b"1", b"2")]}, 400),
        ({"then": [(b"bad", b"1"), (b"b", 1)]}, 400),
        ({"then": [(b"bad", b"1"), (None, b"1")]}, 400),
        ({"then": [(b"bad", b"1"), {"txn": {"then": []}}]}, 400),
        ({"then": [(b"bad", b"1")], "compare": [(b"a", -1)]}, 400),
        ({"then": [(b"bad", b"1")], "compare": [(b"a", None)]}, 400),
        ({"then": [(b"bad", b"1")], "else": []}, 400),
        ({"then": [(b"bad", b"1")] * 10_001}, 400),
        ({"then": [(b"bad", b"1")] * 10_000, "compare": [(b"a", 0)]}, 413),
        ({"then": [(b"bad", b"1"), (b"k" * 101, b"1")]}, 413),
        ({"then": [(b"bad", bytes((1 << 20) + 1))]}, 413),
    ],
    ids=lambda each: repr(each)[-40:],
)
def test_invalid_body_changes_nothing(node, body, status):
    assert post(node, body).status == status
    assert msgspec.msgpack.decode(read(node, "bad").body) == [[None], [0]]


@pytest.mark.parametrize("more", [0, 1])
def test_long_response_is_the_same_if_it_is_streamed(node, more):
    at = post(node, {"then": [(b"large", value := bytes(1 << 20))]}).json["revision"]
    count = (packed.WHOLE_BYTES >> 20) + more
    found = msgspec.msgpack.decode(read(node, *["large"] * count, "none").body)
    assert found == [[*[value] * count, None], [*[at] * count, 0]]


def test_other_responses_stay_json(node):
    body = json.dumps({"then": [{"get": {"key": "none"}}, {"count": {"prefix": "none"}}]}).encode()
    mixed = request(node.http, "POST", "/txn", body, {"Accept": MSGPACK})
    assert mixed.json["results"] == [None, {"count": 0}]


def test_many_deletions_are_logged(node):
    keys = [b"many/%04d" % n for n in range(1500)]
    assert post(node, {"then": [(key, b"") for key in keys]}).status == 200
    assert post(node, {"then": [(key, None) for key in keys[:1200]]}).status == 200
    eventually("the deletion is logged", lambda: "1,200 keys" in node.log.read_text(), 20)


def test_txn_in_python_takes_no_pairs():
    for compare, then in ([(b"a", 1)], []), ([], [(b"a", b"1")]):
        with pytest.raises(RequestError, match="is not a"):
            build_txn(compare, then, ())
