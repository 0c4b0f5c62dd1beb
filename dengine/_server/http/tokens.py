"""/admin/tokens: create, update, list and revoke tokens through any node's health port.

Nodes never store a token's secret. A client may send only the hash, as `dengine token` does, so
that they never see it either.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import msgspec

from dengine._core.calls import tokens
from dengine._core.calls.engine import rise
from dengine._core.node.status import level
from dengine._security.tokens import (
    MOST,
    OWN,
    Record,
    check_name,
    decoded,
    new_token,
    owners,
    record_of,
    shown,
)
from dengine._server.http.handler import Answer, Request, as_json, refusal, with_problems
from dengine.errors import RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Gate
    from dengine._server.http.routes import Table

PATH = "/admin/tokens"
HASH_BYTES = 32
NEW_LEVEL = 3  # cluster version with the backup permission and compare-and-swap of records
ATTEMPTS = 8  # for an update that races with others
EXAMPLE = '{"rights": ["read"], "prefixes": ["app/"]}'


class Said(msgspec.Struct, forbid_unknown_fields=True):
    """The request body for creating or updating a token."""

    rights: tuple[str, ...] = ()
    prefixes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    prefixes_base64: tuple[bytes, ...] = ()
    hash: str = ""  # hexadecimal digits
    certificate: str = ""
    made: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)] = 0


class Tokens:
    """Handlers for /admin/tokens."""

    def __init__(self, gate: Gate) -> None:
        self.gate = gate

    def routes(self) -> Table:
        table = {PATH: {"GET": self.all},
                 f"{PATH}/": {"PUT": self.create, "POST": self.change, "DELETE": self.revoke}}
        return {path: {method: with_problems(handler, "bad_token")
                       for method, handler in methods.items()} for path, methods in table.items()}

    async def all(self, request: Request) -> Answer:
        request.parameters()
        await self.gate.pin(consistency="linearizable")
        return as_json({"tokens": [shown(name.decode(), record)
                                   for name, record in sorted(self.records.items())]})

    @property
    def records(self) -> dict[bytes, bytes]:
        return tokens.records(self.gate.turn)

    async def create(self, request: Request) -> Answer:
        """Create a token. Unless a hash or certificate is given, generate it and return it once."""
        name = name_in(request)
        said = read(request)
        token = "" if said.hash or said.certificate else new_token(name)
        record = wanted(said, token)
        if len(self.records) >= MOST:
            raise RequestError(f"the limit of {MOST} tokens is reached; revoke some first")
        if record.certificate:
            await self.gate.pin(consistency="linearizable")
        if taken := self.other_owner(name, record.certificate):
            return taken
        await self.prepare(record)
        if await tokens.make(self.gate, name.encode(), record.encode()):
            return refusal(f"The token {name} already exists. Choose another name, or revoke it "
                           "first.", "token_exists", 409)
        return as_json({**shown(name, record.encode()), **({"token": token} if token else {})})

    async def change(self, request: Request) -> Answer:
        """Replace a token's permissions. Keep its secret, and its prefixes unless given."""
        name = name_in(request)
        said = read(request)
        for _ in range(ATTEMPTS):
            await self.gate.pin(consistency="linearizable")
            before = self.records.get(name.encode())
            if before is None:
                return missing(name)
            old = decoded(before)
            if said.certificate != old.certificate and (
                    taken := self.other_owner(name, said.certificate)):
                return taken
            record = msgspec.structs.replace(
                wanted(said, "", () if "admin" in said.rights else old.prefixes), hash=old.hash,
                made=old.made, certificate=said.certificate or old.certificate)
            await self.prepare(record)
            if level(self.gate.turn) >= NEW_LEVEL:
                failed = await tokens.swap(self.gate, name.encode(), before, record.encode())
            else:
                failed = await tokens.replace(self.gate, name.encode(), record.encode())
            if not failed:
                return as_json(shown(name, record.encode()))
        return refusal(f"The token {name} kept being modified concurrently. Nothing was changed. "
                       "Try again.", "token_changed", 409)

    def other_owner(self, name: str, certificate: str) -> Answer | None:
        """Return an error response if the certificate is bound to another token."""
        owner = owners(self.records).get(certificate, name)
        return None if owner == name else refusal(
            f"The certificate {certificate} is already bound to the token {owner}. Update or "
            "revoke that token.", "token_exists", 409)

    async def prepare(self, record: Record) -> None:
        """Raise the cluster version if older nodes would not honor the record."""
        if "backup" in record.rights and level(self.gate.turn) < NEW_LEVEL:
            await rise(self.gate)

    async def revoke(self, request: Request) -> Answer:
        name = name_in(request)
        if await tokens.replace(self.gate, name.encode(), b""):
            return missing(name)
        return as_json({"revoked": name})


def missing(name: str) -> Answer:
    return refusal(f"There is no token {name}.", "token_not_found", 404)


def name_in(request: Request) -> str:
    request.parameters()
    name = request.path.removeprefix(f"{PATH}/")
    if name == OWN:
        raise RequestError(f"the name {name} is reserved for the admin.token in each node's data "
                           "directory; choose another")
    return check_name(name)


def read(request: Request) -> Said:
    """Parse the request body, or raise RequestError."""
    try:
        return msgspec.json.decode(request.body or b"{}", type=Said)
    except ValueError as error:  # includes msgspec errors
        raise RequestError(f"invalid body: {str(error).replace('`', '')}; send an object such as "
                           f"{EXAMPLE}") from None


def wanted(said: Said, token: str, kept: tuple[bytes, ...] = ()) -> Record:
    """Build the record, or raise RequestError. `kept` are the prefixes to use if none are given."""
    try:
        hash = bytes.fromhex(said.hash)
    except ValueError:
        hash = b"?"
    if len(hash) not in (0, HASH_BYTES):
        raise RequestError(f"hash must be the token's SHA-256 as {2 * HASH_BYTES} hexadecimal "
                           "digits")
    prefixes = said.prefixes_base64 or kept
    if said.prefixes is not msgspec.UNSET:
        prefixes = (*(text.encode() for text in said.prefixes), *said.prefixes_base64)
    record = record_of(said.rights, prefixes, token, said.certificate)
    return msgspec.structs.replace(record, hash=hash or record.hash,
                                   made=said.made or record.made)
