"""A cached read has the guarantees of a read from the node."""

import time

import pytest

import dengine
from dengine.errors import ClosedError, UnavailableError
from tests.shared.processes import WAIT_S, engine_on, kill, node_pid, paused
from tests.support.cluster import Cluster, free_ports
from tests.support.engines import run, until

MISS_S = 0.01  # the timeout of a read that a paused node cannot serve


def test_every_kind_of_put_invalidates(path):
    def batch():
        with writer.batch() as changes:
            changes["other"] = changes["k"] = "3"

    with dengine.open(path, shared=True) as reader, dengine.open(path, shared=True) as writer:
        assert reader.get("k") is None
        for value, write in enumerate(
            [
                lambda: writer.put("k", "1"),
                lambda: writer.put("k", "2", if_revision=writer.entry("k").mod_revision),
                batch,
                lambda: writer.add("k"),
                lambda: writer.transact(lambda t: t.put("k", "5")),
                lambda: writer.put("k", "6", ttl=1000),
            ],
            1,
        ):
            write()
            assert reader["k"] == b"%d" % value
            with paused(node_pid(path)):
                assert reader["k"] == b"%d" % value


def test_every_kind_of_delete_invalidates(path):
    def batch():
        with writer.batch() as changes:
            del changes["k"]

    with (
        dengine.open(path, shared=True) as reader,
        dengine.open(path, shared=True) as writer,
        writer.lease(1000) as lease,
    ):
        for delete in (
            lambda: writer.delete("k"),
            batch,
            lambda: writer.delete_range("k"),
            lambda: writer.transact(lambda t: t.__delitem__("k")),
            lease.revoke,
        ):
            writer.put("k", "v", lease=lease)
            assert reader["k"] == b"v"
            delete()
            assert "k" not in reader


def test_expiry_invalidates(path):
    with dengine.open(path, shared=True) as store, store.watch("k", timeout=WAIT_S) as watch:
        store.put("k", "v", ttl=0.3)
        store.get("k")
        next(watch), next(watch)
        assert store.get("k") is None


@pytest.mark.long
def test_dead_node_gives_no_hits(path):
    with dengine.open(path, shared=True) as store:
        store["k"] = "old"
        assert store["k"] == b"old"
        kill(node_pid(path))
        with dengine.open(path) as unshared:
            unshared["k"] = "new"
        assert store["k"] == b"new"


@pytest.mark.long
def test_key_is_cached_no_longer_than_its_ttl(path):
    async def main():
        async with engine_on(path) as engine:
            await engine.put("long", "v", ttl=1000)
            await engine.put("short", "v", ttl=0.5)
            expired = time.monotonic() + 0.5
            await engine.get("long")
            was_cached = await engine.get("short")
            with paused(node_pid(path)):
                await until("the TTL is over", lambda: time.monotonic() > expired)
                assert await engine.get("long") == b"v"
                if was_cached:
                    with pytest.raises(UnavailableError):
                        await engine.get("short", timeout=MISS_S)

    run(main())


@pytest.mark.long
def test_new_member_ends_linearizable_hits(tmp_path):
    node = Cluster(tmp_path, 1).nodes[1]

    async def main():
        async with engine_on(node.config) as engine:
            await engine.put("k", "v")
            await engine.get("k", consistency="linearizable")
            with paused(node_pid(node.data)):
                assert await engine.get("k", consistency="linearizable") == b"v"
            await engine.change_members("add", 2, f"127.0.0.1:{free_ports(1)[0]}")
            for _ in range(2):  # the value from before the change, then one from after it
                with paused(node_pid(node.data)), pytest.raises(UnavailableError):
                    await engine.get("k", consistency="linearizable", timeout=MISS_S)
                assert await engine.get("k", consistency="linearizable") == b"v"

    run(main())


def test_cache_stays_within_its_bound(path):
    limit = 100_000
    with dengine.open(path, shared=True, cache_bytes=limit) as store:
        store.update({f"{i}": bytes(1000) for i in range(500)}, large=bytes(limit))
        for key in [*(f"{i}" for i in range(1000)), "large", "499"]:
            store.get(key)
            assert 0 < store._attachment.cache.size <= limit
        with paused(node_pid(path)):
            assert store["499"] == bytes(1000)
        with dengine.open(path, shared=True, cache_bytes=0) as uncached:
            assert uncached["0"] == bytes(1000)
            assert uncached._attachment.cache.size == 0
    for wrong in (-1, 1.5, "1", True):
        with pytest.raises(ValueError, match="cache_bytes"):
            dengine.open(path, shared=True, cache_bytes=wrong)


def test_closed_handle_gives_no_hits(path):
    with dengine.open(path, shared=True) as other:
        with dengine.open(path, shared=True) as store:
            store.get("k")
        with pytest.raises(ClosedError):
            store.get("k")
        assert other.put("k", "v") == 1
