"""Third-party CAs, separate peer certificates, and the commands that create and check them."""

from __future__ import annotations

import socket
import ssl
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from dengine import Client, config, errors
from dengine import open as open_store
from dengine._security import ca
from dengine._security.ca import CertSpec, Signer, write_certificates
from dengine._security.tls import Identity, hosts_of, identity_of, peer_rejection
from dengine._system.tls_errors import explain_tls_error
from dengine.client._auth import Credentials
from tests.cli.invoke import dengine
from tests.support.certificates import new_ca, pem
from tests.support.cluster import CONTEXTS, Cluster, free_ports, request

HOST = "127.0.0.1"
NODE_FILES = {"certificate": "n1.crt", "key": "n1.key", "authority": "ca.crt"}


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def sign_with(signer: Signer) -> None:
    for name, text in ca.encoded("ca", *signer).items():
        Path(name).write_text(text)
    write_certificates(Path(), [CertSpec("n1", (HOST,))], 90)


def days_left(identity: Identity) -> dict[str, int]:
    return {
        file: round((at - time.time()) / 86400) for file, at in identity.contexts.expires.items()
    }


def test_intermediate_ca_is_trusted_without_its_root() -> None:
    sign_with(new_ca("team", 100, new_ca("company", 100)))
    contexts = Identity(config.Tls(**NODE_FILES), HOST).contexts
    assert peer_rejection(contexts, HOST) == ""
    assert (
        peer_rejection(
            contexts._replace(
                outgoing=Credentials(ca="ca.crt", certificate="n1.crt", key="n1.key").context()
            ),
            HOST,
        )
        == ""
    )


def test_expiry_counts_only_cas_in_use() -> None:
    top = new_ca("company", 50)
    team = new_ca("team", 100, top)
    sign_with(team)
    retired, other = new_ca("team", -0.5), new_ca("other", 3)
    Path("ca.crt").write_bytes(pem(retired, other, team, top))
    Path("clients.crt").write_bytes(pem(retired, other, top))
    assert days_left(Identity(config.Tls(**NODE_FILES, client_authority="clients.crt"))) == {
        "n1.crt": 90,
        "ca.crt": 50,
        "clients.crt": 3,
    }


def test_ca_can_be_replaced_without_a_restart() -> None:
    """Both CAs have the same subject, like all that `dengine certificates` creates."""
    for folder in ("old", "new"):
        write_certificates(Path(folder), [CertSpec("n1", (HOST,))], 30)
    old, new = (
        Identity(config.Tls(**{key: f"{folder}/{file}" for key, file in NODE_FILES.items()}), HOST)
        for folder in ("old", "new")
    )
    assert peer_rejection(old.contexts._replace(outgoing=new.contexts.outgoing), HOST)
    both = Path("old/ca.crt").read_bytes() + Path("new/ca.crt").read_bytes()
    for identity in (old, new):
        Path(identity.settings.authority).write_bytes(both)
        identity.reload()
    for one, other in ((old, new), (new, old)):
        assert peer_rejection(one.contexts._replace(outgoing=other.contexts.outgoing), HOST) == ""


def test_server_only_certificate_cannot_be_used_for_peers() -> None:
    write_certificates(Path(), [CertSpec("n1", (HOST,), peer=False), CertSpec("web")], 30)
    Identity(config.Tls(**NODE_FILES))
    with pytest.raises(errors.ConfigError, match=r"set tls\.peer_certificate"):
        Identity(config.Tls(**NODE_FILES), HOST)
    with pytest.raises(errors.ConfigError, match=r"web\.crt: not a server certificate"):
        Identity(config.Tls(**NODE_FILES, peer_certificate="web.crt", peer_key="web.key"), HOST)


def test_peer_certificate_is_reloaded_and_its_expiry_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    write_certificates(Path(), [CertSpec("n1", (HOST,)), CertSpec("peer", (HOST,))], 30)
    settings = config.Tls(**NODE_FILES, peer_certificate="peer.crt", peer_key="peer.key")
    identity = Identity(settings, HOST)
    write_certificates(Path(), [CertSpec("peer", (HOST,))], 2, force=True)
    identity.reload()
    assert days_left(identity) == {"n1.crt": 30, "peer.crt": 2, "ca.crt": 3650}
    assert "peer.crt expires in 2.0 days" in caplog.text


@pytest.mark.long
def test_clients_and_peers_see_different_certificates(tmp_path: Path) -> None:
    assert dengine("certificates", "--out", "peers", "n1", "n2", "n3").exit_code == 0
    assert (
        dengine("certificates", "--out", "public", "--server", "db", "--client", "web").exit_code
        == 0
    )
    nodes = Cluster(tmp_path, n=3)
    nodes.encrypt(tmp_path / "peers")
    for node in nodes.nodes.values():
        node.config.write_text(
            node.config.read_text()
            .replace(
                "{ certificate = ",
                (
                    f'{{ certificate = "{tmp_path}/public/db.crt", key = '
                    f'"{tmp_path}/public/db.key", '
                    f'client_authority = "{tmp_path}/public/ca.crt", peer_certificate = '
                ),
            )
            .replace(f'key = "{tmp_path}/peers', f'peer_key = "{tmp_path}/peers')
        )
        CONTEXTS[node.http] = CONTEXTS[node.health] = ssl.create_default_context(
            cafile="public/ca.crt"
        )
    with nodes:
        one = nodes.nodes[1]
        with Client(
            f"https://{HOST}:{one.http}",
            ca="public/ca.crt",
            certificate=("public/web.crt", "public/web.key"),
        ) as client:
            assert client.put("k", "v")
        assert b"peers/n1.crt" in request(one.health, "GET", "/metrics").body
        for port, other in ((one.http, "peers"), (one.raft, "public")):
            with (
                socket.create_connection((HOST, port), 5) as plain,
                pytest.raises(ssl.SSLCertVerificationError),
            ):
                ssl.create_default_context(cafile=f"{other}/ca.crt").wrap_socket(
                    plain, server_hostname=HOST
                )
        with (
            socket.create_connection((HOST, one.http), 5) as plain,
            pytest.raises(ssl.SSLCertVerificationError) as refused,
        ):
            CONTEXTS[one.http].wrap_socket(plain, server_hostname="elsewhere")
        assert explain_tls_error(refused.value).endswith("or issue one for this host")


# ------------------------------------------------------------------------------------ clients
@pytest.mark.parametrize("wrong", ["ca", "certificate", "key"])
@pytest.mark.parametrize("file", ["missing", "junk"])
def test_client_error_names_the_invalid_file(wrong: str, file: str) -> None:
    write_certificates(Path(), [CertSpec("web")], 30)
    Path("junk").write_text("junk")
    files = {"ca": "ca.crt", "certificate": "web.crt", "key": "web.key", wrong: file}
    with pytest.raises(errors.ConfigError, match=file) as refused:
        Credentials(**files).context()
    assert "ca.crt" not in str(refused.value)


def test_encrypted_key_is_rejected_without_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    write_certificates(Path(), [CertSpec("web")], 30)
    Path("web.key").write_bytes(
        serialization.load_pem_private_key(Path("web.key").read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    monkeypatch.setattr("os.isatty", lambda _: False)
    with pytest.raises(errors.ConfigError, match=r"web\.key: the key has a password"):
        Credentials(ca="ca.crt", certificate="web.crt", key="web.key").context()


# ------------------------------------------------------------------------------------ commands
@pytest.mark.parametrize(
    "words",
    [
        "n1=10.0.0.1:9081",
        "n1=cafe:80",
        "n1=[::1]:80",
        "n1=a..b",
        "n1=10.0.0.256",
        "n1=a,",
        "n1 --client n1",
    ],
)
def test_unusable_certificate_requests_are_rejected(words: str) -> None:
    assert dengine("certificates", *words.split()).exit_code == 2
    assert not Path("certs").exists()


def test_ca_from_init_signs_later_certificates() -> None:
    dengine("init", "--secure", "--hosts", "a,b,c")
    assert "Signed by ca.crt" in dengine("certificates", "--client", "web").stderr
    Path("ca.key").unlink()
    assert "ca.key is missing" in dengine("certificates", "--client", "shop").stderr
    assert "Created a new CA" in dengine("certificates", "--client", "shop", "--out", "x").stderr


@pytest.mark.parametrize(
    ("settings", "status", "expected"),
    [
        ({}, 0, "https://"),
        ({"TLS__KEY": "n2.key"}, 2, "key values mismatch"),
        ({"TLS__CLIENT_AUTHORITY": "n1.key"}, 2, "tls.client_authority = n1.key"),
        ({"TLS__PEER_CERTIFICATE": "nowhere"}, 2, "tls.peer_certificate = nowhere"),
        ({"TLS__CERTIFICATE": "n2.crt", "TLS__KEY": "n2.key"}, 0, "not valid for 'a'"),
        ({"MACHINES": '{ m = "nowhere:Ledger" }'}, 2, "No module named 'nowhere'"),
        ({"CLUSTER__DB_ROOT_DIR": "n1.toml/db"}, 0, "is not a directory"),
        ({"HTTP__HOST": "192.0.2.7"}, 0, "no address 192.0.2.7"),
    ],
)
def test_config_check_reports_startup_errors(
    settings: dict[str, Any],
    status: int,
    expected: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("sys.path", [*sys.path])
    dengine("init", "--secure", "--hosts", "a,b,c", "--for", "local")
    http, health = free_ports(2)
    for key, value in ({"HTTP__PORT": http, "HTTP__HEALTH_PORT": health} | settings).items():
        monkeypatch.setenv(f"DENGINE__{key}", str(value))
    done = dengine("config", "check", "n1.toml", "--node-id", "1")
    assert done.exit_code == status
    assert expected in done.output + caplog.text
    assert not Path("db").exists()


def test_config_check_detects_the_directory_of_another_node() -> None:
    dengine("init", "--hosts", "a,b,c", "--for", "local")
    open_store("db/n2").close()  # a Store is always node 1
    done = dengine("config", "check", "n2.toml")
    assert (done.exit_code, "belongs to node 1, not to node 2" in done.stderr) == (2, True)


# ------------------------------------------------------------------------------------ renewal
def hosts(name: str) -> set[str]:
    found = x509.load_pem_x509_certificate(Path(f"{name}.crt").read_bytes())
    return {*hosts_of(found)} - {*ca.LOOPBACK}


@pytest.mark.parametrize(
    ("peer", "new", "days", "expected"),
    [
        ("db1", ("n1", "kv.test"), 30, "not valid for 'db1'"),
        ("db1", ("db1",), 30, "no longer valid for kv.test"),
        ("", ("db1",), 30, "no longer valid for kv.test"),
        ("", ("db1", "kv.test"), -0.5, "is valid only from"),
    ],
)
def test_reload_keeps_a_certificate_that_works(
    peer: str, new: tuple[str, ...], days: int, expected: str, caplog: pytest.LogCaptureFixture
) -> None:
    write_certificates(Path(), [CertSpec("n1", ("db1", "kv.test", "unused"))], 30)
    identity = Identity(config.Tls(**NODE_FILES), peer, ["kv.test", "::"])
    before = identity.contexts
    write_certificates(Path(), [CertSpec("n1", new)], days, force=True)
    identity.reload()
    assert (identity.contexts is before, expected in caplog.text) == (True, True)
    write_certificates(Path(), [CertSpec("n1", ("db1", "*.test"))], 30, force=True)
    identity.reload()
    assert identity.contexts is not before


def test_reload_protects_the_hosts_in_the_configuration() -> None:
    dengine("init", "--secure", "--hosts", "db1", "--for", "local", "--names", "kv.test")
    identity = identity_of(config.load("n1.toml"))
    assert identity is not None
    before = identity.contexts
    for remaining in ("db1", "kv.test"):
        dengine("certificates", "--force", f"n1={remaining}")
        identity.reload()
        assert identity.contexts is before


def test_reload_replaces_a_certificate_that_does_not_work_either() -> None:
    write_certificates(Path(), [CertSpec("n1", ("db1",))], -0.5)
    identity = Identity(config.Tls(**NODE_FILES), "db1", ["db1"])
    write_certificates(Path(), [CertSpec("n1", ("other",))], 30, force=True)
    identity.reload()
    assert days_left(identity)["n1.crt"] == 30


def test_reload_needs_the_ca_of_a_new_certificate(caplog: pytest.LogCaptureFixture) -> None:
    for folder in (".", "new"):
        write_certificates(Path(folder), [CertSpec("n1", (HOST,))], 30)
    identity = Identity(config.Tls(**NODE_FILES), HOST)
    before = identity.contexts
    for name in ("n1.key", "n1.crt", "ca.crt"):
        assert identity.contexts is before
        Path("new", name).replace(name)
        identity.reload()
    assert identity.contexts is not before
    assert "nodes that still have the previous TLS files cannot connect" in caplog.text


def test_renewal_keeps_the_hosts_or_names_those_that_it_drops() -> None:
    dengine("certificates", "--out", ".", "n1=DB1,10.0.0.1,fd00:0::1", "--server", "proxy=kv.test")
    done = dengine("certificates", "--force", "n1", "--server", "proxy")
    assert hosts("n1") == {"n1", "DB1", "10.0.0.1", "fd00::1"}
    assert hosts("proxy") == {"proxy", "kv.test"}
    assert 'certificate = "n1.crt"' in done.stderr.splitlines()
    assert ("proxy.crt" in done.stderr, "warning" in done.stderr) == (False, False)
    done = dengine("certificates", "--force", "n1=db1,n1,fd00:0::1")
    assert "warning: n1.crt is no longer valid for 10.0.0.1;" in done.stderr


@pytest.mark.parametrize("days", [3, -0.5])
def test_init_renews_certificates_that_are_due(days: int) -> None:
    init = ("init", "--secure", "--hosts", "a,b,c", "--for", "local", "--force")
    dengine(*init)
    write_certificates(Path(), [CertSpec("n1", ("a", "kv.test"))], days, force=True)
    other = Path("n2.crt").read_text()
    done = dengine(*init)
    assert (ca.is_due(Path(), "n1"), Path("n2.crt").read_text()) == (False, other)
    assert (hosts("n1"), done.stderr) == ({"a", "kv.test"}, "")


def test_renewal_names_the_other_certificates_that_are_due() -> None:
    dengine("certificates", "--days", "10", "n1=db1", "n2=db2", "--client", "web")
    assert "days: n2, web;" in dengine("certificates", "--force", "n1").stderr
    assert "also expire" not in dengine("certificates", "--force", "n2", "web").stderr


def test_init_warns_of_what_it_cannot_renew() -> None:
    init = ("init", "--secure", "--hosts", HOST, "--for", "local", "--force")
    sign_with(new_ca("old", 5))
    assert "ca.crt expires within 30 days" in dengine(*init).stderr
    write_certificates(Path(), [CertSpec("n1", (HOST,))], 3, force=True)
    Path("ca.key").unlink()
    done = dengine(*init)
    assert (done.exit_code, "n1.crt expires within 30 days" in done.stderr) == (0, True)


def test_renewal_by_name_does_not_turn_a_client_or_proxy_into_a_node(tmp_path: Path) -> None:
    names = "n1", "web", "proxy"

    def purposes(*arguments: str) -> list[x509.ExtendedKeyUsage]:
        dengine("certificates", "--out", tmp_path, *arguments, status=0)
        return [
            x509.load_pem_x509_certificate((tmp_path / f"{name}.crt").read_bytes())
            .extensions.get_extension_for_class(x509.ExtendedKeyUsage)
            .value
            for name in names
        ]

    assert purposes("n1", "--client", "web", "--server", "proxy") == purposes("--force", *names)
