"""Access tokens: their format and their stored records. callers.py authenticates requests.

Nodes store only a hash of each token. The records are replicated state, so a revocation takes
effect on every node that is in contact with its leader. A token may be bound to a client
certificate instead of having a secret.

Where tokens are not required, a certificate that never had one is unrestricted. So each certificate
that gets a token also gets a *marker*, a record that outlives the token and grants nothing.

Tokens are not part of the configuration, so that even a node that was down learns of a revocation.
The operator's token is a file in the data directory, since anyone who can read that can already
read all data.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import time
from base64 import b64decode, b64encode, urlsafe_b64encode
from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING

import msgspec

from dengine._model.names import ADMIN_TOKEN_FILE
from dengine._system.unpatched import open
from dengine.errors import RequestError, StorageError

if TYPE_CHECKING:
    from dengine._system.files import Files

NAME = re.compile("[A-Za-z0-9_-]{1,64}")
TOKEN = re.compile(rf"({NAME.pattern})\.[A-Za-z0-9_-]{{36}}")
PERMISSIONS = ("read", "write", "watch", "admin", "backup")
SECRET_BYTES = 24
CHECK_BYTES = 3  # checksum that detects a truncated or mistyped token
MAX_TOKENS = 10_000  # per cluster
OPERATOR_NAME = "local"  # name of the admin token that each node creates for its operator
OPERATOR_START = rf"{OPERATOR_NAME}\.".encode()  # matches the start of that token's file
# This is the start of a marker's name. Release 0.10 takes a marker for a token without permissions.
# The hyphen sorts first, so in that release the certificate's real token wins as long as it exists.
MARKER = "-certificate-"


class Grant(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Permissions on some keys. The field names are part of the replicated format."""

    rights: tuple[str, ...] = ()
    prefixes: tuple[bytes, ...] = ()  # key prefixes that the rights apply to; empty for all keys


class Record(Grant, frozen=True, kw_only=True, omit_defaults=True):
    """The stored form of a token.

    One with `allow` has no `rights`, so release 0.9 grants it nothing. Its `prefixes` are those of
    all its grants, so that changing only its rights never extends them to other keys.
    """

    hash: bytes = b""  # of the whole token; empty if it has no secret
    certificate: str = ""  # a name in the owner's client certificate
    made: int = 0  # creation time as Unix time, by the creating node's clock
    allow: tuple[Grant, ...] = ()  # for permissions that differ by prefix

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


def new_grant(rights: Collection[str], prefixes: Collection[bytes]) -> Grant:
    """Raise RequestError for invalid permissions or prefixes."""
    for permission in rights:
        if permission not in PERMISSIONS:
            raise RequestError(
                f"unknown permission {permission!r}; choose from {', '.join(PERMISSIONS)}"
            )
    if b"" in prefixes:
        raise RequestError(
            "a prefix is empty and would match all keys; omit it if that is intended"
        )
    for permission in ("admin", "backup"):
        if permission in rights and prefixes:
            raise RequestError(
                f"the {permission} permission applies to all keys and cannot be "
                "combined with a prefix"
            )
    known = tuple(name for name in PERMISSIONS if name in rights)
    return Grant(rights=known, prefixes=tuple(sorted({*prefixes})))


def new_record(
    rights: Collection[str],
    prefixes: Collection[bytes],
    token: str = "",
    certificate: str = "",
    allow: tuple[Grant, ...] = (),
) -> Record:
    """Build a record. With `allow`, there must be no `rights`."""
    if allow:
        is_limited = all(each.prefixes for each in allow)
        prefixes = [prefix for each in allow for prefix in each.prefixes] if is_limited else ()
    grant = new_grant(rights, prefixes)
    return Record(
        rights=grant.rights,
        prefixes=grant.prefixes,
        allow=allow,
        hash=hashed(token) if token else b"",
        certificate=certificate,
        made=int(time.time()),
    )


# ---------------------------------------------------------------------------------------- secrets
def check_name(name: str) -> str:
    """Return the name if it is a valid token name, else raise RequestError."""
    if not NAME.fullmatch(name):
        head, dot, _ = name.partition(".")  # a secret may follow the dot
        shown = f"{head}.…" if dot else head
        raise RequestError(f"invalid token name {shown!r}; use 1 to 64 letters, digits, - and _")
    return name


def redacted(text: str) -> str:
    """Return the text with token secrets and URL credentials removed."""
    text = re.sub(r"://[^/\s]+@", "://…@", text)
    return TOKEN.sub(lambda found: found[0] if token_error(found[0]) else f"{found[1]}.…", text)


def new_token(name: str) -> str:
    """Return a random token NAME.SECRET. Both parts consist of letters, digits, - and _."""
    secret = secrets.token_bytes(SECRET_BYTES)
    return f"{name}.{urlsafe_b64encode(secret + checksum(name, secret)).decode()}"


def checksum(name: str, secret: bytes) -> bytes:
    return hashlib.sha256(name.encode() + b"." + secret).digest()[:CHECK_BYTES]


def hashed(token: str) -> bytes:
    """Return the token's SHA-256. Tokens are long and random, so a fast hash is sufficient."""
    return hashlib.sha256(token.encode()).digest()


def token_error(token: str) -> str:
    """Return a message if the token is malformed or fails its checksum, else ""."""
    name, dot, secret = token.partition(".")
    if not dot or not NAME.fullmatch(name):
        return "malformed token: expected NAME.SECRET"
    try:
        data = b64decode(secret, b"-_", validate=True)
    except ValueError:
        data = b""
    random_part, check = data[:SECRET_BYTES], data[SECRET_BYTES:]
    if len(data) != SECRET_BYTES + CHECK_BYTES or checksum(name, random_part) != check:
        return f"the token {name} is incomplete or was copied incorrectly"
    return ""


def has_operator_token(files: Files) -> bool:
    """Return whether an earlier start has left an operator token in the data directory."""
    exists = files.stat(ADMIN_TOKEN_FILE) is not None
    return exists and not files.is_foreign(ADMIN_TOKEN_FILE, OPERATOR_START)


def create_operator_token(files: Files) -> bytes:
    """Write a new operator token to the data directory and return its hash.

    The token has all permissions, on this node only. Anyone who can read it can already read the
    data. It is used to create the first token or to replace a lost one.
    """
    token = new_token(OPERATOR_NAME)
    if files.is_foreign(ADMIN_TOKEN_FILE, OPERATOR_START):
        raise StorageError(
            f"{files.path}/{ADMIN_TOKEN_FILE} was not created by this node, which "
            "needs that name for its own token; move the file away"
        )
    files.remove(ADMIN_TOKEN_FILE)
    with open(ADMIN_TOKEN_FILE, "x", opener=files.open) as file:
        file.write(f"{token}\n")
    return hashed(token)


# ------------------------------------------------------------------------------------------ records
def marker_for(certificate: str) -> tuple[bytes, bytes]:
    """Return the name and the record of a certificate's marker."""
    name = f"{MARKER}{hashed(certificate)[:16].hex()}"
    return name.encode(), Record(certificate=certificate).encode()


def is_marker(name: str) -> bool:
    return name.startswith(MARKER)


_owners: tuple[Mapping[bytes, bytes], dict[str, str]] = {}, {}


def owners(records: Mapping[bytes, bytes]) -> dict[str, str]:
    """Map certificate names to the names of their tokens, or of their markers if those are revoked.
    Cached until `records` is replaced.

    Version 0.2 allowed several tokens per certificate. The last name in sort order wins, so that
    all nodes agree regardless of the order in which they learned of the tokens.
    """
    global _owners
    cached_for, found = _owners
    if cached_for is not records:
        found = {
            fields.certificate: name
            for name in sorted(map(bytes.decode, records), key=lambda n: (not is_marker(n), n))
            if (fields := decode_record(records[name.encode()])).certificate
        }
        _owners = records, found
    return found


@lru_cache(MAX_TOKENS)
def decode_record(record: bytes) -> Record:
    """Decode a record. One that this version cannot read grants no permissions."""
    try:
        return msgspec.json.decode(record, type=Record)
    except (msgspec.MsgspecError, ValueError):
        return Record()


def public_fields(name: str, record: bytes) -> dict[str, object]:
    """Return the fields of a token that may be shown, which exclude its hash."""
    fields = decode_record(record)
    return {
        "name": name,
        **grant_fields(fields),
        "allow": [*map(grant_fields, fields.allow)],
        "certificate": fields.certificate,
        "made": fields.made,
    }


def grant_fields(grant: Grant) -> dict[str, object]:
    return {
        "rights": grant.rights,
        "prefixes": [prefix.decode("utf-8", "backslashreplace") for prefix in grant.prefixes],
        "prefixes_base64": [b64encode(prefix).decode() for prefix in grant.prefixes],
    }
