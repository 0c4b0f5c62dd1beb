"""A program written for version 0.1, which every later version must run unchanged.

    PYTHONPATH=TREE python uses.py DIRECTORY

It calls that version's documented API, with positional arguments where they were allowed, and
checks the results. Never adapt it to a later version.
"""

import asyncio
import http.client
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from typing import TypeVar

import dengine
from dengine import config, errors
from dengine.client import Client

E = TypeVar("E", bound=Exception)


def refused(kind: type[E], call: Callable[[], object]) -> E:
    """Return the error that `call` must raise."""
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__}")


def with_a_store(directory: str) -> None:
    with dengine.open(directory, strategy="DiskFirst", flush_policy=None) as s:
        s["k"] = "v"
        assert s["k"] == b"v"
        assert s.get("none", b"-") == b"-"
        assert s.get("none") is None
        assert s.put("k", "w") == 2 == s.revision
        assert s.put(bytearray(b"l"), memoryview(b"x")) == 3
        assert "k" in s
        assert len(s) == 2
        assert list(s.items("k", "k")) == [(b"k", b"w")]
        assert list(s.items(prefix="k", start=b"")) == [(b"k", b"w")]
        assert list(s.keys("l")) == [b"l"]
        assert list(s.values("", "l")) == [b"x"]
        assert list(s) == [b"k", b"l"]
        assert dict(s) == {b"k": b"w", b"l": b"x"}
        with s.batch() as b:
            b["a"], b["b"] = "1", "2"
            del b["l"], b["none"]
            assert len(b) == 4
        assert b.revision == s.revision == 4
        assert s.delete("a") is True
        assert s.delete("a") is False
        del s["b"]
        refused(KeyError, lambda: s["a"])
        refused(KeyError, lambda: s.__delitem__("a"))
        assert os.path.isfile(s.snapshot())
        assert isinstance(
            refused(errors.LockedError, lambda: dengine.open(directory)), errors.StorageError
        )
        assert isinstance(
            refused(errors.TooLargeError, lambda: s.put("k", b"x" * (1 << 25))), errors.RequestError
        )
    s.close()
    refused(errors.ClosedError, lambda: s.put("k", "late"))
    for policy in ("Immediate", {"Batch": {"threshold": 10, "interval_ms": 5}}):
        with dengine.open(directory, strategy="MemFirst", flush_policy=policy) as s:
            assert s["k"] == b"w"
            s["k"] = "w"


async def with_an_engine(directory: str) -> None:
    async with dengine.Engine.open(
        directory, loop="own", overrides={"http.request_timeout_ms": 4000}
    ) as e:
        assert await e.wait_leader(10) == 1 == e.leader
        revision = await e.put("k", "v", timeout=5)
        assert e.is_leader
        assert await e.get("k", b"-", consistency="linearizable") == b"v" == e.get_eventual("k")
        assert await e.get("none", 0, consistency="lease", timeout=5) == 0
        assert e.get_eventual("none", 1) == 1
        assert await e.put("k", "w", if_revision=revision) == revision + 1
        (conflict,) = await asyncio.gather(e.put("k", "x", if_revision=0), return_exceptions=True)
        assert isinstance(conflict, errors.ConflictError)
        assert conflict.revision == revision + 1
        entry = await e.entry("k", consistency="eventual")
        assert entry is not None
        assert (entry.value, entry.mod_revision, entry.revision) == (
            b"w",
            revision + 1,
            revision + 1,
        )
        value, _, _ = entry
        assert value == b"w"
        async with e.batch(timeout=5) as b:
            b["a"], b["b"] = "1", "2"
        assert b.revision == revision + 2
        assert await e.delete("a", if_revision=b.revision, timeout=5) is True
        assert await asyncio.gather(*(e.put(f"many/{i}", "") for i in range(100)))
        async for change in e.leadership():
            term, leader, is_self = change
            assert (term, leader, is_self) == (change.term, change.leader, change.is_self)
            assert leader == 1
            break
        status = e.status()
        assert status["role"] == "leader"
        assert status["counters"]
        assert [m["id"] for m in await e.members()] == [1]
    settings = config.single(
        directory,
        strategy="MemFirst",
        flush_policy="Immediate",
        overrides={"raft.snapshot.entries": 1000},
    )
    engine = dengine.Engine(settings, "current")
    await engine.start()
    assert await engine.get("k") == b"w"
    await engine.close()


def with_settings(directory: str) -> str:
    """Write and load a file that sets every key of version 0.1 to its default at the time."""
    with open(os.path.join(os.path.dirname(__file__), "surface-0.1.json")) as file:
        keys = json.load(file)["settings"]
    ports = free_ports(3)
    given = {key: value["default"] for key, value in keys.items() if value["default"] is not None}
    given |= {
        "cluster.node_id": 1,
        "cluster.db_root_dir": os.path.join(directory, "served"),
        "cluster.listen_address": f"127.0.0.1:{ports[0]}",
        "http.host": "127.0.0.1",
        "http.port": ports[1],
        "http.health_port": ports[2],
        "raft.persistence.strategy": "MemFirst",
        "raft.persistence.max_unflushed_ms": 200,
    }
    lines = [
        f"{key} = {json.dumps(value)}\n"
        for key, value in given.items()
        if key not in ("cluster.initial_cluster", "raft.persistence.flush_policy")
    ]
    lines.append(
        "raft.persistence.flush_policy = { Batch = { threshold = 100, interval_ms = 20 } }"
        f'\ncluster.initial_cluster = [{{ id = 1, address = "127.0.0.1:{ports[0]}", '
        "role = 1, status = 3 }]\n"
    )
    path = os.path.join(directory, "node.toml")
    with open(path, "w") as file:
        file.writelines(lines)
    loaded = config.load(
        path.removesuffix(".toml"),
        {"http.request_timeout_ms": 4000},
        {"DENGINE__LIMITS__KEY_BYTES": "1000"},
    )
    assert loaded == config.loads(
        "".join(lines), "text", {"http.request_timeout_ms": 4000, "limits.key_bytes": 1000}, {}
    )
    assert (loaded.http.port, loaded.limits.key_bytes) == (ports[1], 1000)
    assert loaded.cluster.me == config.Member(id=1, address=f"127.0.0.1:{ports[0]}")
    assert loaded.cluster.peers == ()
    assert config.split_address("[::1]:80") == ("::1", 80)
    assert "http.port" in str(
        refused(errors.ConfigError, lambda: config.load(path, {"http.port": 0x10000}))
    )
    return path


def free_ports(count: int) -> list[int]:
    sockets = [socket.socket() for _ in range(count)]
    for s in sockets:
        s.bind(("127.0.0.1", 0))
    ports = [s.getsockname()[1] for s in sockets]
    for s in sockets:
        s.close()
    return ports


def ask(
    port: int, method: str, path: str, body: bytes | None = None, **headers: str
) -> tuple[int, dict[str, str], bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request(
            method, path, body, {name.replace("_", "-"): value for name, value in headers.items()}
        )
        answer = connection.getresponse()
        return answer.status, dict(answer.getheaders()), answer.read()
    finally:
        connection.close()


def over_http(port: int, health: int) -> None:
    status, _, body = ask(
        port, "POST", "/kv", b'{"key": "a b", "value": "v"}', Content_Type="application/json"
    )
    assert (status, list(json.loads(body))) == (200, ["revision"])
    status, headers, body = ask(port, "GET", "/kv/a%20b?consistency=linearizable")
    assert (status, json.loads(body)) == (200, {"value": "v"})
    tag = headers["ETag"]
    assert ask(port, "GET", "/kv/a%20b", Accept="application/octet-stream")[2] == b"v"
    assert ask(port, "PUT", "/kv/a%20b", b"\xff", If_Match=tag)[0] == 200
    assert ask(port, "PUT", "/kv/a%20b", b"w", If_Match=tag)[0] == 412
    assert ask(port, "PUT", "/kv/a%20b", b"w", If_None_Match="*")[0] == 412
    assert json.loads(ask(port, "GET", "/kv/a%20b")[2]) == {"value_base64": "/w=="}
    once = [ask(port, "PUT", "/kv/once", b"1", Idempotency_Key="k1")[2] for _ in range(2)]
    assert once[0] == once[1]
    assert ask(port, "PUT", "/kv/once", b"2", Idempotency_Key="k1")[0] == 422
    assert json.loads(ask(port, "DELETE", "/kv/once")[2])["deleted"] == 1
    assert json.loads(ask(port, "DELETE", "/kv/once")[2])["deleted"] == 0
    status, headers, body = ask(port, "GET", "/kv/once")
    assert (status, headers["Content-Type"]) == (404, "application/problem+json")
    assert {"title", "status", "detail", "code"} <= json.loads(body).keys()
    for path in (
        "/primary",
        "/replica",
        "/ready",
        "/health",
        "/metrics",
        "/admin/status",
        "/admin/members",
    ):
        assert ask(health, "GET", path)[0] in (200, 503), path
    said = json.loads(ask(health, "GET", "/health")[2])
    assert {
        "role",
        "term",
        "leader",
        "commit",
        "applied",
        "first",
        "last",
        "snapshot",
        "revision",
        "keys",
        "formed",
        "connected",
        "starts",
        "lease_ms",
        "diverged",
        "ready",
        "counters",
    } <= said.keys()
    assert ask(health, "POST", "/admin/snapshot")[0] == 200


def with_a_client(port: int) -> None:
    with Client(f"http://127.0.0.1:{port}", 5.0) as client:
        revision = client.put("c", b"1")
        assert client.get("c", "lease") == b"1"
        assert client.put(b"c", "2", if_match=revision) > revision
        entry = client.entry("c", "linearizable")
        assert entry is not None
        assert (entry.value, entry.mod_revision) == (b"2", revision + 1)
        assert (
            refused(errors.ConflictError, lambda: client.put("c", "3", if_none_match=True)).revision
            == revision + 1
        )
        assert client.delete("c", if_match=revision + 1) is True
        assert client.get("c") is None
    assert Client([f"127.0.0.1:{port}"], timeout=5).get("c") is None


def command(*words: str, status: int = 0) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "dengine", *words],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == status, (words, done)
    return done.stdout


def with_commands(directory: str, port: int, health: int) -> None:
    node, checks = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{health}"
    assert int(command("put", "cli", "v", "--endpoint", node))
    assert command("get", "cli", "--endpoint", node).strip() == "v"
    assert "leader" in command("status", "--health", checks)
    assert json.loads(command("status", "--health", checks, "--json"))
    command("delete", "cli", "--endpoint", node)
    command("get", "cli", "--endpoint", node, status=1)
    command("snapshot", "--health", checks)
    data = os.path.join(directory, "store")
    command("check", data)
    assert json.loads(command("check", data, "--json").splitlines()[-1])["type"] == "summary"
    assert "entries" in command("check", data)
    assert "meta slot 0" in command("log", "dump", data, "--from", "1", "--to", "5")
    backup, restored = os.path.join(directory, "saved"), os.path.join(directory, "restored")
    command("backup", data, backup)
    command("restore", backup, restored)
    with dengine.open(restored) as store:
        assert store["k"] == b"w"
    command("config", "check", os.path.join(directory, "node.toml"))
    assert command("version")


def main(directory: str) -> None:
    with_a_store(os.path.join(directory, "store"))
    asyncio.run(with_an_engine(os.path.join(directory, "engine")))
    path = with_settings(directory)
    settings = config.load(path)
    port, health = settings.http.port, settings.http.health_port
    node = subprocess.Popen(
        [sys.executable, "-m", "dengine", "serve", "--config-path", path, "--log-level", "warning"]
    )
    try:
        end = time.monotonic() + 30
        while True:
            try:
                if ask(health, "GET", "/primary")[0] == 200:
                    break
            except OSError:
                assert time.monotonic() < end, "the node does not lead"
                assert node.poll() is None
            time.sleep(0.1)
        over_http(port, health)
        with_a_client(port)
        with_commands(directory, port, health)
        node.terminate()
        assert node.wait(20) == 0
    finally:
        node.kill()
        node.wait()
    print("all of it works")


if __name__ == "__main__":
    main(sys.argv[1])
