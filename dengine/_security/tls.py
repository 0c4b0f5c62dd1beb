"""What a node shows and trusts where it speaks TLS: its files as contexts, read again as they
change.

Decides which certificates count for which port, and that a file that is wrong, or is just being
written, leaves the one before in force. Who connects is known elsewhere.
"""
from __future__ import annotations

import hashlib
import logging
import os
import ssl
import time
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._system.logs import LogRateLimiter, with_count
from dengine.config._schema import split_address
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from cryptography.x509 import Certificate

    from dengine.config import Config, Tls

log = logging.getLogger("dengine.tls")

SOON_S = 14 * 86400.0  # before a certificate expires the log says so


class Telling(ssl.SSLObject):
    """Keeps what OpenSSL would tell the other side of a handshake that failed. asyncio drops it,
    and a client could not know that nothing was read of what it sent."""

    _outgoing: ssl.MemoryBIO

    @classmethod
    def _create(cls, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *more: Any,
                **named: Any) -> Telling:
        made: Telling = super()._create(  # type: ignore[misc]
            incoming, outgoing, *more, **named)
        made._outgoing = outgoing
        return made

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            error.alert = self._outgoing.read()  # type: ignore[attr-defined]
            raise


class Contexts(NamedTuple):
    """Those of one reading of the files."""

    clients: ssl.SSLContext  # for the ports of clients
    peers: ssl.SSLContext  # for whoever dials this node
    dialling: ssl.SSLContext  # for the nodes that it dials
    expires: dict[str, float]  # by file, as time.time()


class Identity:
    """Of one node. Raises ConfigError for files that cannot be used at its start.

    `host`: by which other nodes dial it; "" for a node without peers.
    """

    def __init__(self, settings: Tls, host: str = "") -> None:
        self.settings = settings
        self.host = host
        self.mixed = settings.mixed
        self._limiter = LogRateLimiter()
        self._print = self._look_at_files()
        self.now = self._load()

    def files(self) -> dict[str, str]:
        """By the setting that names them."""
        names = ("certificate", "key", "peer_certificate", "peer_key", "authority",
                 "client_authority")
        return {name: path for name in names if (path := getattr(self.settings, name))}

    def look(self) -> None:
        """Takes files that were changed. A pair of them may be replaced one after the other."""
        found = self._look_at_files()
        if found != self._print:
            try:
                self.now = self._load()
            except ConfigError as error:
                self._say(f"the files of TLS were changed, and cannot be used: {error}; those of "
                          "before stay in force")
            else:
                log.info("the files of TLS were changed: new connections use them")
                self._print = found
        for file, at in self.now.expires.items():
            if (left := at - time.time()) < SOON_S:
                when = f"expires in {left / 86400:.1f} days" if left > 0 else "has expired"
                self._say(f"the certificate in {file} {when}: renew it, no restart is needed", file)

    def _say(self, what: str, key: str = "files") -> None:
        if times := self._limiter.due(key):
            log.warning("%s", with_count(what, times))

    def _look_at_files(self) -> bytes:
        found = hashlib.sha256()
        for path in self.files().values():
            try:
                found.update(Path(path).read_bytes())
            except OSError as error:
                found.update(str(error.errno).encode())
        return found.digest()

    def _load(self) -> Contexts:
        said = self.settings
        for name, path in self.files().items():
            try:
                with open(path, "rb"):
                    pass
            except OSError as error:
                raise ConfigError(f"tls.{name} = {path}: {error.strerror}: name a PEM file, which "
                                  "`dengine certificates` makes") from None
        try:
            now = self._contexts()
        except OSError as error:  # a file has gone meanwhile
            raise ConfigError(f"{error.filename or 'a file of [tls]'}: {error.strerror}") from None
        if self.host and (why := peer_refusal(now, self.host)):
            name = "peer_certificate" if said.peer_certificate else "certificate"
            log.warning("nodes that trust tls.authority = %s will refuse tls.%s = %s at %s: %s",
                        said.authority, name, getattr(said, name), self.host, why)
        return now

    def _contexts(self) -> Contexts:
        said = self.settings
        peer = "peer_" if said.peer_certificate else ""
        clients = self._context(ssl.PROTOCOL_TLS_SERVER, "",
                                "client_authority" if said.client_authority else "authority")
        if said.client_certificates == "Optional":
            clients.verify_mode = ssl.CERT_OPTIONAL
        clients.set_alpn_protocols(["http/1.1"])
        peers = self._context(ssl.PROTOCOL_TLS_SERVER, peer, "authority")
        dialling = self._context(ssl.PROTOCOL_TLS_CLIENT, peer, "authority")
        found = {name: certificates_in(path, name) for name, path in self.files().items()
                 if not name.endswith("key")}
        for name in {"certificate", f"{peer}certificate"}:
            check_purposes(found[name][0], f"tls.{name} = {getattr(said, name)}",
                           dials=bool(self.host) and name == f"{peer}certificate")
        expires: dict[str, float] = {}
        for name, at in expiries(found).items():
            path = getattr(said, name)
            expires[path] = min(at, expires.get(path, at))
        return Contexts(clients, peers, dialling, expires)

    def _context(self, side: ssl._SSLMethod, prefix: str, authority: str) -> ssl.SSLContext:
        """Shows the settings `prefix`certificate and `prefix`key; trusts that of `authority`."""
        certificate, key, trusted = (getattr(self.settings, name) for name in (
            f"{prefix}certificate", f"{prefix}key", authority))
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate needs no root
        if side == ssl.PROTOCOL_TLS_SERVER:
            context.sslobject_class = Telling
        try:
            context.load_cert_chain(certificate, key or None, password=no_password)
        except (ssl.SSLError, ValueError) as error:
            also = f" with tls.{prefix}key = {key}" if key else f" without tls.{prefix}key"
            raise ConfigError(f"tls.{prefix}certificate = {certificate}{also}: {words(error)}: name"
                              " the PEM files of a certificate and of its own key") from None
        try:
            context.load_verify_locations(trusted)
        except ssl.SSLError as error:
            raise ConfigError(f"tls.{authority} = {trusted}: {words(error)}: name the PEM file of "
                              "an authority") from None
        return context


def peer_refusal(contexts: Contexts, host: str) -> str:
    """Why a node with the same authority would refuse this one: a handshake with itself, in
    memory. "" if it succeeds."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        sides = (contexts.dialling.wrap_bio(back, there, server_hostname=host),
                 contexts.peers.wrap_bio(there, back, server_side=True))
        for side in sides * 3:  # TLS 1.2 takes two round trips
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except (ssl.SSLError, ValueError) as error:
        return getattr(error, "verify_message", "") or words(error)
    return ""


def no_password() -> str:
    raise ValueError("the key has a password, which a node cannot be asked for")


def words(error: Exception) -> str:
    reason = getattr(error, "reason", None)
    return str(reason or error).replace("_", " ").lower()


def certificates_in(file: str, name: str) -> list[Certificate]:
    from cryptography.x509 import load_pem_x509_certificates

    try:
        return load_pem_x509_certificates(Path(file).read_bytes())
    except ValueError as error:
        raise ConfigError(f"tls.{name} = {file}: {error}: name a PEM file, which `dengine "
                          "certificates` makes") from None


def check_purposes(own: Certificate, setting: str, *, dials: bool) -> None:
    """A node is a server, and a client of the nodes that it dials. Raises ConfigError."""
    from cryptography.x509 import ExtendedKeyUsage
    from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose

    for purposes in (e.value for e in own.extensions if isinstance(e.value, ExtendedKeyUsage)):
        if Purpose.SERVER_AUTH not in purposes:
            raise ConfigError(f"{setting}: it is not for servers: use a certificate of a node")
        if dials and Purpose.CLIENT_AUTH not in purposes:
            raise ConfigError(f"{setting}: it is for servers only, but nodes are also clients of "
                              "each other: set tls.peer_certificate to one with both purposes")


def is_of_node(der: bytes) -> bool:
    """Whether it is for a server with a name, as those of clients are not."""
    from cryptography.x509 import (
        ExtendedKeyUsage,
        SubjectAlternativeName,
        load_der_x509_certificate,
    )
    from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose

    found = [extension.value for extension in load_der_x509_certificate(der).extensions]
    return any(isinstance(value, SubjectAlternativeName) for value in found) and any(
        isinstance(value, ExtendedKeyUsage) and Purpose.SERVER_AUTH in value for value in found)


def expiries(found: Mapping[str, list[Certificate]]) -> dict[str, float]:
    """When each file stops working, by its setting, as time.time().

    Only the chains of this node's own certificates count, so a bundle may hold retired authorities.
    Of a file outside those chains, the next certificate to expire counts.
    """
    used = {each for name, own in found.items() if name.endswith("certificate")
            for each in chain(own[0], [*own[1:], *found["authority"]])}
    now, expires = time.time(), {}
    for name, certificates in found.items():
        ends = sorted(map(end_of, certificates))
        in_use = [end_of(each) for each in certificates
                  if each in used and name != "client_authority"]
        expires[name] = min(in_use or [at for at in ends if at > now] or ends[-1:])
    return expires


def chain(own: Certificate, pool: Iterable[Certificate]) -> list[Certificate]:
    """It and its issuers. Of an issuer that was renewed, the one that lasts longest."""
    from dengine._security.ca import is_issued_by

    found, pool = [own], sorted(pool, key=end_of, reverse=True)
    while (issuer := next((c for c in pool if is_issued_by(found[-1], c)), own)) not in found:
        found.append(issuer)
    return found


def end_of(certificate: Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


# ----------------------------------------------------------------------------------- other nodes
def hosts_in(certificate: Mapping[str, Any]) -> Iterator[str]:
    """For which it is, as `getpeercert` has them."""
    yield from (value for kind, value in certificate.get("subjectAltName", ())
                if kind in ("DNS", "IP Address"))


def is_for(certificate: Mapping[str, Any], host: str) -> bool:
    """Is it the certificate of this host? A name may begin with *, for one part of it."""
    wanted = {host.lower(), "*" + host[host.find("."):].lower() if "." in host else ""}
    with suppress(ValueError):
        wanted = {str(ip_address(host))}
    return any(plain(known) in wanted for known in hosts_in(certificate))


def plain(known: str) -> str:
    with suppress(ValueError):
        return str(ip_address(known))
    return known.lower()


def identity_of(config: Config) -> Identity | None:
    """None: the node speaks no TLS."""
    settings, cluster = config.tls, config.cluster
    if not settings.certificate:
        return None
    identity = Identity(settings, split_address(cluster.me.address)[0] if cluster.peers else "")
    for key in {settings.key or settings.certificate,
                settings.peer_key or settings.peer_certificate} - {""}:
        if os.stat(key).st_mode & 0o004:
            log.warning("%s has the key of this node, and every user of this machine may read it: "
                        "chmod o-r %s", key, key)
    return identity
