"""Tokens, certificates and keys as people save them: the same result, or a clear error."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from dengine._security.ca import CertSpec, write_certificates
from dengine._security.tls import Identity
from dengine.client._auth import Credentials, load_credentials
from dengine.config import Tls
from dengine.errors import ConfigError
from tests.cli.invoke import dengine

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
def test_utf16_is_named(use: Callable[[], None], file: str, encoding: str) -> None:
    Path(file).write_text(Path(file).read_text(), encoding)
    with pytest.raises(ConfigError, match=rf"{file}: line 1 is not UTF-8 \(saved as UTF-16"):
        use()


@pytest.mark.parametrize(("use", "file"), READERS)
def test_huge_file_is_refused(use: Callable[[], None], file: str) -> None:
    Path(file).write_text("x" * (5 << 20))
    with pytest.raises(ConfigError, match=f"{file}: the file is larger than 4 MiB"):
        use()


def test_node_notices_a_ca_that_was_appended_in_utf16() -> None:
    """OpenSSL would skip it."""
    text = Path("ca.crt").read_text()
    Path("ca.crt").write_bytes(text.encode() + text.encode("utf-16-le"))
    with pytest.raises(ConfigError, match=r"tls.authority = ca.crt: line \d\d+ is not UTF-8"):
        start_node()


def test_error_names_the_file_with_two_tokens() -> None:
    Path("token").write_text(f"{TOKEN}\n{TOKEN}\n")
    with pytest.raises(ConfigError, match=r"the token in .*token contains whitespace"):
        read_token()


def test_command_reports_a_token_in_utf16(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", dict(os.environ))  # the option sets a variable
    Path("token").write_text(TOKEN, "utf-16")
    assert "is not UTF-8" in dengine("get", "k", "--token-file", "token", status=2).stderr
