"""Transactions over HTTP, where reads overlap and responses get lost."""

import asyncio
from contextlib import suppress

import pytest

from dengine import AsyncClient, Client, errors
from tests.support.cluster import Cluster
from tests.support.engines import run


@pytest.mark.parametrize("method", ["get", "items"])
def test_overlapping_reads_of_one_key_hide_no_conflict(url, method):
    key = f"overlap/{method}"

    async def main():
        async with AsyncClient(url, max_calls=1) as db:  # so that requests run in order
            await db.put(key, "0")
            others = [db.add(key, 10)]

            async def increment(t):
                read = getattr(t, method)
                first, *_ = await asyncio.gather(read(key), *others, read(key))
                others.clear()
                t[key] = str(int(first if method == "get" else first[0][1]) + 1)

            await db.transact(increment)
            assert await db.get(key) == b"11"

    run(main())


def repeating(url):
    """Return a client that sends each request twice, as after a lost response."""
    client = Client(url)
    send = client._request

    def twice(request, timeout):
        with suppress(errors.Error):
            send(request, timeout)
        return send(request, timeout)

    client._request = client._commit = twice
    return client


def test_retried_transaction_reports_its_lost_lock(url):
    with repeating(url) as db, pytest.raises(errors.LeaseLostError):
        db.txn(then=[{"put": {"key": "fenced", "value": "v"}}], fence=("gone", 1))


def test_retried_batch_reports_its_lost_lock(url):
    with (
        repeating(url) as db,
        pytest.raises(errors.LeaseLostError),
        db.batch(fence=("gone", 1)) as batch,
    ):
        batch["fenced"] = "v"


@pytest.mark.parametrize("otherwise", [[], [{"get": {"key": "absent"}}]])
def test_retried_transaction_tells_a_lost_lock_from_a_failed_comparison(url, otherwise):
    compare = [{"key": "absent", "exists": True}]
    with Client(url) as holder, repeating(url) as db:
        with holder.lock("retried") as lock:
            fence = lock.fence
            assert not db.txn(compare, [], otherwise, fence=fence).succeeded
        with pytest.raises(errors.LeaseLostError):
            db.txn(compare, [], otherwise, fence=fence)


def test_retried_batch_tells_a_lost_lock_from_a_conflict(url):
    def write(revision):
        with db.batch(if_revisions={"absent": revision}, fence=fence) as batch:
            batch["fenced"] = "v"

    with Client(url) as holder, repeating(url) as db:
        with holder.lock("retried") as lock:
            fence = lock.fence
            with pytest.raises(errors.ConflictError):
                write(1)
        with pytest.raises(errors.LeaseLostError):
            write(0)


@pytest.mark.long
def test_batch_of_text_fits_a_low_limit_on_bodies(tmp_path):
    with Cluster(
        tmp_path, 1, settings=dict.fromkeys(("http.max_body_bytes", "limits.value_bytes"), 100_000)
    ) as cluster:
        cluster.wait_leader()
        with Client(f"127.0.0.1:{cluster.nodes[1].http}") as db:
            with db.batch() as batch:
                batch["text"] = "x" * 90_000
            assert db.get("text") == b"x" * 90_000
            db.update(data := {b"n/%d" % n: bytes([n]) * 5000 for n in range(256)})
            assert dict(db.items("n/")) == data


def test_a_full_batch_with_conditions_can_be_committed(url):
    with Client(url) as db, db.lock("full") as lock:
        with (
            db.batch(if_revisions={"absent": 0}, fence=lock) as batch,
            suppress(errors.BatchFullError),
        ):
            for n in range(10_000):
                batch[f"full/{n}"] = "v"
        assert db.delete_range("full/", end="full/:") == len(batch) == 9997
