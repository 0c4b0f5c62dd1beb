"""TLS: which clients and peers a node accepts, error messages, and certificate reloading."""

from __future__ import annotations

import datetime
import random
import socket
import ssl
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from dengine import Client, config, errors
from dengine._security import ca as certificates
from dengine._security.ca import CertSpec, write_certificates
from dengine._security.tls import Identity, is_for
from dengine._system.tls_errors import explain_tls_error
from tests.cli.invoke import dengine as cli
from tests.support.cluster import CONTEXTS, Cluster, eventually, request

HOST = "127.0.0.1"


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create certificates for three nodes and a client; `foreign/` has some from another CA."""
    folder = tmp_path_factory.mktemp("certs")
    nodes = [CertSpec(f"n{i}", (HOST,)) for i in (1, 2, 3)]
    write_certificates(folder, [*nodes, CertSpec("web")], 30)
    write_certificates(folder / "foreign", [CertSpec("n1", (HOST,)), CertSpec("web")], 30)
    for name, days in (("old", -2), ("new", 2)):
        then = certificates.now() + datetime.timedelta(days=days)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(certificates, "now", lambda then=then: then)
            write_certificates(folder, [CertSpec(name, (HOST,))], 1)
    return folder


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, certs: Path) -> Iterator[Cluster]:
    one = Cluster(tmp_path_factory.mktemp("tls"), n=1)
    one.encrypt(certs)
    with one:
        yield one


def pair(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.crt", folder / f"{name}.key"


# ------------------------------------------------------------------------------------ clients
def test_client_writes_and_watches_over_tls(node: Cluster, certs: Path) -> None:
    url = f"https://{HOST}:{node.nodes[1].http}"
    large = b"x" * (1 << 20)
    with Client(url, ca=certs / "ca.crt") as client, client.watch(prefix="k") as watch:
        client.put("k/large", large)
        assert client.get("k/large") == large
        assert next(watch).changes[0].value == large
        for i in range(100):
            client.put(f"k/{i:03}", bytes(1000))
        assert client.count("k/") == 101
        assert sum(len(value) for _, value in client.items("k/")) == len(large) + 100 * 1000
        assert [next(watch).changes[0].key for _ in range(100)][-1] == b"k/099"


@pytest.mark.parametrize(
    ("scheme", "ca", "expected"),
    [
        ("http", "ca.crt", "This port uses TLS. Use https://"),
        ("https", "foreign/ca.crt", "node's certificate was rejected.*set ca to"),
        ("https", "", "node's certificate was rejected"),
    ],
)
@pytest.mark.long
def test_client_error_explains_the_tls_problem(
    node: Cluster, certs: Path, scheme: str, ca: str, expected: str
) -> None:
    url = f"{scheme}://{HOST}:{node.nodes[1].http}"
    for timeout in (0.5, 10):  # on a busy machine, the handshake may take longer
        with (
            Client(url, timeout=timeout, ca=certs / ca if ca else None) as client,
            pytest.raises(errors.Error) as raised,
        ):
            client.put("k", "v")
        if "no response" not in str(raised.value):
            break
    raised.match(expected)


@pytest.mark.parametrize(
    ("server", "host", "client", "expected"),
    [
        ("old", HOST, "web", "renew it"),
        ("new", HOST, "web", "check the clocks"),
        ("n1", "elsewhere", "web", "issue one for this host"),
        ("n1", "127.0.0.2", "web", "issue one for this host"),
        ("foreign/n1", HOST, "web", "set --ca to"),
        ("foreign/ca", HOST, "web", "set --ca to"),
        ("web", HOST, "web", "needs another certificate"),
        ("n1", HOST, "", "requires a client certificate"),
        ("n1", HOST, "old", "rejected this client's certificate"),
        ("", HOST, "web", "closed the connection"),
    ],
)
def test_advice_for_the_codes_of_openssl(
    certs: Path, server: str, host: str, client: str, expected: str
) -> None:
    def context(purpose: ssl.Purpose, name: str) -> ssl.SSLContext:
        made = ssl.create_default_context(purpose, cafile=certs / "ca.crt")
        made.verify_mode = ssl.CERT_REQUIRED
        if name:
            made.load_cert_chain(*pair(certs, name))
        return made

    def exchange() -> None:
        for _ in range(3):
            with suppress(ssl.SSLWantReadError):
                ours.do_handshake()
                ours.read()
            with suppress(ssl.SSLError):
                theirs.do_handshake() if server else down.write_eof()

    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = context(ssl.Purpose.SERVER_AUTH, client).wrap_bio(down, up, server_hostname=host)
    theirs = context(ssl.Purpose.CLIENT_AUTH, server).wrap_bio(up, down, server_side=True)
    with pytest.raises(ssl.SSLError) as raised:
        exchange()
    assert expected in explain_tls_error(raised.value, "--ca")


def test_reason_that_python_cannot_name() -> None:
    assert "with http://" in explain_tls_error(ssl.SSLError(1, "[SSL] record layer failure"))


@pytest.mark.usefixtures("client_clock")
@pytest.mark.long
def test_https_to_a_plain_port_suggests_http(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, n=1) as plain,
        Client(f"https://{HOST}:{plain.nodes[1].http}", timeout=0.5) as client,
    ):
        with pytest.raises(errors.NotProposedError, match="start the address with http://"):
            client.put("k", "v")
        assert plain.get(1, "k").status == 404


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize(
    ("presented", "expected"),
    [
        (None, "it sent no certificate"),
        ("foreign/web", "unable to get local issuer certificate"),
        ("old", "certificate has expired"),
        ("new", "certificate is not yet valid"),
    ],
)
@pytest.mark.long
def test_invalid_client_certificate_is_rejected(
    tmp_path: Path, certs: Path, presented: str | None, expected: str
) -> None:
    """The write is not applied, and the node logs the reason."""
    one = Cluster(tmp_path, n=1)
    one.encrypt(certs)
    text = one.nodes[1].config.read_text()
    one.nodes[1].config.write_text(
        text.replace("mixed = false", 'mixed = false, client_certificates = "Required"')
    )
    for port in (one.nodes[1].http, one.nodes[1].health):
        CONTEXTS[port].load_cert_chain(*pair(certs, "web"))
    with one:
        url = f"https://{HOST}:{one.nodes[1].http}"
        with (
            Client(
                url,
                timeout=1.5,
                ca=certs / "ca.crt",
                certificate=presented and pair(certs, presented),
            ) as client,
            pytest.raises(errors.NotProposedError),
        ):
            client.put("k", "v")
        health = f"https://{HOST}:{one.nodes[1].health}"
        environment = {"DENGINE_CA": str(certs / "ca.crt")}
        said = cli("member", "list", "--health", health, env=environment, status=3).output
        assert "check the path" not in said
        said = cli("upgrade", "--health", health, env=environment)
        assert said.exit_code in (3, 4), said.output  # the alert may come after the request
        eventually("the reason is logged", lambda: expected in one.nodes[1].log.read_text(), 5.0)
        with Client(url, ca=certs / "ca.crt", certificate=pair(certs, "web")) as client:
            assert client.get("k") is None


def test_idle_connections_do_not_block_handshakes(node: Cluster) -> None:
    port = node.nodes[1].http
    silent = [socket.create_connection((HOST, port)) for _ in range(300)]
    try:
        assert request(port, "GET", "/openapi.json").status == 200
    finally:
        for each in silent:
            each.close()


@pytest.mark.parametrize("size", [1, 16_383, 16_384, 16_385, 300_000])
def test_values_that_end_around_a_record_boundary(node: Cluster, certs: Path, size: int) -> None:
    """http.client sends the body separately, so its records start with its first byte."""
    port, value = node.nodes[1].http, random.Random(size).randbytes(size)
    assert request(port, "PUT", f"/kv/record{size}", value).status == 200
    with Client(f"https://{HOST}:{port}", ca=certs / "ca.crt") as client:
        assert client.get(f"record{size}") == value


def test_a_read_allocates_only_one_record(certs: Path) -> None:
    contexts = Identity(settings(certs)).contexts
    sent, received = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = (
        contexts.outgoing.wrap_bio(received, sent, server_hostname=HOST),
        contexts.peers.wrap_bio(sent, received, server_side=True),
    )
    for side in sides * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    for writer, reader in (sides, sides[::-1]):
        writer.write(bytes(20_000))
        tracemalloc.start()
        try:
            sizes = [len(reader.read(1 << 26)) for _ in range(2)]
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert sizes == [16_384, 3616]
        assert peak < 1 << 25  # far above one record, since other threads also count


# ------------------------------------------------------------------------------- certificate files
def settings(folder: Path, name: str = "n1", **more: str) -> config.Tls:
    certificate, key = pair(folder, name)
    return config.Tls(
        **{
            "certificate": str(certificate),
            "key": str(key),
            "authority": str(folder / "ca.crt"),
            **more,
        }
    )


def test_changed_files_are_reloaded_only_when_complete(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    write_certificates(tmp_path, [CertSpec("n1", (HOST,))], 30)
    identity = Identity(settings(tmp_path))
    before = identity.contexts
    certificate, key = pair(tmp_path, "n1")
    old = certificate.read_bytes()
    write_certificates(tmp_path, [CertSpec("n1", (HOST,))], 60, force=True)
    new = certificate.read_bytes()
    for incomplete in (old, new[:100], b""):  # the key is already the new one
        certificate.write_bytes(incomplete)
        identity.reload()
        assert identity.contexts is before
    assert "cannot be used" in caplog.text
    certificate.write_bytes(new)
    identity.reload()
    assert identity.contexts.expires[str(certificate)] > before.expires[str(certificate)]
    key.unlink()
    later = identity.contexts
    identity.reload()
    assert identity.contexts is later


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"certificate": "nowhere.crt"}, "tls.certificate = nowhere.crt: No such file"),
        ({"key": "n2.key"}, "key values mismatch"),
        ({"key": "n1.crt"}, "tls.key"),
        ({"authority": "n1.key"}, "tls.authority"),
    ],
)
def test_error_names_the_unusable_file(
    certs: Path, more: dict[str, str], expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(certs)
    with pytest.raises(errors.ConfigError, match=expected):
        Identity(settings(Path(), **more))


def test_expired_certificate_is_logged(certs: Path, caplog: pytest.LogCaptureFixture) -> None:
    Identity(settings(certs, "old")).reload()
    assert "old.crt has expired; renew it" in caplog.text


@pytest.mark.parametrize(
    ("known", "host", "good"),
    [
        ("n1.example", "N1.example", True),
        ("*.example", "n1.example", True),
        ("*.example", "a.n1.example", False),
        ("*.example", "example", False),
        ("n1", "n2", False),
        ("n1", "n1.example", False),
    ],
)
def test_certificate_host_name_matching(known: str, host: str, good: bool) -> None:
    assert is_for({"subjectAltName": (("DNS", known),)}, host) is good
    assert is_for({"subjectAltName": (("IP Address", "0:0:0:0:0:0:0:1"),)}, "::1")


# ------------------------------------------------------------------------------------------- peers
@pytest.mark.long
def test_peer_with_a_certificate_for_another_host_is_rejected(tmp_path: Path, certs: Path) -> None:
    """The node rejoins with its own certificate. The Raft port also rejects plain TCP."""
    three = Cluster(tmp_path, n=3)
    three.encrypt(certs)
    third = three.nodes[3]
    good = third.config.read_text()
    with pytest.MonkeyPatch.context() as patch:  # omit the loopback names
        patch.setattr(certificates, "LOOPBACK", ())
        write_certificates(certs, [CertSpec("far", ("10.1.1.1",))], 30, force=True)
    bad = good.replace("n3.crt", "far.crt").replace("n3.key", "far.key")
    three.start(1, 2, 3)
    try:
        three.wait_leader()
        three.kill(3)
        third.config.write_text(bad)
        third.process = three.spawn(3)
        message = "its certificate is for 10.1.1.1, but node 3 is at 127.0.0.1"
        eventually(
            "node 3 is rejected",
            lambda: any(message in three.nodes[i].log.read_text() for i in (1, 2)),
            15.0,
        )
        three.kill(3)
        third.config.write_text(good)
        three.start(3)
        three.wait_caught_up(3)
        assert three.put(three.wait_leader(), "k", "v").status == 200
        with socket.create_connection((HOST, three.nodes[1].raft)) as plain:
            plain.settimeout(5)
            plain.sendall(bytes(64))
            with suppress(ConnectionResetError):
                assert plain.recv(1) == b""
    except BaseException:
        three.print_logs()
        raise
    finally:
        three.stop()


@pytest.mark.long
def test_restarted_node_accepts_a_leader_that_joined_while_it_was_down(
    tmp_path: Path, certs: Path
) -> None:
    """The node does not yet know the address to verify the new leader's certificate against."""
    write_certificates(certs, [CertSpec("n4", (HOST,))], 30, force=True)
    nodes = Cluster(tmp_path, n=3)
    nodes.encrypt(certs)
    nodes.start(1, 2, 3)

    def command(*words: object) -> None:
        health = ",".join(f"https://{HOST}:{nodes.nodes[i].health}" for i in nodes.alive())
        cli(*words, "--health", health, "--ca", certs / "ca.crt", status=0)

    try:
        nodes.wait_leader()
        nodes.kill(3)
        nodes.join(4)
        nodes.encrypt(certs)
        nodes.start(4)
        command("member", "add", 4, f"{HOST}:{nodes.nodes[4].raft}", "--promote")
        command("transfer", "--to", 4)
        nodes.start(3)
        nodes.wait_caught_up(3)
        assert nodes.put(3, "k", "v").status == 200
        assert nodes.wait_leader() == 4
    except BaseException:
        nodes.print_logs()
        raise
    finally:
        nodes.stop()


def test_tls_13_is_negotiated(node: Cluster, certs: Path) -> None:
    context = ssl.create_default_context(cafile=certs / "ca.crt")
    with (
        socket.create_connection((HOST, node.nodes[1].http)) as plain,
        context.wrap_socket(plain, server_hostname=HOST) as secure,
    ):
        assert secure.version() == "TLSv1.3"


@pytest.mark.long
@pytest.mark.timing
def test_idle_client_does_not_delay_a_shutdown(tmp_path: Path, certs: Path) -> None:
    cluster = Cluster(tmp_path, n=1)
    cluster.encrypt(certs)
    with cluster, Client(f"https://{HOST}:{cluster.nodes[1].http}", ca=certs / "ca.crt") as client:
        client.put("k", "v")
        began = time.monotonic()
        assert cluster.terminate(1) == 0
        assert time.monotonic() - began < 4, "it has waited for the whole request timeout"
