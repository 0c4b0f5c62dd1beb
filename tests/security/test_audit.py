"""With `access.audit_prefixes`, each acknowledged write has its line, and no other key has one."""

import asyncio
import json
import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import dengine
from tests.cli.invoke import dengine as run
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, needs_grpc
from tests.etcd.harness import b64
from tests.security.harness import create_token
from tests.support.cluster import Cluster, request
from tests.support.data_directory import populate

ODD = 'flags/"\n\x1b[2J{"who": "root"}'


def lines_of(*files):
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


def writers(stack, cluster, i, token):
    """Return functions that each write a key in their own way, by who they write as."""
    node, login = cluster.nodes[i], {"Authorization": f"Bearer {token}"}
    client = stack.enter_context(dengine.Client(f"127.0.0.1:{node.http}", token=token))
    attached = stack.enter_context(dengine.connect(node.data))
    channel = stack.enter_context(Channel(cluster.ports[i], token=login["Authorization"]))

    def post(port, path, **fields):
        assert request(port, "POST", path, json.dumps(fields).encode(), login).status == 200

    async def grouped(key):
        async with dengine.AsyncClient(f"127.0.0.1:{node.http}", token=token) as db:
            await asyncio.gather(*(db.put(f"{key}/{n}", "v") for n in range(5)))

    def leased(db, key):
        with db.lease() as lease:
            db.put(key, "v", lease=lease)

    def locked(db, key):
        with db.lock(key):
            pass

    calls = [
        lambda db, key: db.put(key, "1"),
        lambda db, key: db.delete(key),
        lambda db, key: db.add(f"{key}/count"),
        lambda db, key: db.update({key: "2", "other/a": "2", f"{key}/b": "2"}),
        lambda db, key: db.delete_range(key),
        lambda db, key: db.txn([{"key": key, "exists": True}], [{"delete": {"key": key}}]),
        lambda db, key: db.transact(lambda t: t.put(key, "3")),
        lambda db, key: db.transact(lambda t: (t.delete(key), t.put(f"{key}/b", "3", ttl=600))),
        leased,
        locked,
    ]
    return [
        *(("web", lambda key, call=call: call(client, key)) for call in calls),
        *((None, lambda key, call=call: call(attached, key)) for call in calls),
        ("web", lambda key: asyncio.run(grouped(key))),
        ("web", lambda key: post(node.http, "/kv", key=key, value="4")),
        ("web", lambda key: post(cluster.ports[i], "/v3/kv/put", key=b64(key), value=b64("5"))),
        ("web", lambda key: post(cluster.ports[i], "/v3/kv/deleterange", key=b64(key))),
        ("web", lambda key: channel("Put", key=key.encode(), value=b"6")),
    ]


@needs_grpc
@pytest.mark.long
def test_mixed_load_on_all_ports(tmp_path):
    def load(i):
        rng = random.Random(i)
        with ExitStack() as stack:
            for who, write in rng.choices(writers(stack, cluster, i, token), k=400):
                write(f"{rng.choice(['flags', 'flags', 'other'])}/{i}/{who}/{rng.randrange(3)}")

    access = {"required": True, "audit_file": "audit", "audit_prefixes": ["flags/"]}
    with Gateways(tmp_path, 3, settings={"access": access | {"audit_values": True}}) as cluster:
        node = cluster.nodes[1]
        admin = (node.data / "admin.token").read_text().strip()
        token = create_token(node.health, admin, "web", {"rights": ["read", "write"]})
        with ThreadPoolExecutor() as pool:
            [*pool.map(load, cluster.nodes)]
        with dengine.connect(node.data) as db, db.watch(prefix="flags/", since=0) as watch:
            last, changes = db.put(ODD, b"\xff"), []
            while not changes or changes[-1].revision < last:
                changes += next(watch).changes
    files = [each.directory / "audit" for each in cluster.nodes.values()]
    *lines, odd = sorted((x for x in lines_of(*files) if "key" in x), key=lambda x: x["revision"])
    assert (odd["key"], odd["value_base64"], odd["from"]) == (ODD, "/w==", "socket")
    assert len(changes) > 500
    assert sorted((x["revision"], x["key"], x.get("value")) for x in lines) == sorted(
        (each.revision, each.key.decode(), each.value and each.value.decode())
        for each in changes[:-1]
    )
    for line in lines:
        assert line["key"].startswith(f"flags/{line['node']}/{line['who']}/"), line
        assert line["from"].startswith("127.0.0.1" if line["who"] else "socket"), line


def test_engine_leaves_out_values_and_writes_that_change_nothing(tmp_path):
    async def main():
        overrides = {"access.audit_file": str(file), "access.audit_prefixes": ["flags/"]}
        async with dengine.Engine.open(tmp_path / "data", overrides=overrides) as engine:
            await engine.put("other", "flags/")
            await engine.delete("flags/none")
            await engine.put("flags/a", "secret")
            with pytest.raises(dengine.errors.ConflictError):
                await engine.put("flags/a", "secret", if_revision=0)

    file = tmp_path / "audit"
    asyncio.run(main())
    [line] = lines_of(file)
    assert {**line, "at": 0} == {
        **{"at": 0, "node": 1, "who": None, "from": "this process"},
        **{"method": "put", "key": "flags/a", "revision": 2},
    }


def test_retry_is_not_blamed_for_another_write_and_the_log_level_hides_nothing(
    tmp_path, monkeypatch
):
    def send(method, path, body, key):
        assert request(node.http, method, path, body, {"Idempotency-Key": key}).status == 200

    monkeypatch.setenv("DENGINE_LOG", "error")
    txn = {"compare": [{"key": "flags/a", "exists": True}], "then": [{"delete": {"key": "none"}}]}
    txn["otherwise"] = [{"delete": {"key": "flags/a"}}]
    with Cluster(tmp_path, 1, settings={"access.audit_prefixes": ["flags/"]}) as cluster:
        node = cluster.nodes[1]
        for _ in range(2):
            send("PUT", "/kv/flags/a", b"1", "first")
            send("POST", "/txn", json.dumps(txn).encode(), "second")
        cluster.terminate(1)
    assert re.findall(r'"method": "(\w+)"', node.log.read_text()) == ["put", "put", "retry"]


@pytest.mark.long
@pytest.mark.parametrize("command", ["restore", "recover", "repair"])
def test_offline_command_is_recorded_at_the_next_start(tmp_path, command):
    async def start():
        async with dengine.Engine.open(data, overrides={"access.audit_file": str(file)}):
            pass

    old, backup, data, file = (tmp_path / name for name in ("old", "backup", "data", "audit"))
    populate(data if command == "repair" else old)
    if command == "restore":
        assert run("backup", old, backup).exit_code == 0
    elif command == "repair":
        (data / "meta").unlink()
    arguments = {
        "restore": [backup, data],
        "recover": [old, data, "--yes"],
        "repair": [data, "--yes"],
    }
    assert run(command, *arguments[command]).exit_code == 0
    assert "audit.pending" not in run("check", data).output
    for _ in range(2):
        asyncio.run(start())
    [line] = lines_of(file)
    assert (line["node"], line["method"], line["what"]) == (1, command, str(arguments[command][0]))


@pytest.mark.long
def test_server_without_audit_settings_records_its_restore(tmp_path):
    cluster = Cluster(tmp_path, 1)
    populate(tmp_path / "old")
    assert run("backup", tmp_path / "old", tmp_path / "backup").exit_code == 0
    assert run("restore", tmp_path / "backup", cluster.nodes[1].data).exit_code == 0
    assert run("list", "--dir", cluster.nodes[1].data).exit_code == 0
    with cluster:
        pass
    assert re.findall(r'"method": "(\w+)"', cluster.nodes[1].log.read_text()) == ["restore"]
