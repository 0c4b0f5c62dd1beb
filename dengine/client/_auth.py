"""Who a client is to the nodes, and which nodes it trusts: token, authority, certificate.

Decides where each of them comes from: the caller, a file, the environment. How a token is checked,
the nodes know. TLS is loaded only where it is used.
"""
from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from dengine.errors import ConfigError

if TYPE_CHECKING:
    import ssl
    from socket import socket

    from dengine.client._tls import Secure

File = str | os.PathLike[str]
TOKEN, TOKEN_FILE = "DENGINE_ACCESS_TOKEN", "DENGINE_TOKEN_FILE"

CA, CERTIFICATE, KEY = "DENGINE_CA", "DENGINE_CERTIFICATE", "DENGINE_KEY"


class Login(NamedTuple):
    """Files are read again when they change."""

    token: str = ""
    token_file: str = ""
    ca: str = ""  # a file, or a folder; "": the authorities that this machine trusts
    certificate: str = ""  # a file, which may have the key too
    key: str = ""

    @property
    def header(self) -> str:
        """With its line end."""
        token = self.token
        if self.token_file:
            with suppress(ConfigError):  # it is being written: the nodes say what is wrong
                token = read_token(self.token_file, changed(self.token_file))
        return f"Authorization: Bearer {token}\r\n" if token else ""

    def secure(self, host: str) -> Callable[[socket], Secure]:
        """What makes a connection to that host one with TLS. Raises ConfigError."""
        from dengine.client._tls import Secure

        known = [context_of(self, *self.stamps())]

        def secured(sock: socket) -> Secure:
            with suppress(ConfigError):  # of files that are being written
                known[0] = context_of(self, *self.stamps())
            return Secure(sock, known[0], host)

        return secured

    def stamps(self) -> Iterator[int]:
        return (changed(file) for file in (self.ca, self.certificate, self.key))

    def context(self) -> ssl.SSLContext:
        """Raises ConfigError for a file that is none."""
        import ssl

        folder = os.path.isdir(self.ca)
        ca = "" if folder else self.ca
        with loading("authority", ca):
            context = ssl.create_default_context(cafile=ca or None,
                                                 capath=self.ca if folder else None)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate needs no root
        if self.certificate:
            with loading("certificate, or not with its key", self.certificate, self.key):
                context.load_cert_chain(self.certificate, self.key or None,
                                        password=None if os.isatty(0) else self.no_password)
        return context

    def no_password(self) -> str:
        raise ConfigError(f"{self.key or self.certificate}: the key has a password, and there is no"
                          " terminal to ask for it: nothing was asked; use an unencrypted key")


@contextmanager
def loading(what: str, *files: str) -> Iterator[None]:
    """Around a call of OpenSSL, whose errors name no file. Raises ConfigError."""
    named = [file for file in files if file]
    try:
        yield
    except OSError as error:  # SSLError is one
        for file in named:
            try:
                Path(file).open("rb").close()
            except OSError as unreadable:
                raise ConfigError(f"{file}: {unreadable.strerror}: nothing was asked; name a PEM "
                                  "file that this user may read") from None
        why = str(getattr(error, "reason", None) or error).replace("_", " ").lower()
        raise ConfigError(f"{', '.join(named)}: no {what} ({why}): nothing was asked; name PEM "
                          "files") from None


@lru_cache(32)
def context_of(login: Login, *_: int) -> ssl.SSLContext:
    """One for all nodes: to read the authorities of a machine takes 10 ms."""
    return login.context()


def changed(file: str) -> int:
    """When it was, 0: there is none."""
    with suppress(OSError):
        return os.stat(file).st_mtime_ns
    return 0


def login(token: File | None = None, ca: File | None = None,
          certificate: File | tuple[File, File] | None = None) -> Login:
    """`token`: the token itself, or a Path to the file that has it. Raises ConfigError."""
    own, key = certificate if isinstance(certificate, tuple) else (certificate, None)
    if token is None:
        token = os.environ.get(TOKEN, "").strip() or None
    if token is None and (file := os.environ.get(TOKEN_FILE)):
        token = Path(file)
    if certificate is None:
        own, key = os.environ.get(CERTIFICATE, ""), os.environ.get(KEY, "")
    file = os.fspath(token) if isinstance(token, os.PathLike) else ""
    text = read_token(file, changed(file)) if file else cleaned(str(token or ""))
    return Login(text, file, os.fspath(os.environ.get(CA, "") if ca is None else ca),
                 os.fspath(own or ""), os.fspath(key or ""))


@lru_cache(32)
def read_token(file: str, _: int) -> str:
    """Raises ConfigError."""
    try:
        return cleaned(Path(file).read_text(encoding="utf-8-sig"))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{file}: no token is read there, "
                          f"{getattr(error, 'strerror', None) or 'it is no text'}: nothing was "
                          "asked; name the file that has it") from None


def cleaned(token: str) -> str:
    token = token.strip().removeprefix("Bearer ").strip()
    if not token.isascii() or any(c.isspace() or not c.isprintable() for c in token):
        raise ConfigError("the token has spaces or letters that no token has: nothing was asked; "
                          "copy it again, as one word")
    return token
