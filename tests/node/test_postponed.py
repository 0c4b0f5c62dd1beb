"""Requests that wait for their turn on a real node. A file holds its queue of large requests."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine import config
from dengine._server import gate
from dengine._server.http.idempotency import deadline_times
from tests.support.cluster import Cluster, eventually, free_ports, request
from tests.support.engines import WAIT_S, run, until

pytestmark = pytest.mark.long
HOLDING = """
import asyncio, os
from dengine._server import gate
class Queue:
    def __init__(self, queue, file):
        self.queue, self.file = queue, file
    def __getattr__(self, name):
        return getattr(self.queue, name)
    def turn(self, kind=None):
        return self.next_turn() if os.path.exists(self.file) else self.queue.turn(kind)
    def next_turn(self, kind=None):
        return asyncio.ensure_future(self.wait())
    async def wait(self):
        while os.path.exists(self.file):
            open("waiting", "w").close()
            await asyncio.sleep(0.01)
def init(self, init=gate.Queues.__init__):
    init(self)
    self.by_size = Queue(self.small, "hold-small"), Queue(self.large, "hold")
    self.small, self.large = self.by_size
gate.Queues.__init__ = init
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


def test_renewal_on_the_socket_does_not_wait_behind_a_read(tmp_path):
    async def main():
        engine = dengine.Engine.open(cluster.nodes[1].data, shared=True)
        async with engine, engine.lease() as lease:
            await engine.put("rows/1", LARGE)
            cluster.hold()
            (hold_small := cluster.nodes[1].directory / "hold-small").touch()
            read = asyncio.ensure_future(engine.txn([], [{"get": {"key": "rows/1"}}]))
            await until("the read waits", cluster.has_waiter)
            assert await engine._renew([lease.id], WAIT_S) == []
            assert not read.done()
            cluster.release()
            hold_small.unlink()
            await read

    with Holding(tmp_path, 1) as cluster:
        run(main())


def test_large_call_on_the_socket_needs_no_turn_among_small_ones(tmp_path):
    """With two turns, it could lose the first whenever it waits for the second."""

    async def main():
        async with dengine.Engine.open(cluster.nodes[1].data, shared=True) as engine:
            await engine.put("rows/1", LARGE)
            (cluster.nodes[1].directory / "hold-small").touch()
            assert await engine._call("get_many", [b"rows/1"]) == [LARGE.encode()]
            (cluster.nodes[1].directory / "hold-small").unlink()

    with Holding(tmp_path, 1) as cluster:
        run(main())


def test_checks_and_renewals_of_any_size_wait_behind_nothing(tmp_path):
    [etcd] = free_ports(1)
    with Holding(tmp_path, 1, settings={"etcd.port": etcd}) as cluster:
        node = cluster.nodes[1]
        cluster.hold()
        (node.directory / "hold-small").touch()
        for port, path in [(etcd, "/health"), *((node.health, each) for each in gate.CHECKS[:4])]:
            assert request(port, "GET", path).status == (503 if path == "/replica" else 200)
        ids = [*range(1 << 60, (1 << 60) + 1000)]
        renewal = request(node.http, "POST", "/leases/renew", json.dumps({"ids": ids}).encode())
        assert sorted(renewal.json["gone"]) == ids
        body = "".join(json.dumps({"ID": id}) for id in ids).encode()
        assert request(etcd, "POST", "/v3/lease/keepalive", body).body.count(b"\n") == len(ids)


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


def test_write_is_applied_once_if_its_token_is_changed(tmp_path):
    """Its results wait for their turn after the commit."""
    writes = [{"put": {"key": "written", "value": "v"}}, {"get": {"key": "key"}}]
    etcd_writes = [{"request_put": {"key": "d3JpdHRlbg=="}}, {"request_range": KEY}]
    [etcd] = free_ports(1)
    settings = {"access.required": True, "etcd.port": etcd}
    with Holding(tmp_path, 1, settings=settings) as cluster, ThreadPoolExecutor(1) as thread:
        node = cluster.nodes[1]
        admin = {"Authorization": f"Bearer {(node.data / 'admin.token').read_text().strip()}"}
        assert request(node.http, "PUT", "/kv/key", LARGE.encode(), admin).status == 200
        calls = [
            (node.http, "/txn", {"then": writes}),
            (etcd, "/v3/kv/txn", {"success": etcd_writes}),
        ]
        for version, (port, path, fields) in enumerate(calls, 1):
            token = f"/admin/tokens/t{version}"
            made = request(node.health, "PUT", token, b'{"rights": ["read", "write"]}', admin)
            writer = {"Authorization": f"Bearer {made.json['token']}"}
            cluster.hold()
            response = thread.submit(request, port, "POST", path, json.dumps(fields), writer)
            eventually(f"{path} waits", cluster.has_waiter, WAIT_S)
            rights = b'{"rights": ["read", "write", "watch"]}'
            assert request(node.health, "POST", token, rights, admin).status == 200
            cluster.release()
            assert response.result().status == 200
            assert (
                request(node.http, "GET", "/item/written", None, admin).json["version"] == version
            )
