"""A client's credentials: access token, trusted CA and client certificate.

They come from arguments, files or the environment. The ssl module is imported only for https.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

import dengine
from dengine import _later as later
from dengine._model.names import CA, CERTIFICATE, KEY, TOKEN, TOKEN_FILE
from dengine._system.clock import monotonic
from dengine._system.hosts import is_loopback
from dengine._system.text import read_text
from dengine.errors import ConfigError

if TYPE_CHECKING:
    import ssl
    from socket import socket

    from dengine.client._tls import TlsSocket

File = str | os.PathLike[str]
READABLE = "specify a PEM file that this user can read"
CHECK_S = 0.1  # between looks at a token's file


class Credentials(NamedTuple):
    """The credentials of one client. Files are read again when they change."""

    token: str = ""
    token_file: str = ""
    ca: str = ""  # a file or directory; empty for the system's trusted CAs
    certificate: str = ""  # a file, which may also contain the key
    key: str = ""

    def __repr__(self) -> str:
        return f"Credentials{(self.token and '…', *self[1:])}"

    @property
    def header(self) -> str:
        """The Authorization header, including its CRLF, or an empty string."""
        token = self.token
        if self.token_file:
            latest = latest_token(self)
            if latest.is_due() and (now := stamp(self.token_file)) != latest.stamp:
                # The file may be missing or empty while it is being rewritten.
                with suppress(ConfigError):
                    token = read_token(self.token_file, now) or latest.token
                    latest.changed_at = monotonic() if token != latest.token else latest.changed_at
                    latest.token, latest.stamp = token, now
            token = latest.token
        return f"Authorization: Bearer {token}\r\n" if token else ""

    def has_changed_since(self, started: float) -> bool:
        """Look at the token's file at once, after a request from that time was denied."""
        latest = latest_token(self)
        latest.checked_at = -CHECK_S
        return bool(self.token_file and self.header) and latest.changed_at > started

    def scheme_for(self, host: str) -> str:
        """Return the scheme of an address that has none. The server has no say in it."""
        has_token = self.token or self.token_file
        needs_tls = self.ca or self.certificate or (has_token and not is_loopback(host))
        return "https" if needs_tls else "http"

    def secure(self, host: str) -> Callable[[socket], TlsSocket]:
        """Return a function that wraps a socket to `host` in TLS. Raises ConfigError."""
        context = context_of(self, *self.stamps())

        def secured(sock: socket) -> TlsSocket:
            nonlocal context
            with suppress(ConfigError):  # the files may be being rewritten; keep the last context
                context = context_of(self, *self.stamps())
            return dengine.client._tls.TlsSocket(sock, context, host)

        return secured

    def stamps(self) -> Iterator[int]:
        return (stamp(file) for file in (self.ca, self.certificate, self.key))

    def context(self) -> ssl.SSLContext:
        """Build an SSL context. Raise ConfigError for an unreadable or invalid file."""
        is_directory = os.path.isdir(self.ca)
        ca = "" if is_directory else self.ca
        with loading("CA certificate", "specify a PEM file", ca) as (cafile,):
            context = later.ssl.create_default_context(
                cafile=cafile or None, capath=self.ca if is_directory else None
            )
        # An intermediate CA is trusted even without its root.
        context.verify_flags |= later.ssl.VERIFY_X509_PARTIAL_CHAIN
        if self.certificate:
            with loading(
                "certificate with a matching key",
                f"specify both as PEM files (the key with --certificate-key or ${KEY})",
                self.certificate,
                self.key,
            ) as (certificate, key):
                context.load_cert_chain(
                    certificate, key or None, password=None if os.isatty(0) else self.no_password
                )
        return context

    def no_password(self) -> str:
        raise ConfigError(
            f"{self.key or self.certificate}: the key has a password, and there is no"
            " terminal to prompt for it; use an unencrypted key"
        )


class LatestToken:
    """The last token that was read from a client's token file."""

    def __init__(self, token: str) -> None:
        self.token = token
        self.stamp = -1  # the file's stamp when it was read
        self.checked_at = self.changed_at = -CHECK_S

    def is_due(self) -> bool:
        if is_due := (now := monotonic()) >= self.checked_at + CHECK_S:
            self.checked_at = now
        return is_due


@contextmanager
def loading(what: str, advice: str, *files: str) -> Iterator[list[str]]:
    """Yield the paths for OpenSSL. Its errors do not name the file, so raise a ConfigError."""
    named = [file for file in files if file]
    try:
        with ExitStack() as stack:
            yield [
                stack.enter_context(dengine._system.pem.pem_path(file, READABLE)) for file in files
            ]
    except OSError as error:  # includes SSLError
        for file in named:
            dengine._system.pem.read_pem(file, READABLE)
        reason = getattr(error, "reason", None)
        why = f" ({reason.replace('_', ' ').lower()})" if reason else ""
        raise ConfigError(f"{', '.join(named)}: found no {what}{why}; {advice}") from None


@lru_cache(32)
def context_of(credentials: Credentials, *_: int) -> ssl.SSLContext:
    """Return a cached SSL context, because loading the system's CAs takes 10 ms."""
    return credentials.context()


@lru_cache(1024)
def latest_token(credentials: Credentials) -> LatestToken:
    return LatestToken(credentials.token)


def stamp(file: str) -> int:
    """Return a number that changes with the file, or 0 if it does not exist."""
    try:
        found = os.stat(file)
    except OSError:
        return 0
    # The size counts too, because the file may be emptied and filled within one clock tick.
    return found.st_mtime_ns + found.st_size


def load_credentials(
    token: File | None = None,
    ca: File | None = None,
    certificate: File | tuple[File, File] | None = None,
) -> Credentials:
    """Combine the arguments with the environment. `token` is a token or a Path to its file."""
    own, key = certificate if isinstance(certificate, tuple) else (certificate, None)
    if token is None:
        token = os.environ.get(TOKEN, "").strip() or None
    if token is None and (file := os.environ.get(TOKEN_FILE)):
        token = later.pathlib.Path(file)
    if certificate is None:
        own = os.environ.get(CERTIFICATE, "")
        key = os.environ.get(KEY, "")
    file = os.fspath(token) if isinstance(token, os.PathLike) else ""
    text = read_token(file, stamp(file)) if file else clean_token(str(token or ""))
    return Credentials(
        text,
        file and str(later.pathlib.Path(file).absolute()),
        os.fspath(os.environ.get(CA, "") if ca is None else ca),
        os.fspath(own or ""),
        os.fspath(key or ""),
    )


@lru_cache(32)
def read_token(file: str, _: int) -> str:
    """Read a token file, or raise ConfigError. Its `stamp` is part of the cache key."""
    return clean_token(read_text(file, "specify a file with a token"), f"the token in {file}")


def clean_token(token: str, what: str = "the token") -> str:
    token = token.strip().removeprefix("Bearer ").strip()
    if not token.isascii() or any(c.isspace() or not c.isprintable() for c in token):
        raise ConfigError(
            f"{what} contains whitespace or invalid characters; copy it again, as one word"
        )
    return token
