"""/admin/tokens: create, update, list and revoke tokens through any node's health port.

Nodes never store a token's secret. A client may send only the hash, as `dengine token` does, so
that they never see it either.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import msgspec

from dengine._core.calls import tokens
from dengine._core.http.body import without_bom
from dengine._security.tokens import (
    MARKER,
    MAX_TOKENS,
    OPERATOR_NAME,
    Record,
    check_name,
    decode_record,
    is_marker,
    marker_for,
    new_grant,
    new_record,
    new_token,
    owners,
    public_fields,
)
from dengine._server import node_api
from dengine._server.http.handler import Request, Response, as_json, problem_response, with_problems
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._server.http.routes import Table

PATH = "/admin/tokens"
HASH_BYTES = 32
ATTEMPTS = 8  # for an update that races with others
FOLLOW_UP_S = 1.0  # timeout of the entry that follows a change
EXAMPLE = '{"rights": ["read"], "prefixes": ["app/"]}'


class GrantRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Permissions, and the prefixes that they apply to."""

    rights: tuple[str, ...] = ()
    prefixes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    prefixes_base64: tuple[bytes, ...] = ()

    def all_prefixes(self, kept: tuple[bytes, ...] = ()) -> tuple[bytes, ...]:
        """Return the prefixes, or `kept` if none are given."""
        if self.prefixes is msgspec.UNSET:
            return self.prefixes_base64 or kept
        return *(text.encode() for text in self.prefixes), *self.prefixes_base64


class TokenRequest(GrantRequest):
    """The request body for creating or updating a token."""

    allow: tuple[GrantRequest, ...] = ()  # instead of the inherited fields
    hash: str = ""  # hexadecimal digits
    certificate: str = ""
    made: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)] = 0


class Tokens:
    """Handlers for /admin/tokens."""

    def __init__(self, engine: LocalEngine) -> None:
        self.engine = engine

    def routes(self) -> Table:
        table = {
            PATH: {"GET": self.all},
            f"{PATH}/": {"PUT": self.create, "POST": self.change, "DELETE": self.revoke},
        }
        return {
            path: {
                method: with_problems(handler, "bad_token") for method, handler in methods.items()
            }
            for path, methods in table.items()
        }

    async def all(self, request: Request) -> Response:
        request.parameters()
        await node_api.pin(self.engine, "linearizable")
        listed = [
            public_fields(name.decode(), record)
            for name, record in sorted(self.records.items())
            if not is_marker(name.decode())
        ]
        revoked = sorted(name for name, owner in owners(self.records).items() if is_marker(owner))
        return as_json({"tokens": listed} | ({"revoked_certificates": revoked} if revoked else {}))

    @property
    def records(self) -> dict[bytes, bytes]:
        return tokens.records(node_api.driver_of(self.engine))

    async def create(self, request: Request) -> Response:
        """Create a token. Unless a hash or certificate is given, generate it and return it once."""
        name = token_name(request)
        body = parse_body(request)
        token = "" if body.hash or body.certificate else new_token(name)
        record = build_record(body, token)
        if sum(not is_marker(each.decode()) for each in self.records) >= MAX_TOKENS:
            raise RequestError(f"the limit of {MAX_TOKENS} tokens is reached; revoke some first")
        if record.certificate:
            await node_api.pin(self.engine, "linearizable")
        if conflict := self.other_owner(name, record.certificate):
            return conflict
        if await tokens.create(self.engine, name.encode(), record.encode()):
            return problem_response(
                f"The token {name} already exists. Choose another name, or revoke it first.",
                "token_exists",
                409,
            )
        await self.follow_up(record.certificate)
        return granted(name, record.encode(), token)

    async def change(self, request: Request) -> Response:
        """Replace a token's permissions. Keep its secret, and its prefixes unless given."""
        name = token_name(request)
        body = parse_body(request)
        names_keys = body.allow or body.prefixes_base64 or body.prefixes is not msgspec.UNSET
        for _ in range(ATTEMPTS):
            await node_api.pin(self.engine, "linearizable")
            before = self.records.get(name.encode())
            if before is None:
                return missing(name)
            old = decode_record(before)
            if body.hash and body.hash.lower() != old.hash.hex():
                raise RequestError("a token's secret cannot change; revoke it and create a new one")
            if old.allow and "admin" not in body.rights and not names_keys:
                raise RequestError(
                    f"the permissions of {name} differ by prefix; say where the new ones apply, "
                    "with --allow, --prefix or --all-keys"
                )
            if body.certificate != old.certificate and (
                conflict := self.other_owner(name, body.certificate)
            ):
                return conflict
            record = msgspec.structs.replace(
                build_record(body, "", () if "admin" in body.rights else old.prefixes),
                hash=old.hash,
                made=old.made,
                certificate=body.certificate or old.certificate,
            )
            if record.certificate != old.certificate:
                await self.mark(old.certificate)
            if not await tokens.swap(self.engine, name.encode(), before, record.encode()):
                await self.follow_up(record.certificate)
                return granted(name, record.encode())
        return problem_response(
            f"The token {name} kept being modified concurrently. Nothing was changed. Try again.",
            "token_changed",
            409,
        )

    def other_owner(self, name: str, certificate: str) -> Response | None:
        """Return an error response if the certificate is bound to another token."""
        owner = owners(self.records).get(certificate, name)
        return (
            None
            if owner == name or is_marker(owner)
            else problem_response(
                f"The certificate {certificate} is already bound to the token {owner}. Update or "
                "revoke that token.",
                "token_exists",
                409,
            )
        )

    async def revoke(self, request: Request) -> Response:
        name = token_name(request)
        await node_api.pin(self.engine, "linearizable")
        await self.mark(decode_record(self.records.get(name.encode(), b"")).certificate)
        if await tokens.replace(self.engine, name.encode(), b""):
            return missing(name)
        await self.follow_up()
        return as_json({"revoked": name})

    async def mark(self, certificate: str) -> None:
        """Give the certificate, if any, a marker before it loses its token."""
        name, record = marker_for(certificate)
        if certificate and name not in self.records:
            await tokens.create(self.engine, name, record)

    async def follow_up(self, certificate: str = "") -> None:
        """Write another entry after a change. With it, each node's log records that the change is
        committed, so that the node can use the token after a restart without a leader.

        For a certificate, that entry is its marker, which a node of release 0.10 would not write
        when it revokes the token. Otherwise it deletes a name that no record has.
        """
        # A failure is not reported, because the change itself has succeeded.
        with suppress(Error):
            if certificate:
                await tokens.create(self.engine, *marker_for(certificate), timeout=FOLLOW_UP_S)
            else:
                await tokens.replace(self.engine, MARKER.encode(), b"", timeout=FOLLOW_UP_S)


def missing(name: str) -> Response:
    return problem_response(f"There is no token {name}.", "token_not_found", 404)


def token_name(request: Request) -> str:
    request.parameters()
    name = request.path.removeprefix(f"{PATH}/")
    if name == OPERATOR_NAME:
        raise RequestError(
            f"the name {name} is reserved for the admin.token in each node's data "
            "directory; choose another"
        )
    if is_marker(name):
        raise RequestError(f"names that begin with {MARKER} are reserved; choose another")
    return check_name(name)


def parse_body(request: Request) -> TokenRequest:
    """Parse the request body, or raise RequestError."""
    try:
        return msgspec.json.decode(without_bom(request.body) or b"{}", type=TokenRequest)
    except ValueError as error:  # includes msgspec errors
        raise RequestError(
            f"invalid body: {str(error).replace('`', '')}; send an object such as {EXAMPLE}"
        ) from None


def build_record(body: TokenRequest, token: str, kept: tuple[bytes, ...] = ()) -> Record:
    """Build the record, or raise RequestError. `kept` are the prefixes to use if none are given."""
    try:
        hash = bytes.fromhex(body.hash)
    except ValueError:
        hash = b"?"
    if len(hash) not in (0, HASH_BYTES):
        raise RequestError(
            f"hash must be the token's SHA-256 as {2 * HASH_BYTES} hexadecimal digits"
        )
    if body.allow and (body.rights or body.all_prefixes()):
        raise RequestError("allow cannot be combined with rights or prefixes; put them in its list")
    allow = tuple(new_grant(each.rights, each.all_prefixes()) for each in body.allow)
    record = new_record(body.rights, body.all_prefixes(kept), token, body.certificate, allow)
    return msgspec.structs.replace(record, hash=hash or record.hash, made=body.made or record.made)


def granted(name: str, record: bytes, token: str = "") -> Response:
    """Return the response for a new or changed token. The audit log gets what it now permits."""
    shown = public_fields(name, record)
    return Response(
        msgspec.json.encode(shown | ({"token": token} if token else {})),
        audited={field: shown[field] for field in ("rights", "prefixes", "allow", "certificate")},
    )
