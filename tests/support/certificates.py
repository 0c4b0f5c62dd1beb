"""Creates certificate authorities like those of a third party."""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dengine._security import ca
from dengine._security.ca import Signer


def new_ca(name: str, days: float, issuer: Signer | None = None) -> Signer:
    key, subject = ec.generate_private_key(ec.SECP256R1()), ca.common_name(name)
    builder = ca.new_builder(
        subject, issuer.certificate.subject if issuer else subject, key.public_key(), days
    )
    return Signer(
        builder.add_extension(x509.BasicConstraints(True, None), True)
        .add_extension(ca.usage(signs=True), True)
        .sign(issuer.key if issuer else key, hashes.SHA256()),
        key,
    )


def pem(*signers: Signer) -> bytes:
    return b"".join(each.certificate.public_bytes(serialization.Encoding.PEM) for each in signers)
