"""Rights in detail: leases and prefixes on every route, what a refusal says, changes of tokens."""
from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from dengine import Client, Engine
from dengine._core.calls import tokens
from dengine._security.tokens import (
    decode_record,
    find_caller,
    hashed,
    new_record,
    new_token,
    redacted,
)
from dengine._server.http.handler import Request
from dengine._server.http.tokens import Tokens
from dengine.cli import root
from tests.released import versions
from tests.security.test_access import Side, made, started, token
from tests.support.cluster import Answer, eventually, request
from tests.support.engines import run

SECRET = "session/9f8e7d"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Side]:
    for side in started(tmp_path_factory.mktemp("rights"), True):
        side.tokens["web"] = made(side.ports["health"], side.tokens["admin"], "web", {
            "rights": ["read", "write", "watch"], "prefixes": ["app/", "zone/"]})
        yield side


def ask(node: Side, who: str, method: str, path: str, said: Any = None) -> Answer:
    port = ("etcd" if path.startswith("/v3/") else "health" if path.startswith("/admin/") else
            "HTTP")
    return request(node.ports[port], method, path, None if said is None else
                   json.dumps(said).encode(), {"Authorization": f"Bearer {node.tokens[who]}"})


def lease_with(node: Side, *keys: str) -> int:
    id = int(ask(node, "admin", "POST", "/leases", {"ttl": 600}).json["id"])
    for key in keys:
        assert ask(node, "admin", "POST", "/kv", {"key": key, "value": "", "lease": id}
                   ).status == 200
    return id


def uses_of(id: int) -> list[tuple[str, str, Any]]:
    """Every request that names a lease; the one that ends it comes last."""
    put = {"key": "app/new", "value": "", "lease": id}
    etcd = {"key": b64encode(b"app/new").decode(), "lease": id}
    return [
        ("GET", f"/leases/{id}", None), ("POST", "/leases/renew", {"ids": [id]}),
        ("PUT", f"/kv/app%2Fnew?lease={id}", ""), ("POST", "/kv", put),
        ("POST", "/txn", {"then": [{"put": put}]}),
        ("POST", "/txn", {"otherwise": [{"txn": {"then": [{"put": put}]}}]}),
        ("POST", "/v3/kv/put", etcd), ("POST", "/v3/kv/txn", {"failure": [{"request_put": etcd}]}),
        ("POST", "/v3/lock/lock", {"name": b64encode(b"app/%d" % id).decode(), "lease": id}),
        ("POST", "/v3/lease/keepalive", {"ID": id}),
        ("POST", "/v3/lease/timetolive", {"ID": id, "keys": True}),
        ("POST", "/v3/lease/revoke", {"ID": id}), ("DELETE", f"/leases/{id}", None)]


# ----------------------------------------------------------------------------------------- leases
@pytest.mark.parametrize("keys", [
    [SECRET], ["app/1", "app/2", SECRET, "zone/1"], ["app/\U0010ffff", "app0"], ["a", "app/1"],
    ["zone/1", "zone0"]])
def test_a_lease_with_a_foreign_key_is_foreign_on_every_route(node: Side, keys: list[str]) -> None:
    id = lease_with(node, *keys)
    for method, path, said in uses_of(id):
        answer = ask(node, "web", method, path, said)
        assert answer.status == 403, path
        right = "read" if method == "GET" or "timetolive" in path else "write"
        assert f"token 'web' lacks '{right}' on the keys of lease {id}" in answer.json["detail"]
        assert b"9f8e7d" not in answer.body
    assert ask(node, "admin", "GET", f"/leases/{id}").json["keys"] == keys


@pytest.mark.parametrize("keys", [[], ["app/1", "app/2", "zone/1"]])
def test_a_token_uses_its_own_leases_on_every_route(node: Side, keys: list[str]) -> None:
    for method, path, said in uses_of(lease_with(node, *keys)):
        assert ask(node, "web", method, path, said).status == 200, path


def test_a_foreign_lease_does_not_stop_the_renewal_of_the_others(node: Side) -> None:
    def renewed() -> int:
        return int(ask(node, "admin", "GET", "/admin/status").json["counters"]["leases_renewed"])

    ask(node, "admin", "PUT", "/kv/short?ttl=600", "")
    foreign = ask(node, "admin", "GET", "/item/short").json["lease"]
    ids, before = [lease_with(node), foreign, lease_with(node, "app/1")], renewed()
    assert ask(node, "web", "POST", "/leases/renew", {"ids": ids}).json == {
        "renewed": 2, "gone": [foreign]}
    assert renewed() == before + 2


def test_whoever_may_take_a_lock_may_use_it_as_a_fence(node: Side) -> None:
    """The keys of the lock `app` begin with `app/`."""
    with Client(f"127.0.0.1:{node.ports['HTTP']}", token=node.tokens["web"]) as client:
        for name in ("app", "app/inner"):
            with client.lock(name) as lock:
                client.put("app/fenced", "1", fence=lock)


# --------------------------------------------------------------------------------------- refusals
@pytest.mark.parametrize(("who", "method", "path", "said", "lacks"), [
    ("write", "GET", "/kv/app%2Fa", None, "'read' on 'app/a'"),
    ("read", "PUT", "/kv/app%2Fa", "", "'write' on 'app/a'"),
    ("web", "DELETE", "/kv/b", None, "'write' on 'b'"),
    ("web", "POST", "/kv", {"key": "b", "value": ""}, "'write' on 'b'"),
    ("web", "PUT", "/kv/app%2Fa?lock=b&token=1", "", "'write' on the lock 'b'"),
    ("web", "GET", "/kv?prefix=b", None, "'read' on the keys from 'b' to 'c'"),
    ("read", "GET", "/watch?key=app/a", None, "'watch' on 'app/a'"),
    ("read", "POST", "/leases", {"ttl": 5}, "'write'"),
    ("web", "POST", "/machines/n/pay_in", ["ann", 1], "'write' on all keys"),
    ("web", "POST", "/v3/kv/range", {"key": "Yg=="}, "'read' on the keys from 'b'"),
    ("web", "GET", "/admin/snapshot", None, "'backup'"),
    ("backup", "GET", "/admin/tokens", None, "'admin'"),
    ("backup", "GET", "/kv/b", None, "'read' on 'b'"),
])
def test_a_403_names_the_right(node: Side, who: str, method: str, path: str, said: Any,
                               lacks: str) -> None:
    answer = ask(node, who, method, path, said)
    assert answer.status == 403
    assert f"token '{who}' lacks {lacks}" in answer.json["detail"]


def test_a_token_in_place_of_a_name_is_neither_quoted_nor_logged(node: Side) -> None:
    secret = node.tokens["web"].partition(".")[2]
    answer = ask(node, "admin", "DELETE", f"/admin/tokens/{node.tokens['web']}")
    assert (answer.status, secret.encode() in answer.body) == (400, False)
    eventually("the audit has it", lambda: "/admin/tokens/web." in node.log.read_text(), 10)
    assert secret not in node.log.read_text()
    file = "backup.123e4567-e89b-12d3-a456-426614174000"
    assert redacted(f"{file} https://a:b@c/d") == f"{file} https://…@c/d"


# ------------------------------------------------------------------------------ changes of tokens
def test_a_change_keeps_the_prefixes_unless_it_says_otherwise(node: Side) -> None:
    def changed(*flags: str, status: int = 0) -> list[str]:
        done = CliRunner().invoke(
            root, ["token", "change", "kept", *flags, "--health", f"127.0.0.1:{port}"],
            env={"DENGINE_ACCESS_TOKEN": admin})
        assert done.exit_code == status, done.output
        return next(list(each["prefixes_base64"]) for each in token(port, admin, "GET", "").json[
            "tokens"] if each["name"] == "kept")

    port, admin = node.ports["health"], node.tokens["admin"]
    made(port, admin, "kept", {"rights": ["write"], "prefixes_base64": ["/w=="]})
    assert token(port, admin, "POST", "kept", {"rights": ["watch"]}).json["prefixes"] == ["\\xff"]
    assert changed("--read") == changed("--backup", status=1) == ["/w=="]
    assert changed("--read", "--all-keys") == []
    assert changed("--read", "--prefix", "b") == ["Yg=="]
    assert changed("--admin") == []


def test_a_change_does_not_revive_a_revoked_secret(tmp_path: Path,
                                                   monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = new_token("web"), new_token("web")

    async def main() -> None:
        async with Engine.open(tmp_path, loop="current") as engine:
            async def overtaken(*_: object) -> None:
                """Between the look at the token and the write."""
                monkeypatch.undo()
                await asyncio.gather(
                    tokens.replace(engine, b"web", b""),
                    tokens.create(engine, b"web", new_record(["write"], [b"b"], new).encode()))

            await tokens.create(engine, b"web", new_record(["write"], [b"a"], old).encode())
            monkeypatch.setattr(Tokens, "prepare", overtaken)
            answer = await Tokens(engine).change(
                Request("POST", "/admin/tokens/web", "", {}, b'{"rights": ["read"]}'))
            record = decode_record(tokens.records(engine.driver)[b"web"])
            assert (answer.status, record.hash, record.rights, record.prefixes) == (
                200, hashed(new), ("read",), (b"b",))

    run(main())


def test_a_certificate_has_one_token(node: Side) -> None:
    def said(method: str, name: str) -> int:
        return ask(node, "admin", method, f"/admin/tokens/{name}",
                   {"certificate": "shop", "made": 1}).status

    assert [said("PUT", "one"), said("PUT", "one"), said("POST", "one")] == [200] * 3
    assert [said("PUT", "two"), said("POST", "none")] == [409] * 2
    record = new_record([], [], certificate="shop").encode()     # as version 0.2 let them be made
    assert {find_caller(dict.fromkeys(names, record), None, ("shop",)).name
            for names in ((b"a", b"b"), (b"b", b"a"))} == {"b"}


@pytest.mark.long
@pytest.mark.skipif(not versions.is_built("72aac04"), reason="`make released` builds that version")
def test_beside_a_node_of_the_released_version(tmp_path: Path) -> None:
    """Tokens are changed and backups taken through both; the right backup waits for level 3."""
    def command(i: int, *words: object) -> tuple[int, str]:
        url = f"http://127.0.0.1:{cluster.nodes[i].health}"
        done = CliRunner().invoke(root, [str(word).replace("URL", url) for word in words], env={
            "DENGINE_HEALTH": url,
            "DENGINE_TOKEN_FILE": str(cluster.nodes[i].data / "admin.token")})
        return done.exit_code, done.output

    with versions.Mixed(tmp_path, {3: versions.RELEASED["72aac04"]},
                        settings={"access": {"required": True}}) as cluster:
        assert command(1, "token", "new", "web", "--write", "--prefix", "app/")[0] == 0
        for i, right in ((1, "read"), (3, "watch")):
            assert command(i, "token", "change", "web", f"--{right}")[0] == 0
            web, = json.loads(command(4 - i, "token", "list", "--json")[1])
            assert (web["rights"], web["prefixes"]) == ([right], ["app/"])
        assert command(3, "backup", "URL", tmp_path / "saved")[0] == 0
        assert "node 3 runs an older version" in command(1, "token", "new", "job", "--backup")[1]
        cluster.terminate(3)
        cluster.trees = {}
        cluster.start(3)
        eventually("it is made", lambda: command(1, "token", "new", "job", "--backup")[0] == 0, 15)
        assert (cluster.health(1) or {})["level"] == 3
