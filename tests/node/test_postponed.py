"""Requests that wait for their turn on a real node. A file holds its queue of large requests."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine import config
from dengine._server.http.idempotency import deadline_times
from tests.support.cluster import Cluster, eventually, free_ports, request
from tests.support.engines import WAIT_S, run, until

pytestmark = pytest.mark.long
HOLDING = """
import os
from dengine._system import pacing
def is_held(queue):
    return os.path.exists("hold-small" if queue.resumed > 100 else "hold")
def must_wait(self, loop, queue, must_wait=pacing.Iteration.must_wait):
    return must_wait(self, loop, queue) or is_held(queue)
def resume(self, resume=pacing.Queue.resume):
    if not is_held(self):
        return resume(self)
    if self.waiters:
        open("waiting", "w").close()
pacing.Iteration.must_wait, pacing.Queue.resume = must_wait, resume
"""
LARGE = "v" * 20_000


class Holding(Cluster):
    prelude = f"exec({HOLDING!r})"

    def hold(self):
        (self.nodes[1].directory / "waiting").unlink(missing_ok=True)
        (self.nodes[1].directory / "hold").touch()

    def has_waiter(self):
        return (self.nodes[1].directory / "waiting").exists()

    def release(self):
        (self.nodes[1].directory / "hold").unlink()


def test_write_on_the_socket_does_not_overtake_a_read(tmp_path):
    async def main():
        async with dengine.Engine.open(cluster.nodes[1].data, shared=True) as engine:
            await engine.put("rows/1", LARGE)
            cluster.hold()
            read = asyncio.ensure_future(engine.txn([], [{"get": {"key": "rows/1"}}]))
            await until("the read waits", cluster.has_waiter)
            write = asyncio.ensure_future(engine.put("rows/1", "later"))
            assert not (await asyncio.wait([read, write], timeout=0.2))[0]
            cluster.release()
            assert (await read).results == [LARGE.encode()]
            assert await write == (await read).revision + 1

    with Holding(tmp_path, 1) as cluster:
        run(main())


def test_status_on_the_socket_waits_only_in_the_queue_of_small_requests(tmp_path):
    async def main():
        async with dengine.Engine.open(cluster.nodes[1].data, shared=True) as engine:
            for call in (engine.members, lambda: asyncio.to_thread(engine.status)):
                cluster.hold()
                before = await call()
                (hold_small := cluster.nodes[1].directory / "hold-small").touch()
                waiting = asyncio.ensure_future(call())
                assert not (await asyncio.wait([waiting], timeout=0.2))[0]
                hold_small.unlink()
                assert len(await waiting) == len(before)

    with Holding(tmp_path, 1) as cluster:
        run(main())


def test_deadline_of_a_write_without_a_key_is_checked_after_the_wait(tmp_path):
    body = json.dumps({"then": [{"put": {"key": "late", "value": LARGE}}]}).encode()
    with Holding(tmp_path, 1) as cluster, ThreadPoolExecutor(1) as thread:
        port = cluster.nodes[1].http
        valid_ms, _ = deadline_times(
            config.load(cluster.nodes[1].config).http.idempotency_retention_ms
        )

        def now():
            deadline = request(port, "GET", "/limits").headers["Dengine-Deadline"]
            return int(deadline.partition(";")[0]) - valid_ms

        request(port, "PUT", "/kv/clock?ttl=60", b"the time of an idle node stands still")
        cluster.hold()
        deadline = now() + 1000
        headers = {"Dengine-Deadline": str(deadline)}
        response = thread.submit(request, port, "POST", "/txn", body, headers)
        eventually("the write waits", lambda: cluster.has_waiter() or response.done(), WAIT_S)
        eventually("the deadline passes", lambda: now() > deadline, WAIT_S)
        cluster.release()
        assert response.result().json["code"] == "not_proposed"
        assert request(port, "GET", "/kv/late").status == 404


KEY = {"key": "a2V5", "range_end": "a2V6"}  # from "key" to "kez"
READS = [
    ("GET", "/item/key", None),
    ("GET", "/leases", None),
    ("POST", "/txn", {"then": [{"get": {"key": "key"}}]}),
    ("POST", "/v3/kv/range", KEY),
    ("POST", "/v3/kv/txn", {"success": [{"request_range": KEY}]}),
    ("POST", "/v3/lease/leases", {}),
]


@pytest.mark.parametrize(
    ("rights", "status"), [(None, 401), (["write"], 403), (["read", "write"], 200)]
)
def test_read_follows_a_token_that_is_changed_meanwhile(tmp_path, rights, status):
    def set_token(method, **fields):
        body = json.dumps(fields).encode() if fields else None
        made = request(node.health, method, "/admin/tokens/a", body, admin)
        assert made.status == 200
        return made.json

    [etcd] = free_ports(1)
    settings = {"access.required": True, "etcd.port": etcd}
    with Holding(tmp_path, 1, settings=settings) as cluster, ThreadPoolExecutor(1) as thread:
        node = cluster.nodes[1]
        admin = {"Authorization": f"Bearer {(node.data / 'admin.token').read_text().strip()}"}
        assert request(node.http, "PUT", "/kv/key", LARGE.encode(), admin).status == 200
        for method, path, fields in READS:
            reader = {"Authorization": f"Bearer {set_token('PUT', rights=['read'])['token']}"}
            port = etcd if path.startswith("/v3") else node.http
            body = None if fields is None else json.dumps(fields).encode()
            cluster.hold()
            response = thread.submit(request, port, method, path, body, reader)
            eventually(f"{path} waits", cluster.has_waiter, WAIT_S)
            if rights:
                set_token("POST", rights=rights)
            else:
                set_token("DELETE")
            cluster.release()
            assert response.result().status == status, path
            request(node.health, "DELETE", "/admin/tokens/a", None, admin)
