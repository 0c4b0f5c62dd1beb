"""Tokens in a cluster: creation and revocation take effect on every node, whatever its state."""

from __future__ import annotations

import hashlib
import http.client
import json
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from dengine import Client, Engine, errors
from dengine._core.calls import tokens
from dengine._core.http.access import Permission, prefix_end
from dengine._security.callers import ANONYMOUS, find_caller
from dengine._security.tokens import new_record, new_token, token_error
from dengine.errors import RequestError
from tests.cli.invoke import dengine as cli
from tests.support.cluster import Answer, Cluster, eventually, request
from tests.support.engines import run

HOST = "127.0.0.1"
SOON_S = 1.0


class SecuredCluster:
    """A three-node cluster with access control, and an admin token for it."""

    def __init__(self, cluster: Cluster, audit: Path) -> None:
        self.cluster = cluster
        self.audit = audit
        own = (cluster.nodes[1].data / "admin.token").read_text().strip()
        self.admin = str(self.change("PUT", "admin", {"rights": ["admin"]}, own).json["token"])

    def change(self, method: str, name: str, body: Any = None, caller: str = "") -> Answer:
        return request(
            self.cluster.nodes[1].health,
            method,
            f"/admin/tokens/{name}".rstrip("/"),
            None if body is None else json.dumps(body).encode(),
            {"Authorization": f"Bearer {caller or self.admin}"},
        )

    def create(self, name: str, *rights: str, prefix: str = "") -> str:
        response = self.change("PUT", name, {"rights": rights, "prefixes": [prefix] * bool(prefix)})
        assert response.status == 200, response.body
        token = str(response.json["token"])
        for node in self.cluster.nodes.values():  # a node returns 503 until it knows the token
            eventually(
                "the token is known",
                lambda port=node.http: status_of(port, "GET", token) != 503,
                SOON_S,
            )
        return token

    def urls(self) -> list[str]:
        return [f"http://{HOST}:{node.http}" for node in self.cluster.nodes.values()]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredCluster]:
    root = tmp_path_factory.mktemp("tokens")
    with Cluster(
        root, settings={"access": {"required": True, "audit_file": str(root / "audit")}}
    ) as cluster:
        yield SecuredCluster(cluster, root / "audit")


def status_of(port: int, method: str, token: str, body: bytes | None = None) -> int:
    return request(port, method, "/kv/k", body, {"Authorization": f"Bearer {token}"}).status


# ----------------------------------------------------------------------------------- all nodes
@pytest.mark.long
def test_new_token_is_valid_on_every_node_immediately(secured: SecuredCluster) -> None:
    for number in range(20):
        created = secured.change("PUT", f"new{number}", {"rights": ["read", "write"]})
        token = str(created.json["token"])
        for url in reversed(secured.urls()):
            with Client(url, token=token) as client:
                client.put("k", "v")


@pytest.mark.long
def test_restarted_node_rejects_a_token_revoked_while_it_was_down(secured: SecuredCluster) -> None:
    """The token was still valid when the node stopped."""
    token = secured.create("gone", "read", "write", "watch")
    port = secured.cluster.nodes[3].http
    assert status_of(port, "PUT", token, b"1") == 200
    secured.cluster.terminate(3)  # after a kill, it might not know that the token committed
    assert secured.change("DELETE", "gone").status == 200
    secured.cluster.kill(1, 2)
    secured.cluster.start(3)
    with ThreadPoolExecutor(2) as pool:  # the requests wait for an up-to-date leader
        pending = [
            pool.submit(status_of, port, method, token, body)
            for method, body in (("PUT", b"2"), ("GET", None))
        ]
        secured.cluster.start(1, 2)
        assert {status.result() for status in pending} <= {401, 503}
    secured.cluster.wait_caught_up(3)
    assert status_of(port, "PUT", token, b"2") == 401


@pytest.mark.long
def test_token_operates_the_cluster_only_if_a_leader_confirms_it(secured: SecuredCluster) -> None:
    """The node cannot know whether the token was revoked while it was down."""

    def ask(method: str, path: str, token: str) -> Answer:
        return request(node.health, method, path, None, {"Authorization": f"Bearer {token}"})

    token, node = secured.create("former", "admin"), secured.cluster.nodes[3]
    assert ask("POST", "/admin/snapshot", token).status == 200
    secured.cluster.terminate(3)
    assert secured.change("DELETE", "former").status == 200
    secured.cluster.kill(1, 2)
    secured.cluster.start(3)
    try:
        refused = ask("GET", "/admin/snapshot", token)
        assert (refused.status, "admin.token" in refused.json["detail"]) == (503, True)
        assert ask("GET", "/admin/status", token).status == 200
        own = (node.data / "admin.token").read_text().strip()
        assert ask("GET", "/admin/snapshot", own).status == 200
    finally:
        secured.cluster.start(1, 2)
    eventually("it is refused", lambda: ask("GET", "/admin/snapshot", token).status == 401, 30)
    secured.cluster.wait_leader()


@pytest.mark.long
def test_node_that_no_longer_requires_tokens_accepts_its_own(tmp_path: Path) -> None:
    """Commands with --dir send the admin.token that they find."""
    cluster = Cluster(tmp_path, 1, settings={"access.required": True})
    node = cluster.nodes[1]
    with cluster:
        old = (node.data / "admin.token").read_text().strip()
    node.config.write_text(node.config.read_text().replace("required = true", "required = false"))
    with cluster:
        assert status_of(node.http, "PUT", old) == 401
        assert status_of(node.http, "PUT", (node.data / "admin.token").read_text().strip()) == 200


@pytest.mark.long
def test_write_that_waits_for_a_leader_is_authorized_again(secured: SecuredCluster) -> None:
    """The peers are only paused, so that they return before the node gives up with a 503."""
    cluster, token = secured.cluster, secured.create("waits", "write")
    assert status_of(cluster.nodes[3].http, "PUT", token, b"1") == 200
    cluster.terminate(3)
    assert secured.change("DELETE", "waits").status == 200
    with closing(http.client.HTTPConnection(HOST, cluster.nodes[3].http, timeout=10)) as connection:
        with ExitStack() as paused:
            for peer in (cluster.nodes[1].process, cluster.nodes[2].process):
                peer.send_signal(signal.SIGSTOP)
                paused.callback(peer.send_signal, signal.SIGCONT)
            cluster.start(3)
            connection.request("PUT", "/kv/k", b"2", {"Authorization": f"Bearer {token}"})
            assert cluster.health(3)  # it has read the request by now
        assert connection.getresponse().status in (401, 503)
    for i in cluster.nodes:
        cluster.wait_caught_up(i)
    with Client(secured.urls(), token=secured.admin) as client:
        assert client.get("k") == b"1"


def test_revoking_a_token_ends_its_watches(secured: SecuredCluster) -> None:
    token = secured.create("watches", "watch", "read")
    with (
        Client(secured.urls()[1], token=token, silence=5) as client,
        client.watch(prefix="") as watch,
    ):
        assert secured.change("DELETE", "watches").status == 200
        with pytest.raises(errors.AccessError):
            list(watch)


def test_token_revoked_before_the_body_arrives_is_rejected(secured: SecuredCluster) -> None:
    token = secured.create("slow", "write")
    port = secured.cluster.nodes[1].http
    with socket.create_connection((HOST, port), timeout=10) as slow:
        slow.sendall(
            f"PUT /kv/slow HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
            "Content-Length: 1\r\n\r\n".encode()
        )
        assert status_of(port, "PUT", token, b"1") == 200
        assert secured.change("DELETE", "slow").status == 200
        slow.sendall(b"1")
        assert slow.recv(1 << 16).startswith(b"HTTP/1.1 401 ")


def test_each_request_on_a_connection_is_authorized_separately(secured: SecuredCluster) -> None:
    reads, writes = secured.create("reads", "read"), secured.create("writes", "write")
    connection = http.client.HTTPConnection(HOST, secured.cluster.nodes[2].http, timeout=10)
    for token, method, status in (
        (writes, "PUT", 200),
        (reads, "PUT", 403),
        (reads, "GET", 200),
        (writes, "GET", 403),
        ("", "GET", 401),
        (reads, "GET", 200),
    ):
        connection.request(
            method,
            "/kv/one",
            b"1" if method == "PUT" else None,
            {"Authorization": f"Bearer {token}"} if token else {},
        )
        response = connection.getresponse()
        response.read()
        assert response.status == status
    connection.close()


@pytest.mark.long
def test_valid_token_is_not_rejected_without_a_leader(secured: SecuredCluster) -> None:
    token = secured.create("patient", "read")
    secured.cluster.kill(2, 3)
    try:
        port = secured.cluster.nodes[1].http
        eventually("node 1 has no leader", lambda: secured.cluster.check(1, "/ready") == 503, 10)
        assert request(
            port, "GET", "/kv/k?consistency=eventual", headers={"Authorization": f"Bearer {token}"}
        ).status in (200, 404)
        assert (
            request(port, "GET", "/kv?limit=1", headers={"Authorization": f"Bearer {token}"}).status
            == 503
        )
        unknown = new_token("unknown")
        assert status_of(port, "GET", unknown) == 503
        with Client(f"http://{HOST}:{port}", token=token) as client:
            assert client.get_many(["missing"], consistency="eventual") == [None]
        # Not 403 or 400, which would mean that the old token records had been used.
        for body in b'{"otherwise":[{"txn":{"then":[{"delete":{"key":"k"}}]}}]}', b"{", b"[]":
            headers = {"Authorization": f"Bearer {token}"}
            assert request(port, "POST", "/txn?consistency=eventual", body, headers).status == 503
    finally:
        secured.cluster.start(2, 3)
        secured.cluster.wait_leader()


def test_audit_log_records_who_changed_what(secured: SecuredCluster) -> None:
    token = secured.create("curious", "read", prefix="app/")
    for caller in (token, secured.admin):
        request(
            secured.cluster.nodes[1].health,
            "POST",
            "/admin/member/remove?id=9",
            headers={"Authorization": f"Bearer {caller}"},
        )
    lines = [json.loads(line) for line in secured.audit.read_text().splitlines()]
    (created,) = [line for line in lines if line["what"] == "/admin/tokens/curious"]
    assert (created["rights"], created["prefixes"]) == (["read"], ["app/"])
    refused, allowed = [line for line in lines if line["what"] == "/admin/member/remove?id=9"]
    assert (refused["who"], refused["status"]) == ("curious", 403)
    # The status depends on which node is the leader.
    assert (allowed["who"], allowed["status"]) in (("admin", 400), ("admin", 503))
    assert token not in secured.audit.read_text()


def test_token_names_are_unique(secured: SecuredCluster) -> None:
    token = secured.create("once", "read")
    again = secured.change("PUT", "once", {"rights": ["admin"]})
    assert (again.status, again.json["code"]) == (409, "token_exists")
    assert status_of(secured.cluster.nodes[2].http, "PUT", token, b"1") == 403


def test_backup_includes_tokens(tmp_path: Path) -> None:
    record = new_record(["read"], [b"app/"], new_token("web")).encode()

    async def write() -> None:
        async with Engine.open(tmp_path / "old") as engine:
            assert await tokens.create(engine, b"web", record) == 0
            assert await tokens.create(engine, b"gone", record) == 0
            assert await tokens.replace(engine, b"gone", b"") == 0

    async def read() -> dict[bytes, bytes]:
        async with Engine.open(tmp_path / "new") as engine:
            return tokens.records(engine._driver)

    run(write())
    for command, *names in (("backup", "old", "file"), ("restore", "file", "new")):
        done = cli(command, *(str(tmp_path / name) for name in names), status=0)
    assert "access tokens are as of the backup" in done.stderr
    assert run(read()) == {b"web": record}


# -------------------------------------------------------------------------------------- validation
@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"rights": ["read"], "certificate": None}, 400),
        ({"rights": "read"}, 400),
        ({"rights": ["all"]}, 400),
        ({"prefixes": "app/"}, 400),
        ({"prefixes": [""]}, 400),
        ({"rights": ["admin"], "prefixes": ["a"]}, 400),
        ({"hash": "00"}, 400),
        ({"made": 1e19}, 400),
        ([], 400),
        ({"right": ["read"]}, 400),
        ({"rights": ["read"], "prefixes": ["app/"], "hash": hashlib.sha256(b"x").hexdigest()}, 200),
    ],
)
def test_token_definition_is_validated(secured: SecuredCluster, body: Any, status: int) -> None:
    response = secured.change("PUT", "defined", body)
    assert response.status == status, response.body
    secured.change("DELETE", "defined")
    names = [each["name"] for each in secured.change("GET", "").json["tokens"]]
    assert "defined" not in names


@pytest.mark.long
def test_token_with_too_many_prefixes_is_too_large(secured: SecuredCluster) -> None:
    prefixes = [f"tenant/{n}/" for n in range(1000)]
    response = secured.change("PUT", "many", {"rights": ["read"], "prefixes": prefixes})
    assert response.status == 413
    assert "fewer or shorter prefixes" in response.json["detail"]


def test_damaged_token_is_detected() -> None:
    token = new_token("web")
    assert token_error(token) == ""
    for bad in (token[:-1], token[:20], token.replace(".", ""), token.swapcase(), f"{token}x", ""):
        assert token_error(bad)
    with pytest.raises(RequestError, match="a prefix is empty"):
        new_record(["read"], [b""])


def test_client_certificates_are_matched_by_name() -> None:
    records = {
        b"secret": new_record(["admin"], [], new_token("secret")).encode(),
        b"web": new_record(["read"], [b"app/"], certificate="web.example").encode(),
        b"newer": b'{"rights": 5}',
    }
    assert find_caller(records, None, ("web.example",)).name == "web"
    for names in ((), ("",), ("secret",), ("newer",)):
        assert find_caller(records, None, names) is ANONYMOUS
    assert find_caller(records, b"Bearer newer.x", ()) is ANONYMOUS


def test_range_must_be_within_a_permitted_prefix() -> None:
    holder = find_caller(
        {b"w": new_record(["read"], [b"a\xff", b"b"], certificate="w").encode()}, None, ("w",)
    )
    assert holder.may_all(Permission.READ, b"a\xff", b"b")
    assert holder.may_all(Permission.READ, b"b1", b"c")
    assert not holder.may_all(Permission.READ, b"b", b"c\0")
    assert not holder.may_all(Permission.READ, b"b", None)
    assert not holder.may_all(Permission.READ, b"", b"b")
    assert not holder.may_all(Permission.WRITE, b"b", b"c")
    assert (prefix_end(b"a\xff"), prefix_end(b"\xff\xff"), prefix_end(b"")) == (b"b", None, None)


def test_client_keeps_its_latest_token_while_the_file_is_rewritten(
    secured: SecuredCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "token"
    file.write_text(secured.create("first"))
    monkeypatch.chdir(tmp_path)
    with Client(secured.urls(), token=Path("token")) as client:
        monkeypatch.undo()
        second = secured.create("second", "read")
        with pytest.raises(errors.AccessError):
            client.get("missing")
        file.write_text(second)  # right after the client has looked at the file
        assert client.get("missing") is None
        file.write_text("")  # as during `dengine token new ... > token`
        assert client.get("missing") is None
        file.unlink()
        assert client.get("missing") is None


def test_change_does_not_pretend_to_replace_the_secret(secured: SecuredCluster) -> None:
    own = hashlib.sha256(secured.create("leaked").encode()).hexdigest()
    assert secured.change("POST", "leaked", {"hash": "00" * 32}).status == 400
    assert secured.change("POST", "leaked", {"hash": own}).status == 200
