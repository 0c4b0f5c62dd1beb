"""/admin/tokens: to make, change, see and revoke tokens, on the health port of any node.

It decides what the JSON says. The secret of a token is known to whoever made it, and to no node: a
program may send the hash only, as `dengine token` does.
"""
from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any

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
from dengine._server.http.handler import Answer, Request, as_json, refusal, refused
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Gate
    from dengine._server.http.routes import Table

PATH = "/admin/tokens"
HASH_BYTES = 32
NEW_LEVEL = 3  # has the right backup, and changes that compare the record which they replace
ATTEMPTS = 8  # of a change that others overtake
EXAMPLE = '{"rights": ["read"], "prefixes": ["app/"]}'


class Said(msgspec.Struct, forbid_unknown_fields=True):
    """What a request may say of a token."""

    rights: tuple[str, ...] = ()
    prefixes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    prefixes_base64: tuple[bytes, ...] = ()
    hash: str = ""  # hexadecimal digits
    certificate: str = ""
    made: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)] = 0


class Tokens:
    """The handlers. `gate` has the writes of the node."""

    def __init__(self, gate: Gate) -> None:
        self.gate = gate

    def routes(self) -> Table:
        return {PATH: {"GET": answered(self.all)},
                f"{PATH}/": {"PUT": answered(self.make), "POST": answered(self.change),
                             "DELETE": answered(self.revoke)}}

    async def all(self, request: Request) -> Answer:
        request.parameters()
        await self.gate.pin(consistency="linearizable")
        return as_json({"tokens": [shown(name.decode(), record)
                                   for name, record in sorted(self.records.items())]})

    @property
    def records(self) -> dict[bytes, bytes]:
        return tokens.records(self.gate.driver)

    async def make(self, request: Request) -> Answer:
        """Without a hash and without a certificate the answer has the new token, once."""
        name = name_in(request)
        said = read(request)
        token = "" if said.hash or said.certificate else new_token(name)
        record = wanted(said, token)
        if len(self.records) >= MOST:
            raise RequestError(f"there are {MOST} tokens: nothing was changed; revoke some")
        if record.certificate:
            await self.gate.pin(consistency="linearizable")
        if taken := self.other_owner(name, record.certificate):
            return taken
        await self.prepare(record)
        if await tokens.make(self.gate, name.encode(), record.encode()):
            return refusal(f"There is a token {name} already. Nothing was changed. Choose another "
                           "name, or revoke that one.", "token_exists", 409)
        return as_json({**shown(name, record.encode()), **({"token": token} if token else {})})

    async def change(self, request: Request) -> Answer:
        """Sets its rights. The secret stays, and so do the prefixes unless others are given."""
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
            if level(self.gate.driver) >= NEW_LEVEL:
                failed = await tokens.swap(self.gate, name.encode(), before, record.encode())
            else:
                failed = await tokens.replace(self.gate, name.encode(), record.encode())
            if not failed:
                return as_json(shown(name, record.encode()))
        return refusal(f"Others keep changing the token {name}. Nothing was changed. Try again.",
                       "token_changed", 409)

    def other_owner(self, name: str, certificate: str) -> Answer | None:
        """Returns the refusal if the certificate belongs to another token."""
        owner = owners(self.records).get(certificate, name)
        return None if owner == name else refusal(
            f"The certificate {certificate} has the token {owner} already. Nothing was changed. "
            "Change that token, or revoke it.", "token_exists", 409)

    async def prepare(self, record: Record) -> None:
        """Raises the cluster level if nodes of an older version would not honour the record."""
        if "backup" in record.rights and level(self.gate.driver) < NEW_LEVEL:
            await rise(self.gate)

    async def revoke(self, request: Request) -> Answer:
        name = name_in(request)
        if await tokens.replace(self.gate, name.encode(), b""):
            return missing(name)
        return as_json({"revoked": name})


def answered(handle: Callable[[Request], Awaitable[Answer]]) -> Callable[[Request], Any]:
    """With the problem that each error is."""
    async def run(request: Request) -> Answer:
        try:
            return await handle(request)
        except Error as error:
            return refused(error, "bad_token")

    return run


def missing(name: str) -> Answer:
    return refusal(f"There is no token {name}.", "token_not_found", 404)


def name_in(request: Request) -> str:
    request.parameters()
    name = request.path.removeprefix(f"{PATH}/")
    if name == OWN:
        raise RequestError(f"the name {name} belongs to the token in the directory of each node: "
                           "nothing was changed; choose another")
    return check_name(name)


def read(request: Request) -> Said:
    """What the body says. Raises RequestError."""
    try:
        return msgspec.json.decode(request.body or b"{}", type=Said)
    except ValueError as error:  # of msgspec too
        raise RequestError(f"the body says no rights, {str(error).replace('`', '')}: nothing was "
                           f"changed; send an object such as {EXAMPLE}") from None


def wanted(said: Said, token: str, kept: tuple[bytes, ...] = ()) -> Record:
    """`kept`: the prefixes if the request names none. Raises RequestError."""
    try:
        hash = bytes.fromhex(said.hash)
    except ValueError:
        hash = b"?"
    if len(hash) not in (0, HASH_BYTES):
        raise RequestError(f"hash is not {2 * HASH_BYTES} hexadecimal digits: nothing was changed; "
                           "send the SHA-256 of the token")
    prefixes = said.prefixes_base64 or kept
    if said.prefixes is not msgspec.UNSET:
        prefixes = (*(text.encode() for text in said.prefixes), *said.prefixes_base64)
    record = record_of(said.rights, prefixes, token, said.certificate)
    return msgspec.structs.replace(record, hash=hash or record.hash,
                                   made=said.made or record.made)
