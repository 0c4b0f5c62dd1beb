"""A revocation never widens rights, and a node does not forget one."""

from __future__ import annotations

import http.client
import json
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from dengine._core.inspect.reader import mark
from dengine._security.ca import CertSpec, write_certificates
from dengine._security.callers import UNKNOWN_CERTIFICATE, find_caller
from dengine._security.tokens import marker_for, new_record
from tests.cli.invoke import dengine as cli
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, needs_grpc
from tests.etcd.harness import b64
from tests.node.test_memory_limit import TINY
from tests.support.cluster import CONTEXTS, Answer, Node, eventually, request
from tests.support.data_directory import segments
from tests.support.requirements import needs_program, program

HOST = "127.0.0.1"
WAIT_S = 20.0
PAGE = 4096
EVENTUAL = "/kv/k?consistency=eventual"
READ = {"rights": ["read", "watch"]}
DISK_FIRST = {"raft.persistence": {"strategy": "DiskFirst"}}
# Its nodes write no entry after a change, as if they had crashed before they could.
NO_FOLLOW_UP = (
    "import asyncio; from dengine._server.http.tokens import Tokens; "
    "Tokens.follow_up = lambda *_: asyncio.sleep(0)"
)


class Certified(Gateways):
    """A cluster that requires certificates, but no tokens. Requests show that of `ops`."""

    def __init__(self, root: Path, n: int, *clients: str, **settings: object) -> None:
        self.certs = certs = root / "certs"
        specs = [CertSpec("node", (HOST,)), *map(CertSpec, ("ops", *clients))]
        write_certificates(certs, specs, 30)
        tls = {"certificate": "node.crt", "key": "node.key", "authority": "ca.crt"}
        tls = {name: str(certs / file) for name, file in tls.items()}
        super().__init__(
            root, n, settings={"tls": tls | {"client_certificates": "Required"}, **settings}
        )

    def _write_config(self, node: Node, *more: Any) -> None:
        self.urls.clear()
        CONTEXTS[node.http] = CONTEXTS[node.health] = self.context("ops")
        super()._write_config(node, *more)

    def context(self, name: str, *protocols: str) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.certs / "ca.crt")
        context.load_cert_chain(self.certs / f"{name}.crt", self.certs / f"{name}.key")
        context.set_alpn_protocols(protocols or ["http/1.1"])
        return context

    def connect(self, name: str, port: int) -> closing[http.client.HTTPSConnection]:
        context = self.context(name)
        return closing(http.client.HTTPSConnection(HOST, port, timeout=WAIT_S, context=context))

    def status(self, name: str, port: int, method: str, path: str, body: Any = None) -> int:
        with self.connect(name, port) as connection:
            connection.request(method, path, None if body is None else json.dumps(body))
            return connection.getresponse().status

    def read(self, name: str, i: int = 1) -> int:
        return self.status(name, self.nodes[i].http, "GET", EVENTUAL)

    def read_with(self, token: str, i: int) -> int:
        return request(self.nodes[i].http, "GET", EVENTUAL, None, bearer(token)).status

    def token(self, method: str, name: str, body: Any = None, i: int = 1) -> Answer:
        data = None if body is None else json.dumps(body).encode()
        answer = request(self.nodes[i].health, method, f"/admin/tokens/{name}".rstrip("/"), data)
        assert answer.status == 200, answer
        return answer

    def restart_alone(self, i: int) -> None:
        """Kill all nodes once node i has synced its log, and start only that one."""
        self.wait_caught_up(i)
        applied = (self.health(i) or {})["applied"]
        eventually("it syncs", lambda: watermark(self.nodes[i].data) >= applied, WAIT_S)
        self.kill(*self.alive())
        self.start(i)


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Certified]:
    names = "web", "watcher", "first", "second", "saved"
    with Certified(tmp_path_factory.mktemp("revocation"), 1, *names) as cluster:
        assert cluster.put(1, "k", "1").status == 200
        yield cluster


# ------------------------------------------------------------------------------------ certificates
@pytest.mark.long
def test_revoked_certificate_is_refused_until_it_gets_a_token(single: Certified) -> None:
    node, etcd = single.nodes[1], single.ports[1]
    requests: list[tuple[Any, ...]] = [
        (node.http, "GET", "/kv/k"),
        (node.http, "PUT", "/kv/k", 1),
        (node.http, "GET", "/kv?prefix=k"),
        (node.health, "GET", "/metrics"),
        (node.health, "PUT", "/admin/tokens/mine", {"rights": ["admin"]}),
        (etcd, "POST", "/v3/kv/range", {"key": b64("k")}),
    ]
    single.token("PUT", "web", READ | {"certificate": "web"})
    single.token("DELETE", "web")
    assert [single.status("web", *each) for each in requests] == [401] * 5 + [400]
    assert single.read("ops") == 200
    listing = single.token("GET", "").json
    assert "web" in listing["revoked_certificates"]
    assert all(each["certificate"] != "web" for each in listing["tokens"])

    single.token("PUT", "web", READ)  # the name is free, and this token has a secret instead
    marker = f"/admin/tokens/{marker_for('web')[0].decode()}"
    assert request(node.health, "DELETE", marker).status == 400
    assert single.read("web") == 401
    single.token("PUT", "again", {"rights": ["admin"], "certificate": "web"})
    assert [single.status("web", *each) for each in requests] == [200] * 6


@pytest.mark.long
@needs_grpc
def test_revocation_ends_watches_that_are_older_than_the_token(single: Certified) -> None:
    with (
        single.connect("watcher", single.nodes[1].http) as native,
        single.connect("watcher", single.ports[1]) as gateway,
        Channel(single.ports[1], single.context("watcher", "h2")) as channel,
    ):
        native.request("GET", "/watch?prefix=k")
        gateway.request("POST", "/v3/watch", json.dumps({"create_request": {"key": b64("k")}}))
        streams = [native.getresponse(), gateway.getresponse()]
        assert [each.status for each in streams] == [200, 200]
        call = channel.open("Watch")
        call.send(create_request={"key": b"k"})
        assert call.next().created
        single.token("PUT", "watcher", READ | {"certificate": "watcher"})
        single.token("DELETE", "watcher")
        assert call.error()[0] == 16
        for stream in streams:
            with suppress(http.client.IncompleteRead, ConnectionError):
                stream.read()  # times out if the watch goes on
        assert channel.start("Range", key=b"k").error()[0] == 3


@pytest.mark.long
def test_certificate_whose_token_moves_to_another_is_refused(single: Certified) -> None:
    single.token("PUT", "moving", READ | {"certificate": "first"})
    single.token("POST", "moving", READ | {"certificate": "second"})
    assert (single.read("first"), single.read("second")) == (401, 200)


def test_revoked_certificate_does_not_get_the_token_of_its_next_name() -> None:
    records = dict([marker_for("web")])
    records[b"wide"] = new_record(["admin"], [], certificate="web.example").encode()
    assert find_caller(records, None, ("web", "web.example")) is UNKNOWN_CERTIFICATE
    records = records | {b"--": new_record(["read"], [], certificate="web").encode()}
    assert find_caller(records, None, ("web", "web.example")).name == "--"


@pytest.mark.long
def test_revoked_certificate_is_refused_after_a_restore(single: Certified, tmp_path: Path) -> None:
    single.token("PUT", "saved", READ | {"certificate": "saved"})
    single.token("DELETE", "saved")
    node = single.nodes[1]
    assert request(node.health, "POST", "/admin/snapshot").status == 200
    (tmp_path / "backup").write_bytes(request(node.health, "GET", "/admin/snapshot").body)
    single.terminate(1)
    shutil.rmtree(node.data)
    cli("restore", tmp_path / "backup", node.data, status=0)
    single.start(1)
    assert (single.read("saved"), single.read("ops")) == (401, 200)


@pytest.mark.long
def test_node_without_data_grants_a_certificate_only_its_status(tmp_path: Path) -> None:
    """It cannot know whether the certificate has been revoked."""
    cluster = Certified(tmp_path, 2)
    node = cluster.nodes[1]
    try:
        cluster.start(1)
        assert request(node.health, "GET", "/admin/status").status == 200
        refusal = request(node.health, "PUT", "/admin/tokens/mine", b"{}")
        assert (refusal.status, refusal.json["detail"][:19]) == (503, "No leader confirmed")
        cluster.start(2)
        eventually("it serves", lambda: cluster.put(1, "k", "1").status == 200, WAIT_S)
    finally:
        cluster.stop()


@pytest.mark.long
def test_certificate_without_a_marker_is_revoked_with_full_memory(tmp_path: Path) -> None:
    cluster = Certified(tmp_path, 1, "web")
    cluster.prelude = NO_FOLLOW_UP
    with cluster:
        cluster.token("PUT", "web", READ | {"certificate": "web"})
        cluster.terminate(1)
        cluster.settings["limits.memory_bytes"] = TINY
        cluster._write_config(cluster.nodes[1], cluster.nodes.values())
        cluster.start(1)
        eventually("it is full", lambda: (cluster.health(1) or {}).get("memory_full"), WAIT_S)
        cluster.token("DELETE", "web")
        assert cluster.read("web") == 401


# ---------------------------------------------------------------------------------------- restarts
@pytest.mark.long
def test_crash_does_not_undo_a_revocation(tmp_path: Path) -> None:
    cluster = Certified(tmp_path, 2)
    cluster.prelude = NO_FOLLOW_UP
    with cluster:
        assert cluster.put(1, "k", "1").status == 200
        kept, gone = (cluster.token("PUT", name, READ).json["token"] for name in ("kept", "gone"))
        cluster.token("DELETE", "gone")
        eventually("it is refused", lambda: cluster.read_with(gone, 2) == 401, WAIT_S)
        cluster.restart_alone(2)
        assert (cluster.read_with(gone, 2), cluster.read_with(kept, 2)) == (503, 200)
        assert cluster.read("ops", 2) == 200
        cluster.start(1)
        eventually("it can tell", lambda: cluster.read_with(gone, 2) == 401, WAIT_S)


@pytest.mark.long
def test_crash_does_not_lift_the_restriction_of_a_certificate(tmp_path: Path) -> None:
    cluster = Certified(tmp_path, 2, "web", **DISK_FIRST)
    cluster.prelude = NO_FOLLOW_UP
    with cluster:
        cluster.token("PUT", "web", {"certificate": "web"})
        eventually("it is refused", lambda: cluster.read("web", 2) == 403, WAIT_S)
        cluster.restart_alone(2)
        assert cluster.read("web", 2) == 503
        cluster.start(1)
        eventually("it can tell", lambda: cluster.read("web", 2) == 403, WAIT_S)


@pytest.mark.long
@needs_program("strace")
def test_token_is_not_called_invalid_before_its_revocation_is_stored(tmp_path: Path) -> None:
    with Certified(tmp_path, 3, **DISK_FIRST) as cluster:
        leader = cluster.wait_leader()
        i = next(each for each in cluster.nodes if each != leader)
        token = cluster.token("PUT", "gone", READ, leader).json["token"]
        cluster.wait_caught_up(i)
        process = cluster.nodes[i].process
        assert process
        stall = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=60s"]
        command = [program("strace"), "-f", *stall, "-p", str(process.pid)]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
            try:
                assert strace.stderr
                if "attached" not in strace.stderr.readline():
                    pytest.skip("strace may not attach to a process")
                cluster.token("DELETE", "gone", i=leader)
                cluster.wait_caught_up(i)
                assert cluster.read_with(token, i) == 503
            finally:
                strace.kill()
        eventually("it is stored", lambda: cluster.read_with(token, i) == 401, WAIT_S)


@pytest.mark.long
def test_newest_token_works_after_a_crash_without_a_leader(tmp_path: Path) -> None:
    with Certified(tmp_path, 2) as cluster:
        assert cluster.put(1, "k", "1").status == 200
        headers = bearer(cluster.token("PUT", "newest", READ).json["token"])
        cluster.restart_alone(2)
        node = cluster.nodes[2]
        assert request(node.http, "GET", EVENTUAL, None, headers).status == 200
        assert request(node.health, "GET", "/metrics", None, headers).status == 200


def watermark(directory: Path) -> int:
    heads = [file.read_bytes()[: 3 * PAGE] for file in segments(directory)]
    marks = [mark(head[at : at + PAGE]) for head in heads for at in (PAGE, 2 * PAGE)]
    return max((each["index"] for each in marks if each), default=0)


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}
