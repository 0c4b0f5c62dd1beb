"""gRPC and JSON on one port with TLS."""

from __future__ import annotations

import socket
import ssl
from contextlib import ExitStack
from pathlib import Path

import pytest

from dengine._security.ca import CertSpec, write_certificates
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, needs_grpc
from tests.etcd.harness import WITHIN_S, b64
from tests.etcd.streams import fetch
from tests.security.harness import token_request
from tests.support.cluster import CONTEXTS, request

pytestmark = [pytest.mark.long, needs_grpc]
HOST = "127.0.0.1"


def test_alpn_and_client_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def context(*protocols: str) -> ssl.SSLContext:
        found = ssl.create_default_context(cafile=certs / "ca.crt")
        found.set_alpn_protocols(protocols)
        return found

    def chosen(port: int, *protocols: str) -> str | None:
        with context(*protocols).wrap_socket(
            socket.create_connection((HOST, port), WITHIN_S), server_hostname=HOST
        ) as connection:
            return connection.selected_alpn_protocol()

    write_certificates(certs := tmp_path / "certs", [CertSpec("n1", (HOST,)), CertSpec("web")], 30)
    cluster = Gateways(tmp_path, 1)
    cluster.urls.clear()
    cluster.encrypt(certs, access__required=True)
    with cluster:
        node, port = cluster.nodes[1], cluster.ports[1]
        assert chosen(port, "h2") == chosen(port, "http/1.1", "h2") == "h2"
        assert chosen(node.http, "h2") is None
        operator = (node.data / "admin.token").read_text().strip()
        assert (
            token_request(
                node.health,
                operator,
                "PUT",
                "web",
                {"rights": ["read", "write"], "prefixes": ["app/"], "certificate": "web"},
            ).status
            == 200
        )
        with Channel(port, context("h2")) as anonymous:
            assert anonymous.start("Status").error()[0] == 3
        (own := context("h2")).load_cert_chain(certs / "web.crt", certs / "web.key")
        with Channel(port, own) as channel:
            channel("Put", key=b"app/a", value=bytes(1 << 20))
            assert len(channel("Range", key=b"app/a").kvs[0].value) == 1 << 20
            assert channel.start("Put", key=b"other").error()[0] == 7
            assert [
                fetch(channel, "/v3/kv/put", key=b64(key))[0] for key in ("app/b", "other")
            ] == [200, 403]
        monkeypatch.setitem(CONTEXTS, port, context("http/1.1"))
        body = b'{"key":"%b","count_only":true}' % b64("app/a").encode()
        response = request(port, "POST", "/v3/kv/range", body, {"Authorization": operator})
        assert response.json["count"] == "1"
        with pytest.raises(ConnectionError), Channel(port) as plain:
            plain("Status")


@pytest.mark.parametrize("protocol", ["h2", "http/1.1"])
def test_shutdown_does_not_wait_for_a_silent_client(protocol: str, tmp_path: Path) -> None:
    """The client never sends its close_notify. The HTTP one was closed as idle just before."""
    write_certificates(certs := tmp_path / "certs", [CertSpec("n1", (HOST,))], 30)
    context = ssl.create_default_context(cafile=certs / "ca.crt")
    context.set_alpn_protocols([protocol])
    cluster = Gateways(tmp_path, 1)
    cluster.urls.clear()
    cluster.encrypt(  # the shutdown would wait for as long as these allow
        certs,
        http__request_timeout_ms=60_000,
        http__idempotency_retention_ms=240_000,
        http__header_timeout_ms=60_000,
        http__idle_timeout_ms=1000,
    )
    with cluster, ExitStack() as stack:
        if protocol == "h2":
            stack.enter_context(Channel(cluster.ports[1], context))("Put", key=b"k")
        else:
            plain = socket.create_connection((HOST, cluster.nodes[1].http), WITHIN_S)
            idle = stack.enter_context(context.wrap_socket(plain, server_hostname=HOST))
            assert idle.recv(1) == b""
        process = cluster.nodes[1].process
        assert process is not None
        process.terminate()
        assert process.wait(15) == 0
