"""A node's TLS contexts, reloaded when the certificate files change.

The previous contexts stay in use if a file is invalid or only partly written, and also if peers or
clients that accept the previous certificate would refuse the new one.

With aiofastnet, TLS would take 1.45 instead of 1.7 times the CPU time of plain HTTP, but a refused
client would get no alert. A TLS layer of our own would gain only 5%.
"""

from __future__ import annotations

import hashlib
import logging
import os
import ssl
import time
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict

from dengine import _later as later
from dengine._system.pem import pem_path, read_pem
from dengine._system.rate_limiter import LogRateLimiter
from dengine._system.text import MAX_BYTES
from dengine._system.unpatched import open
from dengine.config._schema import split_address
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from cryptography.x509 import Certificate

    from dengine.config import Config, Tls

log = logging.getLogger("dengine.tls")

EXPIRY_WARNING_S = 14 * 86400.0  # warn this long before a certificate expires
ADVICE = "specify a PEM file, as from `dengine certificates`"
RECORD_BYTES = 1 << 14  # the most plaintext that one TLS record holds


class RecordSSLObject(ssl.SSLObject):
    """Allocates one record per read, which is all that a read can return. The event loop asks for
    256 KiB, and an allocator that maps and unmaps so much each time doubles a request's cost."""

    def read(self, len: int = 1024, buffer: Any = None) -> bytes:
        # On Python 3.11, super() would double the cost of this method.
        return ssl.SSLObject.read(self, len if len < RECORD_BYTES else RECORD_BYTES, buffer)


class AlertKeepingSSLObject(RecordSSLObject):
    """Attaches the TLS alert to a handshake error so that it can be sent. asyncio drops the alert,
    and without it a client cannot tell that its request was never read."""

    _outgoing: ssl.MemoryBIO

    @classmethod
    def _create(
        cls, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *more: object, **named: object
    ) -> AlertKeepingSSLObject:
        instance: AlertKeepingSSLObject = super()._create(  # type: ignore[misc]
            incoming, outgoing, *more, **named
        )
        instance._outgoing = outgoing
        return instance

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            error.alert = self._outgoing.read()  # type: ignore[attr-defined]
            raise


class PeerCertificate(TypedDict, total=False):
    """The fields of `getpeercert` that are used. Each name is a pair of its kind and its value."""

    subject: tuple[tuple[tuple[str, str], ...], ...]
    subjectAltName: tuple[tuple[str, str], ...]


class Contexts(NamedTuple):
    """The contexts built from one version of the files."""

    clients: ssl.SSLContext  # for the client ports
    http2: ssl.SSLContext  # for the etcd port, which also speaks HTTP/2
    peers: ssl.SSLContext  # for incoming peer connections
    outgoing: ssl.SSLContext  # for outgoing peer connections
    expires: dict[str, float]  # Unix time, by file
    certificate: Certificate  # the one that clients see


class Identity:
    """A node's certificates and trusted CAs. Raises ConfigError if the files are unusable.

    `host` is the name that peers connect to, or "" for a node without peers. `names` are those that
    clients are known to use.
    """

    def __init__(self, settings: Tls, host: str = "", names: Iterable[str] = ()) -> None:
        self.settings = settings
        self.host = host
        self.names = tuple(names)
        self.mixed = settings.mixed
        self._limiter = LogRateLimiter()
        self._fingerprint = self._hash_files()
        self.contexts = self._load()
        if why := self._peer_problem(self.contexts):
            log.warning("%s", why)

    def files(self) -> dict[str, str]:
        """Return the configured paths by setting name."""
        names = (
            "certificate",
            "key",
            "peer_certificate",
            "peer_key",
            "authority",
            "client_authority",
        )
        return {name: path for name in names if (path := getattr(self.settings, name))}

    def reload(self) -> None:
        """Reload changed files and warn about expiry. A key pair may be replaced file by file."""
        found = self._hash_files()
        if found != self._fingerprint:
            try:
                self._replace(self._load())
            except ConfigError as error:
                self._limiter.warn(
                    log,
                    "files",
                    f"the changed TLS files cannot be used: {error}; keeping the previous "
                    "ones until the node restarts",
                )
            else:
                log.info("reloaded the TLS files; new connections will use them")
                self._fingerprint = found
        for file, at in self.contexts.expires.items():
            if (left := at - time.time()) < EXPIRY_WARNING_S:
                when = f"expires in {left / 86400:.1f} days" if left > 0 else "has expired"
                text = f"the certificate in {file} {when}; renew it (no restart needed)"
                self._limiter.warn(log, file, text)

    def _replace(self, new: Contexts) -> None:
        """Use the new contexts. Raise ConfigError if they would lock out peers or clients."""
        old = self.contexts
        if why := self._client_problem(new):
            raise ConfigError(why)
        if why := self._peer_problem(new):
            if not self._peer_problem(old):
                raise ConfigError(why)
            log.warning("%s", why)
        elif self.host and peer_rejection(new._replace(outgoing=old.outgoing), self.host):
            # The files are accepted anyway, because the other nodes may have the new files too, and
            # it must be possible to remove a stolen CA.
            log.warning(
                "nodes that still have the previous TLS files cannot connect to this one; "
                "replace theirs too"
            )
        self.contexts = new

    def _peer_problem(self, contexts: Contexts) -> str:
        """Return why other nodes would refuse this one, or ""."""
        if not (self.host and (why := peer_rejection(contexts, self.host))):
            return ""
        settings = self.settings
        name = "peer_certificate" if settings.peer_certificate else "certificate"
        return (
            f"nodes that trust tls.authority = {settings.authority} will refuse tls.{name} = "
            f"{getattr(settings, name)} at {self.host}: {why}"
        )

    def _client_problem(self, contexts: Contexts) -> str:
        """Return why clients that accept the current certificate would refuse this one, or ""."""
        old, new = self.contexts.certificate, contexts.certificate
        setting = f"tls.certificate = {self.settings.certificate}"
        if not is_current(old):
            return ""
        if not is_current(new):
            return (
                f"{setting} is valid only from {new.not_valid_before_utc} to "
                f"{new.not_valid_after_utc}"
            )
        lost = [
            name
            for name in self.names
            if covers(hosts_of(old), name) and not covers(hosts_of(new), name)
        ]
        return f"{setting} is no longer valid for {', '.join(lost)}" if lost else ""

    def _hash_files(self) -> bytes:
        found = hashlib.sha256()
        for path in self.files().values():
            try:
                with open(path, "rb") as file:
                    found.update(file.read(MAX_BYTES))
            except OSError as error:
                found.update(str(error.errno).encode())
        return found.digest()

    def _load(self) -> Contexts:
        for name, path in self.files().items():
            try:
                read_pem(path, ADVICE)
            except ConfigError as error:
                raise ConfigError(f"tls.{name} = {error}") from None
        try:
            return self._build_contexts()
        except OSError as error:  # a file disappeared in the meantime
            raise ConfigError(f"{error.filename or 'a [tls] file'}: {error.strerror}") from None

    def _build_contexts(self) -> Contexts:
        settings = self.settings
        peer = "peer_" if settings.peer_certificate else ""
        clients = self._client_context("http/1.1")
        # HTTP/2 is preferred, because a gRPC proxy may offer both protocols.
        http2 = self._client_context("h2", "http/1.1")
        peers = self._context(ssl.PROTOCOL_TLS_SERVER, peer, "authority")
        outgoing = self._context(ssl.PROTOCOL_TLS_CLIENT, peer, "authority")
        found = {
            name: certificates_in(path, name)
            for name, path in self.files().items()
            if not name.endswith("key")
        }
        for name in {"certificate", f"{peer}certificate"}:
            check_purposes(
                found[name][0],
                f"tls.{name} = {getattr(settings, name)}",
                connects=bool(self.host) and name == f"{peer}certificate",
            )
        expires: dict[str, float] = {}
        for name, at in expiries(found).items():
            path = getattr(settings, name)
            expires[path] = min(at, expires.get(path, at))
        return Contexts(clients, http2, peers, outgoing, expires, found["certificate"][0])

    def _client_context(self, *protocols: str) -> ssl.SSLContext:
        authority = "client_authority" if self.settings.client_authority else "authority"
        context = self._context(ssl.PROTOCOL_TLS_SERVER, "", authority)
        if self.settings.client_certificates == "Optional":
            context.verify_mode = ssl.CERT_OPTIONAL
        context.set_alpn_protocols(protocols)
        return context

    def _context(self, side: ssl._SSLMethod, prefix: str, authority: str) -> ssl.SSLContext:
        """Build a context that presents the certificate and key whose settings start with `prefix`,
        and trusts the CA in the setting named `authority`."""
        certificate, key, trusted = (
            getattr(self.settings, name)
            for name in (f"{prefix}certificate", f"{prefix}key", authority)
        )
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust an intermediate CA on its own
        context.sslobject_class = (
            AlertKeepingSSLObject if side == ssl.PROTOCOL_TLS_SERVER else RecordSSLObject
        )
        try:
            load_certificate(context, certificate, key)
        except (ssl.SSLError, ValueError) as error:
            also = f" with tls.{prefix}key = {key}" if key else f" without tls.{prefix}key"
            raise ConfigError(
                f"tls.{prefix}certificate = {certificate}{also}: "
                f"{error_text(error)}; expected PEM files with a certificate and its "
                "key"
            ) from None
        try:
            with pem_path(trusted, ADVICE) as path:
                context.load_verify_locations(path)
        except ssl.SSLError as error:
            raise ConfigError(
                f"tls.{authority} = {trusted}: {error_text(error)}; expected a PEM "
                "file with a CA certificate"
            ) from None
        return context


def peer_rejection(contexts: Contexts, host: str) -> str:
    """Run an in-memory handshake of this node with itself. Return the reason why a peer with the
    same CA would reject it, or "" on success."""
    sent, received = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        sides = (
            contexts.outgoing.wrap_bio(received, sent, server_hostname=host),
            contexts.peers.wrap_bio(sent, received, server_side=True),
        )
        for side in sides * 3:  # TLS 1.2 takes two round trips
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except (ssl.SSLError, ValueError) as error:
        return getattr(error, "verify_message", "") or error_text(error)
    return ""


def load_certificate(context: ssl.SSLContext, certificate: str, key: str) -> None:
    with pem_path(certificate, ADVICE) as chain_path, pem_path(key, ADVICE) as key_path:
        context.load_cert_chain(chain_path, key_path or None, password=no_password)


def no_password() -> str:
    raise ValueError("the key has a password, which is not supported")


def error_text(error: Exception) -> str:
    reason = getattr(error, "reason", None)
    return str(reason or error).replace("_", " ").lower()


def certificates_in(file: str, name: str) -> list[Certificate]:
    try:
        return later.cryptography.x509.load_pem_x509_certificates(read_pem(file, ADVICE))
    except ValueError as error:
        raise ConfigError(
            f"tls.{name} = {file}: {error}; expected a PEM file, which `dengine "
            "certificates` can create"
        ) from None


def check_purposes(own: Certificate, setting: str, *, connects: bool) -> None:
    """Raise ConfigError unless the certificate allows server use, and client use if `connects`."""
    x509 = later.cryptography.x509
    for purposes in (e.value for e in own.extensions if isinstance(e.value, x509.ExtendedKeyUsage)):
        if x509.oid.ExtendedKeyUsageOID.SERVER_AUTH not in purposes:
            raise ConfigError(f"{setting}: not a server certificate; use a node certificate")
        if connects and x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH not in purposes:
            raise ConfigError(
                f"{setting}: the certificate is for servers only, but nodes also "
                "connect to each other as clients; set tls.peer_certificate to one "
                "that allows both"
            )


def is_of_node(der: bytes) -> bool:
    """Return whether this is a node certificate: one with a host name that allows server use."""
    x509 = later.cryptography.x509
    found = [extension.value for extension in x509.load_der_x509_certificate(der).extensions]
    return any(isinstance(value, x509.SubjectAlternativeName) for value in found) and any(
        isinstance(value, x509.ExtendedKeyUsage)
        and x509.oid.ExtendedKeyUsageOID.SERVER_AUTH in value
        for value in found
    )


def expiries(found: Mapping[str, list[Certificate]]) -> dict[str, float]:
    """Return the Unix time at which each file expires, by setting name.

    Only the chains of this node's own certificates count, so a bundle may contain retired CAs.
    For a file outside those chains, the next certificate to expire counts.
    """
    used = {
        each
        for name, own in found.items()
        if name.endswith("certificate")
        for each in chain(own[0], [*own[1:], *found["authority"]])
    }
    now = time.time()
    expires = {}
    for name, certificates in found.items():
        ends = sorted(map(expiry_of, certificates))
        in_use = [
            expiry_of(each) for each in certificates if each in used and name != "client_authority"
        ]
        expires[name] = min(in_use or [at for at in ends if at > now] or ends[-1:])
    return expires


def chain(own: Certificate, pool: Iterable[Certificate]) -> list[Certificate]:
    """Return the certificate and its issuers, choosing the longest-lived copy of a renewed one."""
    found = [own]
    pool = sorted(pool, key=expiry_of, reverse=True)
    while (issuer := next((c for c in pool if is_issued_by(found[-1], c)), own)) not in found:
        found.append(issuer)
    return found


def is_issued_by(certificate: Certificate, issuer: Certificate) -> bool:
    failures = later.cryptography.exceptions
    try:
        certificate.verify_directly_issued_by(issuer)
    except (failures.InvalidSignature, failures.UnsupportedAlgorithm, TypeError, ValueError):
        return False
    return True


def expiry_of(certificate: Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def is_current(certificate: Certificate) -> bool:
    return certificate.not_valid_before_utc.timestamp() <= time.time() < expiry_of(certificate)


def hosts_of(certificate: Certificate) -> list[str]:
    """Return the host names and addresses of a certificate."""
    x509 = later.cryptography.x509
    return [
        str(name.value)
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value
        if isinstance(name, (x509.DNSName, x509.IPAddress))
    ]


# ----------------------------------------------------------------------------------- other nodes
def hosts_in(certificate: PeerCertificate) -> Iterator[str]:
    """Yield the host names and addresses of a certificate returned by `getpeercert`."""
    yield from (
        value
        for kind, value in certificate.get("subjectAltName", ())
        if kind in ("DNS", "IP Address")
    )


def is_for(certificate: PeerCertificate, host: str) -> bool:
    """Return whether a certificate returned by `getpeercert` covers the host."""
    return covers(hosts_in(certificate), host)


def covers(hosts: Iterable[str], host: str) -> bool:
    """Return whether one of a certificate's hosts matches. A leading * matches one label."""
    wanted = {host.lower(), "*" + host[host.find(".") :].lower() if "." in host else ""}
    with suppress(ValueError):
        wanted = {str(ip_address(host))}
    return any(normalize_host(known) in wanted for known in hosts)


def normalize_host(known: str) -> str:
    with suppress(ValueError):
        return str(ip_address(known))
    return known.lower()


def identity_of(config: Config) -> Identity | None:
    """Load the node's TLS identity, or return None if TLS is off."""
    settings, cluster = config.tls, config.cluster
    if not settings.certificate:
        return None
    host = split_address(cluster.me.address)[0]
    identity = Identity(
        settings,
        host if cluster.peers else "",
        dict.fromkeys((host, config.http.host, *config.http.names)),
    )
    for key in {
        settings.key or settings.certificate,
        settings.peer_key or settings.peer_certificate,
    } - {""}:
        if os.stat(key).st_mode & 0o004:
            log.warning(
                "the private key in %s is readable by every user of this machine; run chmod o-r %s",
                key,
                key,
            )
    return identity
