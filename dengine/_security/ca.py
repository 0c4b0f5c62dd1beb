"""A private certificate authority (CA) that issues certificates for nodes and clients.

Existing files are overwritten only on request. Certificates are loaded and used in tls.py.
"""

from __future__ import annotations

import datetime
import os
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dengine._security.tls import covers, hosts_of, is_issued_by
from dengine._system.pem import read_pem
from dengine._system.unpatched import open
from dengine.errors import ConfigError

ADVICE = "choose another directory"
AUTHORITY = "ca"
DAY = datetime.timedelta(days=1)
AUTHORITY_DAYS = 3650
# A certificate is due for renewal this long before it expires, which is before nodes warn.
RENEW_DAYS = 30
LOOPBACK = ("localhost", "127.0.0.1", "::1")  # included in every node certificate


class CertSpec(NamedTuple):
    """A certificate to issue. Clients have no hosts. Only a `peer` may connect to other nodes."""

    name: str
    hosts: tuple[str, ...] = ()
    peer: bool = True


class Signer(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def write_certificates(
    directory: Path, specs: list[CertSpec], days: int, *, force: bool = False
) -> list[Path]:
    """Write the certificates and return their paths. On ConfigError, no file has been written."""
    taken = [path for each in specs for path in files(directory, each.name) if path.exists()]
    if taken and not force:
        raise ConfigError(
            f"{taken[0]} exists: nothing was written; choose another directory, "
            "or use --force to replace it"
        )
    texts = issue(directory, specs, days)
    directory.mkdir(mode=0o755, parents=True, exist_ok=True)
    for name, text in texts.items():
        write_file(directory / name, text.encode(), 0o600 if name.endswith(".key") else 0o644)
    return [directory / name for name in texts]


def issue(directory: Path, specs: list[CertSpec], days: int) -> dict[str, str]:
    """Return the PEM texts by file name, including a new CA if there is none. Writes no files."""
    texts: dict[str, str] = {}
    signer = authority(directory, texts)
    for each in specs:
        key = ec.generate_private_key(ec.SECP256R1())
        texts |= encoded(each.name, sign_certificate(each, key, signer, days), key)
    return texts


def is_usable(directory: Path, spec: CertSpec) -> bool:
    """Return whether the certificate exists with its key, has not expired, covers the hosts and
    was issued by the directory's CA."""
    path, key_path = files(directory, spec.name)
    try:
        own = x509.load_pem_x509_certificate(read_pem(path, ADVICE))
        key = serialization.load_pem_private_key(read_pem(key_path, ADVICE), None)
        issuers = x509.load_pem_x509_certificates(
            read_pem(certificate_file(directory, AUTHORITY), ADVICE)
        )
        hosts = own.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ConfigError, TypeError, ValueError, x509.ExtensionNotFound):
        return False
    return (
        own.public_key() == key.public_key()
        and now() < own.not_valid_after_utc
        and all(host(each) in hosts for each in spec.hosts)
        and any(is_issued_by(own, issuer) for issuer in issuers)
    )


def existing(directory: Path, name: str) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificate(read_pem(certificate_file(directory, name), ADVICE))
    except (ConfigError, ValueError):
        return None


def is_due(directory: Path, name: str) -> bool:
    """Return whether the certificate exists, and expires soon or has expired."""
    found = existing(directory, name)
    return found is not None and found.not_valid_after_utc < now() + RENEW_DAYS * DAY


def with_existing_hosts(directory: Path, spec: CertSpec) -> CertSpec:
    """Add the hosts of the certificate that `spec` would replace."""
    found = existing(directory, spec.name)
    return spec if found is None else spec._replace(hosts=(*spec.hosts, *hosts_of(found)))


def renewal(directory: Path, spec: CertSpec) -> CertSpec:
    """Keep the existing certificate's hosts, and never turn a client or proxy into a node."""
    found = existing(directory, spec.name)
    for extension in found.extensions if found else ():
        if isinstance(extension.value, x509.ExtendedKeyUsage):
            if ExtendedKeyUsageOID.SERVER_AUTH not in extension.value:
                return CertSpec(spec.name)
            if ExtendedKeyUsageOID.CLIENT_AUTH not in extension.value:
                spec = spec._replace(peer=False)
    return with_existing_hosts(directory, spec)


def warnings_for(directory: Path, specs: list[CertSpec]) -> list[str]:
    """Return what the operator must know about issuing these. Call it before writing them."""
    found = []
    for spec in specs:
        hosts = spec.hosts + LOOPBACK if spec.hosts else ()
        kept = [str(host(each).value) for each in hosts]
        if lost := [
            each
            for each in with_existing_hosts(directory, CertSpec(spec.name)).hosts
            if not covers(kept, each)
        ]:
            found.append(
                f"{certificate_file(directory, spec.name)} is no longer valid for "
                f"{', '.join(lost)}; if that is a mistake, issue it again with all hosts"
            )
    others = {path.stem for path in directory.glob("*.crt")} - {AUTHORITY, *(s.name for s in specs)}
    if due := sorted(name for name in others if is_due(directory, name)):
        found.append(
            f"these certificates in {directory} also expire within {RENEW_DAYS} days: "
            f"{', '.join(due)}; renew those that are in use, since nodes watch only their own"
        )
    if is_due(directory, AUTHORITY):
        found.append(
            f"the CA in {certificate_file(directory, AUTHORITY)} expires within {RENEW_DAYS} "
            "days, and all certificates with it; create a new CA in another directory"
        )
    return found


def certificate_file(directory: Path, name: str) -> Path:
    return directory / f"{name}.crt"


def files(directory: Path, name: str) -> tuple[Path, Path]:
    return certificate_file(directory, name), directory / f"{name}.key"


def authority(directory: Path, texts: dict[str, str]) -> Signer:
    """Load the directory's CA, or create one and add its files to `texts`."""
    path, key_path = files(directory, AUTHORITY)
    if path.exists() != key_path.exists():
        missing = key_path if path.exists() else path
        raise ConfigError(
            f"{missing} is missing: nothing was written; restore it to sign more "
            "certificates with this CA, or choose another directory"
        )
    if path.exists():
        pem, key_pem = (read_pem(file, ADVICE) for file in (path, key_path))
        try:
            loaded = serialization.load_pem_private_key(key_pem, None)
            assert isinstance(loaded, ec.EllipticCurvePrivateKey)
            signer = Signer(x509.load_pem_x509_certificate(pem), loaded)
        except (AssertionError, TypeError, ValueError) as error:
            raise ConfigError(
                f"{path} and {key_path} are not a CA created by `dengine "
                f"certificates` ({error}): nothing was written; choose another "
                "directory"
            ) from None
        if signer.certificate.public_key() != loaded.public_key():
            raise ConfigError(
                f"{key_path} is not the key of {path}: nothing was written; restore "
                "the matching key, or choose another directory"
            )
        if signer.certificate.not_valid_after_utc < now():
            raise ConfigError(
                f"{path} has expired: nothing was written; choose another directory "
                "to create a new CA"
            )
        return signer
    key = ec.generate_private_key(ec.SECP256R1())
    name = common_name("dengine authority")
    certificate = (
        new_builder(name, name, key.public_key(), AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage(signs=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    texts |= encoded(AUTHORITY, certificate, key)
    return Signer(certificate, key)


def sign_certificate(
    spec: CertSpec, key: ec.EllipticCurvePrivateKey, signer: Signer, days: int
) -> x509.Certificate:
    builder = new_builder(
        common_name(spec.name), signer.certificate.subject, key.public_key(), days
    )
    purposes = []
    if spec.hosts:
        purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
    if spec.peer or not spec.hosts:
        purposes.append(ExtendedKeyUsageOID.CLIENT_AUTH)
    builder = (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), True)
        .add_extension(usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.key.public_key()),
            critical=False,
        )
    )
    if spec.hosts:
        builder = builder.add_extension(
            x509.SubjectAlternativeName(
                [host(each) for each in dict.fromkeys(spec.hosts + LOOPBACK)]
            ),
            critical=False,
        )
    return builder.sign(signer.key, hashes.SHA256())


def new_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: int
) -> x509.CertificateBuilder:
    """Start a certificate that is valid from yesterday, to allow for clock skew."""
    today = now()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(today - DAY)
        .not_valid_after(today + days * DAY)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def host(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text.removesuffix("."))


def usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def encoded(
    name: str, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> dict[str, str]:
    """Return both PEM texts, key first, so that a node that sees the certificate finds its key."""
    pem = serialization.Encoding.PEM
    return {
        f"{name}.key": key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ).decode(),
        f"{name}.crt": certificate.public_bytes(pem).decode(),
    }


def write_file(path: Path, data: bytes, mode: int) -> None:
    new = path.with_name(f"{path.name}.new")
    new.unlink(missing_ok=True)
    fd = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    with open(fd, "wb") as file:
        file.write(data)
    new.replace(path)
