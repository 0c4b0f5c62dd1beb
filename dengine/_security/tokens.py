"""Tokens: who may ask the nodes over HTTP, and for what.

Decides what a token looks like, what the nodes keep of it, and whom a request is from. The nodes
keep a hash only, and the cluster has it as replicated state, so a token that is revoked is worth
nothing on any node that hears its leader. A token may belong to the owner of a certificate instead,
who then needs no secret.
"""
from __future__ import annotations

import hashlib
import hmac
import os
import re
import secrets
import time
from base64 import b64decode, b64encode, urlsafe_b64encode
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import lru_cache

import msgspec

from dengine._core.http.access import Holder, Right
from dengine._model.names import ADMIN_TOKEN_FILE
from dengine.errors import RequestError

NAME = re.compile("[A-Za-z0-9_-]{1,64}")
TOKEN = re.compile(rf"({NAME.pattern})\.[A-Za-z0-9_-]{{36}}")
RIGHTS = {"read": Right.READ, "write": Right.WRITE, "watch": Right.WATCH, "admin": Right.ADMIN,
          "backup": Right.BACKUP}
SECRET_BYTES = 24
CHECK_BYTES = 3  # of the secret, by which one that was cut off or mistyped is recognised
MOST = 10_000  # tokens of a cluster
OWN = "local"  # the name of the token that each node makes for its operator
NOBODY = Holder("", 0, ())
OPERATOR = Holder(OWN, Right.ADMIN, (b"",))


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the nodes know of a token."""

    rights: tuple[str, ...] = ()
    prefixes: tuple[bytes, ...] = ()  # of the keys that they are for; none: all keys
    hash: bytes = b""  # of the whole token; empty: it has no secret
    certificate: str = ""  # a name in the certificate of its owner
    made: int = 0  # by the clock of the node that made it, as time.time()

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


def record_of(rights: Collection[str], prefixes: Collection[bytes], token: str = "",
              certificate: str = "") -> Record:
    """Raises RequestError."""
    for right in rights:
        if right not in RIGHTS:
            raise RequestError(f"{right!r} is no right: nothing was changed; use some of "
                               f"{', '.join(RIGHTS)}")
    if b"" in prefixes:
        raise RequestError("a prefix is empty, and would stand for all keys: nothing was changed; "
                           "leave it out if that is meant")
    for right in ("admin", "backup"):
        if right in rights and prefixes:
            raise RequestError(f"the right {right} is for all keys, and has no prefix: nothing was "
                               "changed; leave one of them out")
    return Record(rights=tuple(name for name in RIGHTS if name in rights),
                  prefixes=tuple(sorted({*prefixes})), hash=hashed(token) if token else b"",
                  certificate=certificate, made=int(time.time()))


# ---------------------------------------------------------------------------------------- secrets
def check_name(name: str) -> str:
    """Raises RequestError."""
    if not NAME.fullmatch(name):
        head, dot, _ = name.partition(".")  # a secret may follow the dot
        raise RequestError(f"{head + '.…' * len(dot)!r} is no name of a token: nothing was "
                           "changed; use 1 to 64 letters, digits, - and _")
    return name


def redacted(text: str) -> str:
    """Returns the text without the secrets of tokens, and without the passwords of URLs."""
    text = re.sub(r"://[^/\s]+@", "://…@", text)
    return TOKEN.sub(lambda found: found[0] if fault_in(found[0]) else f"{found[1]}.…", text)


def new_token(name: str) -> str:
    """NAME.SECRET, all of it letters, digits, - and _."""
    secret = secrets.token_bytes(SECRET_BYTES)
    return f"{name}.{urlsafe_b64encode(secret + check_of(name, secret)).decode()}"


def check_of(name: str, secret: bytes) -> bytes:
    return hashlib.sha256(name.encode() + b"." + secret).digest()[:CHECK_BYTES]


def hashed(token: str) -> bytes:
    """It is random and long, so a fast hash is as good as a slow one."""
    return hashlib.sha256(token.encode()).digest()


def fault_in(token: str) -> str:
    """What happened to it on its way here; "": it is as it was made."""
    name, dot, secret = token.partition(".")
    if not dot or not NAME.fullmatch(name):
        return "what was sent is no token of dengine, which looks like NAME.SECRET"
    try:
        data = b64decode(secret, b"-_", validate=True)
    except ValueError:
        data = b""
    whole = data[:SECRET_BYTES], data[SECRET_BYTES:]
    if len(data) != SECRET_BYTES + CHECK_BYTES or check_of(name, whole[0]) != whole[1]:
        return f"the token {name} is not complete, or was changed when it was copied"
    return ""


def own_token(directory: str) -> bytes:
    """Makes the token of the node's operator, and gives its hash. It has all rights, on this node
    only, and is for whoever may read the directory: he has the data anyway. So the first token can
    be made, and one that was lost replaced."""
    token = new_token(OWN)
    path = os.path.join(directory, ADMIN_TOKEN_FILE)
    with suppress(FileNotFoundError):
        os.unlink(path)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with open(fd, "w") as file:
        file.write(f"{token}\n")
    return hashed(token)


# ------------------------------------------------------------------------------------------- asking
def token_in(authorization: bytes) -> str:
    """What the header Authorization says: `Bearer TOKEN`, `Basic` with the name and the secret, or
    with the whole token as the password, or, as clients of etcd do, the token alone."""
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


def holder_of(records: Mapping[bytes, bytes], authorization: bytes | None,
              certificate: tuple[str, ...]) -> Holder:
    """Who asks: NOBODY, if the nodes do not know him. A token counts more than a certificate."""
    if authorization is not None:
        token = token_in(authorization)
        name = token.partition(".")[0]
        found = records.get(name.encode())
        if found is None or not hmac.compare_digest(decoded(found).hash, hashed(token)):
            return NOBODY
        return holder(name, found)
    for each in certificate:
        if (owner := owners(records).get(each)) is not None:
            return holder(owner, records[owner.encode()])
    return NOBODY


_owners: tuple[Mapping[bytes, bytes], dict[str, str]] = {}, {}


def owners(records: Mapping[bytes, bytes]) -> dict[str, str]:
    """The name of the token for each certificate. Another dict after each change of the tokens.

    Of several tokens for one certificate, which version 0.2 allowed, the last name counts: so all
    nodes agree, in whichever order they learned of them.
    """
    global _owners
    if _owners[0] is not records:
        _owners = records, {said.certificate: name.decode() for name in sorted(records)
                            if (said := decoded(records[name])).certificate}
    return _owners[1]


@lru_cache(MOST)
def decoded(record: bytes) -> Record:
    """One that this version cannot read gives nothing."""
    try:
        return msgspec.json.decode(record, type=Record)
    except (msgspec.MsgspecError, ValueError):
        return Record()


@lru_cache(MOST)
def holder(name: str, record: bytes) -> Holder:
    said = decoded(record)
    rights = 0
    for right in said.rights:
        rights |= RIGHTS.get(right, 0)  # that of a later version gives nothing here
    return Holder(name, rights, said.prefixes or (b"",))


def shown(name: str, record: bytes) -> dict[str, object]:
    """What may be said of a token."""
    said = decoded(record)
    return {"name": name, "rights": said.rights,
            "prefixes": [prefix.decode("utf-8", "backslashreplace") for prefix in said.prefixes],
            "prefixes_base64": [b64encode(prefix).decode() for prefix in said.prefixes],
            "certificate": said.certificate, "made": said.made}
