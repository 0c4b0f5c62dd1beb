"""Tokens, certificates and keys as people save them: the same result, or a clear error."""

import ssl
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path

import pytest

from dengine._security.ca import CertSpec, write_certificates
from dengine._security.tls import Identity
from dengine.client._auth import Credentials, load_credentials
from dengine.config import Tls
from dengine.errors import ConfigError
from tests.support.certificates import new_ca, pem

TOKEN = "web.c2VjcmV0"


def read_token() -> None:
    assert load_credentials(Path("token").absolute()).token == TOKEN


def start_client() -> None:
    Credentials(ca="ca.crt", certificate="n1.crt", key="n1.key").context()


def start_node() -> None:
    Identity(Tls(certificate="n1.crt", key="n1.key", authority="ca.crt"))


def issue_certificate() -> None:
    write_certificates(Path(), [CertSpec("web")], 30)


PEM_READERS = [
    *((use, file) for use in (start_client, start_node) for file in ("ca.crt", "n1.crt", "n1.key")),
    (issue_certificate, "ca.crt"),
    (issue_certificate, "ca.key"),
]
READERS = [(read_token, "token"), *PEM_READERS]


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_certificates(Path(), [CertSpec("n1", ("127.0.0.1",))], 30)
    Path("token").write_text(f"{TOKEN}\n")


@pytest.mark.parametrize(("use", "file"), READERS)
def test_bom_crlf_and_blank_lines_are_accepted(use: Callable[[], None], file: str) -> None:
    Path(file).write_text(f"\n{Path(file).read_text()}\n\n", "utf-8-sig", newline="\r\n")
    use()


@pytest.mark.parametrize(("use", "file"), PEM_READERS)
def test_pem_file_may_have_other_bytes_around_it(use: Callable[[], None], file: str) -> None:
    Path(file).write_text(f"friendlyName: Zürich\n{Path(file).read_text()}\0", "latin-1")
    use()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize(("use", "file"), READERS)
def test_utf16_is_accepted(use: Callable[[], None], file: str, encoding: str) -> None:
    Path(file).write_text(Path(file).read_text(), encoding, newline="\r\n")
    use()


@pytest.mark.parametrize(("use", "file"), READERS)
def test_huge_file_is_refused(use: Callable[[], None], file: str) -> None:
    Path(file).write_text("x" * (5 << 20))
    with pytest.raises(ConfigError, match=f"{file}: the file is larger than 4 MiB"):
        use()


def trusted_by_client() -> int:
    return len(Credentials(ca="ca.crt").context().get_ca_certs())


def trusted_by_node() -> int:
    identity = Identity(Tls(certificate="n1.crt", key="n1.key", authority="ca.crt"))
    return len(identity.contexts.clients.get_ca_certs())


@pytest.mark.parametrize("count", [trusted_by_client, trusted_by_node])
def test_ca_in_a_bundle_is_loaded_or_refused(count: Callable[[], int]) -> None:
    first, second = Path("ca.crt").read_text(), pem(new_ca("other", 30)).decode()
    for encoding in "utf-8-sig", "utf-16":
        Path("ca.crt").write_bytes(first.encode(encoding) + second.encode(encoding))
        assert count() == 2
    Path("ca.crt").write_text(first + second, newline="\r")
    assert count() == 2
    Path("ca.crt").write_text(f"{first}# {second}")
    assert count() == 1
    for bundle in (
        first.encode() + second.encode("utf-16"),
        first.encode("utf-16") + second.encode(),
        f"{first}  {second}".encode(),
        f"{first.rstrip()}{second}".encode(),
        first.encode() + ssl.PEM_cert_to_DER_cert(second),
    ):
        Path("ca.crt").write_bytes(bundle)
        with pytest.raises(ConfigError, match=r"ca\.crt: "):
            count()


@pytest.mark.parametrize(("use", "file"), PEM_READERS)
def test_der_is_named(use: Callable[[], None], file: str) -> None:
    Path(file).write_bytes(b64decode("".join(Path(file).read_text().splitlines()[1:-1])))
    with pytest.raises(ConfigError, match=f"{file}: the file is DER"):
        use()


def test_error_names_the_file_with_two_tokens() -> None:
    Path("token").write_text(f"{TOKEN}\n{TOKEN}\n")
    with pytest.raises(ConfigError, match=r"the token in .*token contains whitespace"):
        read_token()
