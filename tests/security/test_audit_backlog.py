"""A put is not acknowledged without its audit line, whatever keeps that from being written."""

import asyncio
import json
import logging
import os
import re
import select
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

import dengine
from dengine._security import audit_writer
from dengine._security.audit_writer import Kind
from dengine.errors import OutcomeUnknownError, OverloadedError
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, StatusError, needs_grpc
from tests.etcd.harness import b64
from tests.security.harness import create_token, token_request
from tests.support.cluster import SLOW_ELECTIONS, Cluster, eventually, request
from tests.support.volumes import needs_mounts, run_on_volume

WAIT_S = 20
SECRET = "sk-live-4711"
AUDITED = {"access.audit_prefixes": ["flags/"], "access.audit_values": True}
BULK = {f"flags/bulk/{n}": "on" for n in range(5000)}


def records_in(text):
    """Return the audit records of a file or a log. Half a line raises ValueError."""
    lines = [re.sub(r"^\S+ INFO +node=\d+ term=\d+ (?=\{)", "", x) for x in text.splitlines()]
    return [json.loads(line) for line in lines if line.startswith("{")]


def keys_in(text, method="put"):
    return {record["key"] for record in records_in(text) if record["method"] == method}


# ------------------------------------------------------------------------------------ servers
class Pipe:
    """A named pipe whose reader can stall."""

    def __init__(self, path):
        os.mkfifo(path)
        self.fd = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        self.data = bytearray()
        self.reading = threading.Lock()
        self.is_open = True
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self):
        while self.is_open:
            select.select([self.fd], [], [], 0.02)
            if self.reading.acquire(timeout=0.02):
                self.drain()
                self.reading.release()

    def drain(self):
        with suppress(BlockingIOError):
            while True:
                self.data += os.read(self.fd, 1 << 16)

    def block(self):
        self.reading.acquire()
        with suppress(BlockingIOError):
            while True:
                os.write(self.fd, b"\n" * select.PIPE_BUF)

    def unblock(self):
        self.reading.release()

    def text(self):
        with self.reading:
            self.drain()
            return self.data.decode()

    def close(self):
        self.is_open = False
        self.thread.join()
        os.close(self.fd)


class Disk:
    """A file on a small volume that can fill up."""

    def __init__(self, path, volume):
        self.path, self.ballast = Path(volume, path.parent.name), Path(volume, "ballast")
        self.path.touch()
        path.symlink_to(self.path)

    def block(self):
        with self.path.open("a") as file:  # so that its last page has room for half a line
            file.write("\n" * (-(file.tell() + 50) % os.sysconf("SC_PAGE_SIZE")))
        with suppress(OSError), self.ballast.open("ab") as file:
            file.write(bytes(shutil.disk_usage(self.path).total))

    def unblock(self):
        self.ballast.unlink()

    def text(self):
        return self.path.read_text()

    def close(self):
        pass


def ways_to_put(stack, cluster, i, token):
    """Return functions that each put a key through node `i`, and return whether that succeeded."""
    node, etcd, login = cluster.nodes[i], cluster.ports[i], {"Authorization": f"Bearer {token}"}
    client = stack.enter_context(dengine.Client(f"127.0.0.1:{node.http}", token=token, timeout=2))
    attached = stack.enter_context(dengine.connect(node.data))

    def send(port, method, path, body):
        status = request(port, method, path, json.dumps(body).encode(), login).status
        assert status in (200, 429, 503, 504)
        return status == 200

    def grpc(key):
        with suppress(StatusError), Channel(etcd, token=login["Authorization"]) as channel:
            channel("Put", key=key.encode(), value=SECRET.encode())
            return True
        return False

    def grouped(key):
        put = {"key_base64": b64(key), "value_base64": b64(SECRET), "idempotency_key": key}
        body = json.dumps({"puts": [put]}).encode()
        return request(node.http, "POST", "/puts", body, login).json["codes"] == ["ok"]

    def nested(key):
        inner = {"success": [{"request_put": {"key": b64(key), "value": b64(SECRET)}}]}
        return send(etcd, "POST", "/v3/kv/txn", {"success": [{"request_txn": inner}]})

    def batch(db, key):
        with db.batch(timeout=2) as writes:
            writes["other/a"] = "1"
            writes[key] = SECRET

    def attempt(call, db, key):
        with suppress(OverloadedError, OutcomeUnknownError):
            call(db, key)
            return True
        return False

    calls = [
        lambda db, key: db.put(key, SECRET, timeout=2),
        lambda db, key: db.add(key, timeout=2),
        batch,
        lambda db, key: db.txn(
            [{"key": key, "exists": True}], [], [{"put": {"key": key, "value": SECRET}}], timeout=2
        ),
    ]
    return [
        *(lambda key, c=c, db=db: attempt(c, db, key) for c in calls for db in (client, attached)),
        lambda key: send(node.http, "PUT", f"/kv/{key}", SECRET),
        lambda key: send(node.http, "POST", "/kv", {"key": key, "value": SECRET}),
        lambda key: send(etcd, "POST", "/v3/kv/put", {"key": b64(key), "value": b64(SECRET)}),
        *(grpc, grouped, nested),
    ]


def do_what_always_proceeds(db, node, admin, token, spare):
    db.put("other/b", "flags/ is only in the value")
    db.txn([], [{"put": {"key": "other/c", "value": "1"}}, {"delete": {"key": "flags/bulk/0"}}])
    assert db.delete_range(prefix="flags/bulk/") == len(BULK) - 1
    login = {"Authorization": f"Bearer {admin}"}
    assert token_request(node.health, admin, "DELETE", "web").status == 200
    revoked = {"Authorization": f"Bearer {token}"}
    assert request(node.http, "PUT", "/kv/other/d", b"1", revoked).status == 401
    for method, path in [
        ("POST", "/admin/snapshot"),
        ("GET", "/admin/snapshot"),
        ("POST", f"/admin/member/remove?id={spare}"),
    ]:
        assert request(node.health, method, path, headers=login).status == 200


def check_outage(root, where, volume=""):
    """Block the trail of a leader and a follower, which is their "log" or their audit "file"."""

    def put_in_every_way(name):
        keys = [f"flags/{name}/{n}" for n in range(len(ways))]
        with ThreadPoolExecutor(len(ways)) as pool:
            return dict(zip(keys, pool.map(lambda way, key: way(key), ways, keys), strict=True))

    def text():
        return "".join(trail.text() for trail in trails.values())

    settings = AUDITED | SLOW_ELECTIONS | {"access.required": True, "http.request_timeout_ms": 3000}
    settings |= {"access.audit_file": "trail"} if where == "file" else {}
    cluster = Gateways(Path(root), 3, settings=settings)
    if where == "log":
        cluster.prelude = "import os; os.dup2(os.open('trail', os.O_WRONLY | os.O_APPEND), 2)"
    with ExitStack() as stack:
        trails = {}
        for i, node in cluster.nodes.items():
            path = node.directory / "trail"
            trails[i] = stack.enter_context(closing(Disk(path, volume) if volume else Pipe(path)))
        stack.enter_context(cluster)
        leader = cluster.wait_leader()
        follower, term = leader % 3 + 1, cluster.health(leader)["term"]
        node, other = cluster.nodes[leader], cluster.nodes[follower]
        admin = (node.data / "admin.token").read_text().strip()
        token = create_token(node.health, admin, "web", {"rights": ["read", "write"]})
        db = stack.enter_context(dengine.Client(f"127.0.0.1:{other.http}", token=token))
        db.update(BULK)
        assert keys_in(text()) == BULK.keys()
        with ExitStack() as clients:
            ways = [w for i in (leader, follower) for w in ways_to_put(clients, cluster, i, token)]
            before = put_in_every_way("before")
            assert all(before.values())
            assert keys_in(text()) >= before.keys()
            for i in (leader, follower):
                trails[i].block()
            assert not any(put_in_every_way("unknown").values())
            assert not any(put_in_every_way("refused").values())
        applied = {key.decode() for key in db.keys(prefix="flags/unknown/")}
        assert applied
        assert db.count(prefix="flags/refused/") == 0

        do_what_always_proceeds(db, node, admin, token, spare=follower % 3 + 1)
        if volume:
            assert all(trails[i].text().endswith("\n") for i in (leader, follower))
        assert [cluster.health(i)["term"] for i in (leader, follower)] == [term, term]

        assert cluster.terminate(follower) == 0
        for i in (leader,) if volume else (leader, follower):
            trails[i].unblock()
        cluster.start(follower)
        eventually("the deletes", lambda: keys_in(text(), "delete") == BULK.keys(), WAIT_S)
        eventually("the last line", lambda: "/admin/member/remove" in text(), WAIT_S)
        assert keys_in(text()) >= applied
        assert "/admin/tokens/web" in [
            x["what"] for x in records_in(text()) if x["method"] == "DELETE"
        ]
        with dengine.connect(node.data) as attached:
            attached.put("flags/after", "1")
        assert "flags/after" in keys_in(text())
        eventually("it is tidy", lambda: not (other.data / "audit.pending").exists(), WAIT_S)
        assert "lines were dropped" not in text()
    if where == "file":
        assert SECRET not in node.log.read_text() + other.log.read_text()
        assert "/admin/tokens/web" in node.log.read_text()


@needs_grpc
@pytest.mark.long
@pytest.mark.parametrize("where", ["log", "file"])
def test_stalled_reader(tmp_path, where):
    check_outage(tmp_path, where)


@needs_grpc
@needs_mounts
@pytest.mark.long
@pytest.mark.parametrize("where", ["log", "file"])
def test_full_disk(tmp_path, where):
    program = f"import sys, {__name__} as test; test.check_outage(*sys.argv[2:], sys.argv[1])"
    run_on_volume(tmp_path, "tmpfs", 8, program, str(tmp_path), where)


@pytest.mark.long
def test_retries_wait_for_the_lines_of_their_first_attempt(tmp_path):
    def put():
        return request(node.http, "PUT", "/kv/flags/a", b"1", {"Idempotency-Key": "first"}).status

    settings = AUDITED | {"access.audit_file": "trail", "http.request_timeout_ms": 200}
    cluster = Cluster(tmp_path, 1, settings=settings)
    node = cluster.nodes[1]
    with closing(Pipe(node.directory / "trail")) as trail, cluster:
        trail.block()
        assert [put() for _ in range(3)] == [504] * 3
        trail.unblock()
        assert cluster.terminate(1) == 0
        assert len(records_in(trail.text())) == 1


@pytest.mark.long
def test_retry_of_an_applied_put_is_not_told_that_nothing_was_changed(tmp_path):
    def put(key):
        return request(node.http, "PUT", f"/kv/flags/{key}", b"1", {"Idempotency-Key": key})

    settings = AUDITED | {"access.audit_file": "later/trail", "http.request_timeout_ms": 500}
    with Cluster(tmp_path, 1, settings=settings) as cluster:
        node = cluster.nodes[1]
        assert [put(key).json["code"] for key in "aab"] == [*["outcome_unknown"] * 2, "overloaded"]
        (node.directory / "later").mkdir()
        eventually("the retry succeeds", lambda: put("a").status == 200, WAIT_S)
    assert keys_in((node.directory / "later/trail").read_text()) == {"flags/a"}


# ------------------------------------------------------------------------------------ engines
class Handler(logging.Handler):
    """An application's handler, which blocks unless `is_free` is set."""

    def __init__(self):
        super().__init__()
        self.is_free, self.has_blocked = threading.Event(), threading.Event()
        self.is_free.set()
        self.text = ""

    def emit(self, record):
        if not self.is_free.is_set():
            self.has_blocked.set()
        self.is_free.wait(WAIT_S)
        self.text += record.getMessage() + "\n"


@pytest.fixture
def handler(monkeypatch):
    handler, logger = Handler(), logging.getLogger("dengine.audit")
    monkeypatch.setattr(logger, "handlers", [handler])
    monkeypatch.setattr(logger, "propagate", False)
    yield handler
    handler.is_free.set()


def run_engine(directory, use, **overrides):
    async def main():
        settings = AUDITED | {f"access.{name}": value for name, value in overrides.items()}
        async with dengine.Engine.open(directory, overrides=settings) as engine:
            await use(engine)

    asyncio.run(main())


def test_engine_put_waits_for_a_blocked_handler(tmp_path, handler):
    async def use(engine):
        handler.is_free.clear()
        put = engine.put("flags/a", "1")
        await asyncio.to_thread(handler.has_blocked.wait, WAIT_S)
        await engine.put("other", "1")
        assert not put.done()
        handler.is_free.set()
        assert await put == 1
        assert keys_in(handler.text) == {"flags/a"}

    run_engine(tmp_path, use)


@pytest.mark.long
def test_closing_engine_acknowledges_started_puts_with_their_lines(tmp_path, handler):
    async def use(engine):
        puts = asyncio.gather(*[engine.put(key, value) for key, value in BULK.items()])
        await engine.close()
        assert keys_in(handler.text) == BULK.keys()
        assert len({*await puts}) == len(BULK)

    run_engine(tmp_path, use)
    assert not (tmp_path / "audit.pending").exists()


@pytest.mark.long
def test_memory_is_bounded_and_dropped_deletes_are_counted(tmp_path, monkeypatch, handler):
    async def use(engine):
        await engine.update(dict.fromkeys(keys, "1"))
        handler.is_free.clear()
        puts = [engine.put(f"flags/new/{n}", "1", timeout=WAIT_S) for n in range(200)]
        await asyncio.gather(*[engine.delete(key, timeout=1) for key in keys])
        handler.is_free.set()
        results = await asyncio.gather(*puts, return_exceptions=True)
        assert {type(each) for each in results} == {int, OverloadedError}
        acknowledged = {f"flags/new/{n}" for n, each in enumerate(results) if type(each) is int}
        assert keys_in(handler.text) == {*keys, *acknowledged}

    keys = [f"flags/{n}" for n in range(200)]
    monkeypatch.setitem(audit_writer.MAX_BYTES, Kind.PUT, 2000)
    monkeypatch.setitem(audit_writer.MAX_BYTES, Kind.DELETE, 2000)
    run_engine(tmp_path, use)
    dropped = sum(x["lines"] for x in records_in(handler.text) if x["method"] == "gap")
    assert 150 < dropped == len(keys) - len(keys_in(handler.text, "delete"))


@pytest.mark.long
def test_lines_wait_in_the_directory_for_a_start_that_can_write_them(tmp_path, handler):
    async def close_during_put(engine):
        put = engine.put("flags/a", SECRET)
        await engine.close()
        with pytest.raises(OutcomeUnknownError):
            await put

    async def delete(engine):
        assert await engine.delete("flags/a")

    async def put(engine):
        await engine.put("flags/b", "1")

    async def look():
        async with dengine.Engine.open(data) as engine:
            assert await engine.count() == 0

    data, missing = tmp_path / "data", str(tmp_path / "missing/trail")
    run_engine(data, close_during_put, audit_file=missing)
    run_engine(data, delete, audit_file=missing)
    asyncio.run(look())
    assert records_in(handler.text) == []
    for _ in range(2):
        run_engine(data, put, audit_values=False)
    assert [(x["method"], x["key"][-1]) for x in records_in(handler.text)] == [
        *[("put", "a"), ("delete", "a"), ("put", "b"), ("put", "b")]
    ]
    assert SECRET not in handler.text


def test_record_is_not_appended_to_half_a_line(tmp_path):
    file = tmp_path / "trail"
    file.write_text('{"at": 17')
    run_engine(tmp_path / "data", lambda db: db.put("flags/a", "1"), audit_file=str(file))
    _, line = file.read_text().splitlines()
    assert keys_in(line) == {"flags/a"}


# ------------------------------------------------------------------------------ shared stores
@pytest.mark.long
def test_helper_keeps_a_log_that_holds_the_trail(tmp_path):
    pairs = dict.fromkeys(BULK, "x" * 200)  # more than makes another log rotate
    node = Cluster(tmp_path, 1, settings=AUDITED).nodes[1]
    for _ in range(2):
        with dengine.open(node.config, shared=True) as db:
            db.update(pairs)
    assert len(records_in((node.data / "node.log").read_text())) == 2 * len(pairs)
