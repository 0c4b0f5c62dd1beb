"""`touch` and replay, recovery, limits and permissions."""

import json

import pytest

import dengine
from dengine import errors
from tests.security.harness import create_token, run_node
from tests.support.cluster import request


def test_touch_is_replayed(tmp_path):
    with dengine.open(tmp_path) as store:
        store.put("k", "v", ttl=100)
        assert store.touch("k", 5000)
    with dengine.open(tmp_path) as store:
        assert (store["k"], store.item("k").remaining > 4000) == (b"v", True)


def test_touch_detaches_a_key_from_its_lease(store):
    with store.lease() as lease:
        store.put("k", "v", lease=lease)
        store.touch("k", None)
        assert lease.keys() == []
    assert store["k"] == b"v"


@pytest.mark.long
def test_one_call_cannot_copy_unbounded_data(store):
    store["big"] = bytes(16 << 20)
    with pytest.raises(errors.RequestError):
        store.txn(then=[{"touch": {"key": "big"}}] * 3)
    with pytest.raises(errors.RequestError):
        store.get_many(["big"] * 3)
    assert store.touch("big", 100)
    assert store["big"] == bytes(16 << 20)


@pytest.mark.long
def test_touch_needs_the_write_permission(tmp_path):
    for node in run_node(tmp_path, True):
        for right, status in [("read", 403), ("write", 200)]:
            token = create_token(
                node.ports["health"], node.tokens["admin"], f"touch-{right}", {"rights": [right]}
            )
            assert (
                request(
                    node.ports["HTTP"],
                    "POST",
                    "/txn",
                    json.dumps({"then": [{"touch": {"key": "k"}}]}).encode(),
                    {"Authorization": f"Bearer {token}"},
                ).status
                == status
            )
