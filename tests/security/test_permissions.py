"""Permissions in detail: leases and prefixes on every route, 403 messages, and token updates."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dengine import Client, Engine
from dengine._core.calls import tokens
from dengine._security.callers import find_caller
from dengine._security.tokens import decode_record, hashed, new_record, new_token, redacted
from dengine._server.http.handler import Request
from dengine._server.http.tokens import Tokens
from tests.cli.invoke import dengine as cli
from tests.security.harness import SecuredNode, create_token, run_node, token_request
from tests.support.cluster import Answer, eventually, request
from tests.support.engines import run

SECRET = "session/9f8e7d"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredNode]:
    for secured in run_node(tmp_path_factory.mktemp("rights"), True):
        secured.tokens["web"] = create_token(
            secured.ports["health"],
            secured.tokens["admin"],
            "web",
            {"rights": ["read", "write", "watch"], "prefixes": ["app/", "zone/"]},
        )
        yield secured


def send(node: SecuredNode, who: str, method: str, path: str, body: Any = None) -> Answer:
    port = "etcd" if path.startswith("/v3/") else "health" if path.startswith("/admin/") else "HTTP"
    return request(
        node.ports[port],
        method,
        path,
        None if body is None else json.dumps(body).encode(),
        {"Authorization": f"Bearer {node.tokens[who]}"},
    )


def lease_with(node: SecuredNode, *keys: str) -> int:
    id = int(send(node, "admin", "POST", "/leases", {"ttl": 600}).json["id"])
    for key in keys:
        assert (
            send(node, "admin", "POST", "/kv", {"key": key, "value": "", "lease": id}).status == 200
        )
    return id


def uses_of(id: int) -> list[tuple[str, str, Any]]:
    """Return every request that uses a lease, with those that revoke it last."""
    put = {"key": "app/new", "value": "", "lease": id}
    etcd = {"key": b64encode(b"app/new").decode(), "lease": id}
    return [
        ("GET", f"/leases/{id}", None),
        ("POST", "/leases/renew", {"ids": [id]}),
        ("PUT", f"/kv/app%2Fnew?lease={id}", ""),
        ("POST", "/kv", put),
        ("POST", "/txn", {"then": [{"put": put}]}),
        ("POST", "/txn", {"otherwise": [{"txn": {"then": [{"put": put}]}}]}),
        ("POST", "/v3/kv/put", etcd),
        ("POST", "/v3/kv/txn", {"failure": [{"request_put": etcd}]}),
        ("POST", "/v3/lock/lock", {"name": b64encode(b"app/%d" % id).decode(), "lease": id}),
        ("POST", "/v3/lease/keepalive", {"ID": id}),
        ("POST", "/v3/lease/timetolive", {"ID": id, "keys": True}),
        ("POST", "/v3/lease/revoke", {"ID": id}),
        ("DELETE", f"/leases/{id}", None),
    ]


# ----------------------------------------------------------------------------------------- leases
@pytest.mark.parametrize(
    "keys",
    [
        [SECRET],
        ["app/1", "app/2", SECRET, "zone/1"],
        ["app/\U0010ffff", "app0"],
        ["a", "app/1"],
        ["zone/1", "zone0"],
    ],
)
def test_lease_with_a_forbidden_key_is_denied_on_every_route(
    node: SecuredNode, keys: list[str]
) -> None:
    id = lease_with(node, *keys)
    for method, path, body in uses_of(id):
        response = send(node, "web", method, path, body)
        assert response.status == 403, path
        permission = "read" if method == "GET" or "timetolive" in path else "write"
        assert f"'web' lacks '{permission}' on the keys of lease {id}" in response.json["detail"]
        assert b"9f8e7d" not in response.body
    assert send(node, "admin", "GET", f"/leases/{id}").json["keys"] == keys


@pytest.mark.parametrize("keys", [[], ["app/1", "app/2", "zone/1"]])
def test_lease_with_permitted_keys_is_usable_on_every_route(
    node: SecuredNode, keys: list[str]
) -> None:
    for method, path, body in uses_of(lease_with(node, *keys)):
        assert send(node, "web", method, path, body).status == 200, path


def test_forbidden_lease_does_not_block_renewal_of_the_others(node: SecuredNode) -> None:
    def renewed() -> int:
        return int(send(node, "admin", "GET", "/admin/status").json["counters"]["leases_renewed"])

    send(node, "admin", "PUT", "/kv/short?ttl=600", "")
    forbidden = send(node, "admin", "GET", "/item/short").json["lease"]
    ids, before = [lease_with(node), forbidden, lease_with(node, "app/1")], renewed()
    assert send(node, "web", "POST", "/leases/renew", {"ids": ids}).json == {
        "renewed": 2,
        "gone": [forbidden],
    }
    assert renewed() == before + 2


def test_permission_to_lock_includes_fencing(node: SecuredNode) -> None:
    """The keys of the lock `app` start with `app/`."""
    with Client(f"127.0.0.1:{node.ports['HTTP']}", token=node.tokens["web"]) as client:
        for name in ("app", "app/inner"):
            with client.lock(name) as lock:
                client.put("app/fenced", "1", fence=lock)


# ---------------------------------------------------------------------------------- error messages
@pytest.mark.parametrize(
    ("who", "method", "path", "body", "lacks"),
    [
        ("write", "GET", "/kv/app%2Fa", None, "'read' on 'app/…'"),
        ("read", "PUT", "/kv/app%2Fa", "", "'write' on 'app/…'"),
        ("web", "DELETE", "/kv/b", None, "'write' on 'b'"),
        ("web", "POST", "/kv", {"key": "b", "value": ""}, "'write' on 'b'"),
        ("web", "PUT", "/kv/app%2Fa?lock=b&token=1", "", "'write' on the lock 'b'"),
        ("web", "GET", "/kv?prefix=b", None, "'read' on the keys from 'b' to 'c'"),
        ("read", "GET", "/watch?key=app/a", None, "'watch'"),
        ("watch-b", "GET", "/watch?key=app/a", None, "'watch' on 'app/…'"),
        ("read", "POST", "/leases", {"ttl": 5}, "'write'"),
        ("web", "POST", "/machines/n/pay_in", ["ann", 1], "'write' on all keys"),
        ("web", "POST", "/v3/kv/range", {"key": "Yg=="}, "'read' on the keys from 'b'"),
        ("web", "GET", "/admin/snapshot", None, "'backup'"),
        ("backup", "GET", "/admin/tokens", None, "'admin'"),
        ("backup", "GET", "/kv/b", None, "'read' on 'b'"),
    ],
)
def test_403_names_the_missing_permission(
    node: SecuredNode, who: str, method: str, path: str, body: Any, lacks: str
) -> None:
    response = send(node, who, method, path, body)
    assert response.status == 403
    assert f"token '{who}' lacks {lacks}" in response.json["detail"]


def test_token_passed_as_a_name_is_neither_echoed_nor_logged(node: SecuredNode) -> None:
    secret = node.tokens["web"].partition(".")[2]
    response = send(node, "admin", "DELETE", f"/admin/tokens/{node.tokens['web']}")
    assert (response.status, secret.encode() in response.body) == (400, False)
    eventually("it is audited", lambda: "/admin/tokens/web." in node.log.read_text(), 10)
    assert secret not in node.log.read_text()
    file = "backup.123e4567-e89b-12d3-a456-426614174000"
    assert redacted(f"{file} https://a:b@c/d") == f"{file} https://…@c/d"


# ----------------------------------------------------------------------------------- token updates
def test_update_keeps_prefixes_by_default(node: SecuredNode) -> None:
    def changed(*flags: str, status: int = 0) -> list[str]:
        cli(
            "token",
            "change",
            "kept",
            *flags,
            "--health",
            f"127.0.0.1:{port}",
            env={"DENGINE_ACCESS_TOKEN": admin},
            status=status,
        )
        listed = token_request(port, admin, "GET", "").json["tokens"]
        return next(list(each["prefixes_base64"]) for each in listed if each["name"] == "kept")

    port, admin = node.ports["health"], node.tokens["admin"]
    create_token(port, admin, "kept", {"rights": ["write"], "prefixes_base64": ["/w=="]})
    updated = token_request(port, admin, "POST", "kept", {"rights": ["watch"]})
    assert updated.json["prefixes"] == ["\\xff"]
    assert changed("--read") == changed("--backup", status=1) == ["/w=="]
    assert changed("--read", "--all-keys") == []
    assert changed("--read", "--prefix", "b") == ["Yg=="]
    assert changed("--admin") == []


def test_update_does_not_revive_a_revoked_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = new_token("web"), new_token("web")

    async def main() -> None:
        async with Engine.open(tmp_path, loop="current") as engine:

            async def replace_concurrently(*arguments):
                """Replace the token between the update's read and its write."""
                monkeypatch.undo()
                await asyncio.gather(
                    tokens.replace(engine, b"web", b""),
                    tokens.create(engine, b"web", new_record(["write"], [b"b"], new).encode()),
                )
                return await tokens.swap(*arguments)

            await tokens.create(engine, b"web", new_record(["write"], [b"a"], old).encode())
            monkeypatch.setattr(tokens, "swap", replace_concurrently)
            response = await Tokens(engine).change(
                Request("POST", "/admin/tokens/web", "", {}, b'{"rights": ["read"]}')
            )
            record = decode_record(tokens.records(engine._driver)[b"web"])
            assert (response.status, record.hash, record.rights, record.prefixes) == (
                200,
                hashed(new),
                ("read",),
                (b"b",),
            )

    run(main())


def test_certificate_maps_to_at_most_one_token(node: SecuredNode) -> None:
    def status(method: str, name: str) -> int:
        return send(
            node, "admin", method, f"/admin/tokens/{name}", {"certificate": "shop", "made": 1}
        ).status

    assert [status("PUT", "one"), status("PUT", "one"), status("POST", "one")] == [200] * 3
    assert [status("PUT", "two"), status("POST", "none")] == [409] * 2
    record = new_record([], [], certificate="shop").encode()  # version 0.2 allowed duplicates
    assert {
        find_caller(dict.fromkeys(names, record), None, ("shop",)).name
        for names in ((b"a", b"b"), (b"b", b"a"))
    } == {"b"}
