"""Tokens in a cluster: they are known and forgotten by all nodes, whatever state these are in."""
from __future__ import annotations

import hashlib
import http.client
import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from dengine import Client, Engine, errors
from dengine._core.calls import tokens
from dengine._core.http.access import Permission, prefix_end
from dengine._security.tokens import ANONYMOUS, find_caller, new_record, new_token, token_error
from dengine.cli import root
from dengine.errors import RequestError
from tests.support.cluster import Answer, Cluster, eventually, request
from tests.support.engines import run

HOST = "127.0.0.1"
SOON_S = 1.0


class Closed:
    """Three nodes, and the token of an admin."""

    def __init__(self, cluster: Cluster, audit: Path) -> None:
        self.cluster = cluster
        self.audit = audit
        own = (cluster.nodes[1].data / "admin.token").read_text().strip()
        self.admin = str(self.change("PUT", "admin", {"rights": ["admin"]}, own).json["token"])

    def change(self, method: str, name: str, said: Any = None, by: str = "") -> Answer:
        return request(self.cluster.nodes[1].health, method, f"/admin/tokens/{name}".rstrip("/"),
                       None if said is None else json.dumps(said).encode(),
                       {"Authorization": f"Bearer {by or self.admin}"})

    def make(self, name: str, *rights: str, prefix: str = "") -> str:
        answer = self.change("PUT", name, {"rights": rights, "prefixes": [prefix] * bool(prefix)})
        assert answer.status == 200, answer.body
        token = str(answer.json["token"])
        for node in self.cluster.nodes.values():        # which asks to repeat what came too soon
            eventually("it is known", lambda port=node.http: status_of(
                port, "GET", token) != 503, SOON_S)
        return token

    def urls(self) -> list[str]:
        return [f"http://{HOST}:{node.http}" for node in self.cluster.nodes.values()]


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Closed]:
    root = tmp_path_factory.mktemp("tokens")
    with Cluster(root, settings={"access": {
            "required": True, "audit_file": str(root / "audit")}}) as cluster:
        yield Closed(cluster, root / "audit")


def status_of(port: int, method: str, token: str, body: bytes | None = None) -> int:
    return request(port, method, "/kv/k", body, {"Authorization": f"Bearer {token}"}).status


# ----------------------------------------------------------------------------------- all nodes
def test_a_new_token_is_good_on_every_node_at_once(closed: Closed) -> None:
    for number in range(20):
        made = closed.change("PUT", f"new{number}", {"rights": ["read", "write"]})
        token = str(made.json["token"])
        for url in reversed(closed.urls()):
            with Client(url, token=token) as client:
                client.put("k", "v")


def test_a_node_that_was_away_takes_no_revoked_token(closed: Closed) -> None:
    """Before its stop it knew the token as a good one."""
    token = closed.make("gone", "read", "write", "watch")
    port = closed.cluster.nodes[3].http
    assert status_of(port, "PUT", token, b"1") == 200
    closed.cluster.terminate(3)             # after a kill it might not know that the token counts
    assert closed.change("DELETE", "gone").status == 200
    closed.cluster.kill(1, 2)
    closed.cluster.start(3)
    with ThreadPoolExecutor(2) as pool:     # they wait for a leader, who knows more than this node
        asked = [pool.submit(status_of, port, method, token, body)
                 for method, body in (("PUT", b"2"), ("GET", None))]
        closed.cluster.start(1, 2)
        assert {status.result() for status in asked} <= {401, 503}
    closed.cluster.wait_caught_up(3)
    assert status_of(port, "PUT", token, b"2") == 401


def test_an_open_watch_ends_with_its_token(closed: Closed) -> None:
    token = closed.make("watches", "watch", "read")
    with (Client(closed.urls()[1], token=token, silence=5) as client,
          client.watch(prefix="") as all):
        assert closed.change("DELETE", "watches").status == 200
        with pytest.raises(errors.AccessError):
            list(all)


def test_a_body_that_comes_late_is_too_late(closed: Closed) -> None:
    token = closed.make("slow", "write")
    port = closed.cluster.nodes[1].http
    with socket.create_connection((HOST, port), timeout=10) as slow:
        slow.sendall(f"PUT /kv/slow HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
                     "Content-Length: 1\r\n\r\n".encode())
        assert status_of(port, "PUT", token, b"1") == 200
        assert closed.change("DELETE", "slow").status == 200
        slow.sendall(b"1")
        assert slow.recv(1 << 16).startswith(b"HTTP/1.1 401 ")


def test_requests_of_one_connection_are_looked_at_each(closed: Closed) -> None:
    reads, writes = closed.make("reads", "read"), closed.make("writes", "write")
    connection = http.client.HTTPConnection(HOST, closed.cluster.nodes[2].http, timeout=10)
    for token, method, status in ((writes, "PUT", 200), (reads, "PUT", 403), (reads, "GET", 200),
                                  (writes, "GET", 403), ("", "GET", 401), (reads, "GET", 200)):
        connection.request(method, "/kv/one", b"1" if method == "PUT" else None,
                           {"Authorization": f"Bearer {token}"} if token else {})
        answer = connection.getresponse()
        answer.read()
        assert answer.status == status
    connection.close()


@pytest.mark.long
def test_without_a_leader_a_good_token_is_not_called_bad(closed: Closed) -> None:
    token = closed.make("patient", "read")
    closed.cluster.kill(2, 3)
    try:
        port = closed.cluster.nodes[1].http
        eventually("it has no leader", lambda: closed.cluster.check(1, "/ready") == 503, 10)
        assert request(port, "GET", "/kv/k?consistency=eventual",
                       headers={"Authorization": f"Bearer {token}"}).status in (200, 404)
        assert request(port, "GET", "/kv?limit=1",
                       headers={"Authorization": f"Bearer {token}"}).status == 503
        unknown = new_token("unknown")
        assert status_of(port, "GET", unknown) == 503
    finally:
        closed.cluster.start(2, 3)
        closed.cluster.wait_leader()


def test_the_audit_names_who_changed_what(closed: Closed) -> None:
    token = closed.make("curious", "read")
    for by in (token, closed.admin):
        request(closed.cluster.nodes[1].health, "POST", "/admin/member/remove?id=9",
                headers={"Authorization": f"Bearer {by}"})
    lines = [json.loads(line) for line in closed.audit.read_text().splitlines()]
    refused, asked = [line for line in lines if line["what"] == "/admin/member/remove?id=9"]
    assert (refused["who"], refused["status"]) == ("curious", 403)
    assert (asked["who"], asked["status"]) in (("admin", 400), ("admin", 503))  # as who leads
    assert token not in closed.audit.read_text()


def test_a_name_is_given_once(closed: Closed) -> None:
    token = closed.make("once", "read")
    again = closed.change("PUT", "once", {"rights": ["admin"]})
    assert (again.status, again.json["code"]) == (409, "token_exists")
    assert status_of(closed.cluster.nodes[2].http, "PUT", token, b"1") == 403


def test_a_backup_has_the_tokens(tmp_path: Path) -> None:
    record = new_record(["read"], [b"app/"], new_token("web")).encode()

    async def write() -> None:
        async with Engine.open(tmp_path / "old") as engine:
            assert await tokens.create(engine, b"web", record) == 0
            assert await tokens.create(engine, b"gone", record) == 0
            assert await tokens.replace(engine, b"gone", b"") == 0

    async def read() -> dict[bytes, bytes]:
        async with Engine.open(tmp_path / "new") as engine:
            return tokens.records(engine.driver)

    run(write())
    for command, *names in (("backup", "old", "file"), ("restore", "file", "new")):
        done = CliRunner().invoke(root, [command, *(str(tmp_path / name) for name in names)])
        assert done.exit_code == 0, done.output
    assert run(read()) == {b"web": record}


# ----------------------------------------------------------------------------------- what is said
@pytest.mark.parametrize(("said", "status"), [
    ({"rights": ["read"], "certificate": None}, 400),
    ({"rights": "read"}, 400), ({"rights": ["all"]}, 400), ({"prefixes": "app/"}, 400),
    ({"prefixes": [""]}, 400), ({"rights": ["admin"], "prefixes": ["a"]}, 400),
    ({"hash": "00"}, 400), ({"made": 1e19}, 400), ([], 400), ({"right": ["read"]}, 400),
    ({"rights": ["read"], "prefixes": ["app/"], "hash": hashlib.sha256(b"x").hexdigest()}, 200),
])
def test_what_a_token_may_be(closed: Closed, said: Any, status: int) -> None:
    answer = closed.change("PUT", "said", said)
    assert answer.status == status, answer.body
    with suppress(AssertionError):
        assert closed.change("DELETE", "said").status == 200
    names = [each["name"] for each in closed.change("GET", "").json["tokens"]]
    assert "said" not in names


def test_a_token_that_was_damaged_is_recognised() -> None:
    token = new_token("web")
    assert token_error(token) == ""
    for bad in (token[:-1], token[:20], token.replace(".", ""), token.swapcase(), f"{token}x", ""):
        assert token_error(bad)
    with pytest.raises(RequestError, match="a prefix is empty"):
        new_record(["read"], [b""])


def test_certificates_are_known_by_their_names() -> None:
    records = {b"secret": new_record(["admin"], [], new_token("secret")).encode(),
               b"web": new_record(["read"], [b"app/"], certificate="web.example").encode(),
               b"newer": b'{"rights": 5}'}
    assert find_caller(records, None, ("web.example",)).name == "web"
    for names in ((), ("",), ("secret",), ("newer",)):
        assert find_caller(records, None, names) is ANONYMOUS
    assert find_caller(records, b"Bearer newer.x", ()) is ANONYMOUS


def test_a_range_lies_within_a_prefix() -> None:
    holder = find_caller({b"w": new_record(["read"], [b"a\xff", b"b"], certificate="w").encode()},
                       None, ("w",))
    assert holder.may_all(Permission.READ, b"a\xff", b"b")
    assert holder.may_all(Permission.READ, b"b1", b"c")
    assert not holder.may_all(Permission.READ, b"b", b"c\0")
    assert not holder.may_all(Permission.READ, b"b", None)
    assert not holder.may_all(Permission.READ, b"", b"b")
    assert not holder.may_all(Permission.WRITE, b"b", b"c")
    assert (prefix_end(b"a\xff"), prefix_end(b"\xff\xff"), prefix_end(b"")) == (b"b", None, None)
