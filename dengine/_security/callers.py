"""Authentication: finds the caller of a request from its token or its client certificate."""

from __future__ import annotations

import hmac
from base64 import b64decode
from collections.abc import Mapping
from functools import lru_cache

from dengine._core.http.access import UNRESTRICTED, Caller, Permission
from dengine._security.tokens import (
    MAX_TOKENS,
    OPERATOR_NAME,
    PERMISSIONS,
    decode_record,
    hashed,
    is_marker,
    owners,
)

ANONYMOUS = Caller("", ())
# This is the caller of a certificate that needs a token, if this node knows of none for it.
UNKNOWN_CERTIFICATE = Caller("", ())
OPERATOR = Caller(OPERATOR_NAME, ((Permission.ADMIN, b""),))


def is_known(caller: Caller) -> bool:
    return bool(caller.name) or caller is UNRESTRICTED


def parse_authorization(authorization: bytes) -> str:
    """Extract the token from an Authorization header. Accepts `Bearer TOKEN`, `Basic` with either
    NAME:SECRET or the whole token as the password, and the bare token that etcd clients send."""
    text = authorization.decode("latin-1").strip()
    scheme, _, rest = text.partition(" ")
    if scheme.lower() == "bearer":
        return rest.strip()
    if scheme.lower() != "basic":
        return text
    try:
        name, _, secret = b64decode(rest.strip(), validate=True).decode().partition(":")
    except ValueError:
        return ""
    return secret if "." in secret else f"{name}.{secret}"


def find_caller(
    records: Mapping[bytes, bytes], authorization: bytes | None, certificate: tuple[str, ...]
) -> Caller:
    """Return the caller, UNKNOWN_CERTIFICATE if its certificate's token was revoked, or ANONYMOUS.

    A token takes precedence over a certificate.
    """
    if authorization is not None:
        token = parse_authorization(authorization)
        name = token.partition(".")[0]
        found = records.get(name.encode())
        if found is None or not hmac.compare_digest(decode_record(found).hash, hashed(token)):
            return ANONYMOUS
        return caller_from_record(name, found)
    for each in certificate:
        if (owner := owners(records).get(each)) is not None:
            if is_marker(owner):
                # The search stops here, since a token for the certificate's next name might permit
                # more.
                return UNKNOWN_CERTIFICATE
            return caller_from_record(owner, records[owner.encode()])
    return ANONYMOUS


@lru_cache(MAX_TOKENS)
def caller_from_record(name: str, record: bytes) -> Caller:
    fields = decode_record(record)
    grants = (
        (Permission[permission.upper()].value, prefix)
        for grant in (fields, *fields.allow)
        for permission in grant.rights
        if permission in PERMISSIONS  # ignore permissions added by later versions
        for prefix in grant.prefixes or (b"",)
    )
    return Caller(name, tuple(grants))
