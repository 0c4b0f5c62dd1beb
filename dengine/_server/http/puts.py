"""POST /puts: independent puts in one request, each with its own log entry and revision.

It is a quick first attempt. A put that fails is retried with PUT /kv/KEY and the same
Idempotency-Key, which then waits for a leader or explains the error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, cast

import msgspec
from msgspec import Meta

from dengine._core.calls.engine import LocalEngine, write_expires_ms
from dengine._core.calls.puts import can_propose, submit
from dengine._core.http.access import UNRESTRICTED, Caller, Guard, Permission
from dengine._core.http.body import without_bom
from dengine._model.outcomes import OUTCOMES
from dengine._server.http.handler import KEY, Request, Response, idempotency_key, problem_response
from dengine._server.http.txn import check_conditions
from dengine.errors import RequestError

if TYPE_CHECKING:
    from dengine.config._schema import Limits

MAX_PUTS = 50
# The body is kept small, so that decoding it never blocks the event loop.
MAX_BODY_BYTES = 1 << 20


class GroupedPut(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A key, its value, and the Idempotency-Key of this put."""

    key_base64: Annotated[bytes, Meta(min_length=1)]
    value_base64: bytes
    idempotency_key: str


class PutGroup(msgspec.Struct, forbid_unknown_fields=True):
    """Puts that succeed or fail independently."""

    puts: Annotated[list[GroupedPut], Meta(min_length=1, max_length=MAX_PUTS)]


class PutResults(msgspec.Struct):
    """For each put, its revision or 0, and `ok` or the code of its problem."""

    revisions: list[int]
    codes: list[str]


decode = msgspec.json.Decoder(PutGroup).decode


class Puts:
    """Handler for POST /puts."""

    def __init__(self, engine: LocalEngine, limits: Limits, guard: Guard) -> None:
        self.engine = engine
        self.limits = limits
        self.guard = guard

    async def __call__(self, request: Request) -> Response:
        request.parameters()
        check_conditions(request, "use POST /txn to write conditionally")
        echoed = idempotency_key(request)
        if len(request.body) > MAX_BODY_BYTES:
            why = f"The body has more than {MAX_BODY_BYTES} bytes. Nothing was changed."
            return problem_response(why, OUTCOMES["BODY_TOO_LARGE"].code, 413)
        try:
            puts = decode(without_bom(request.body)).puts
        except (ValueError, RecursionError) as error:
            raise RequestError(f"invalid puts: {str(error)[:200]}; nothing was changed") from None
        if not all(map(KEY.fullmatch, [put.idempotency_key for put in puts])):
            raise RequestError("an idempotency_key must have 1 to 255 visible ASCII characters")
        # The puts are refused at once rather than wait for a leader. The caller would soon stop
        # waiting, and would then have an unknown outcome instead of a refusal.
        may_be_revoked = request.caller is not UNRESTRICTED and not self.guard.is_current
        if may_be_revoked or not can_propose(self.engine):
            return response_for(["PROPOSED_NOTHING"] * len(puts), echoed)
        refusals = [self.refusal(request.caller, put) for put in puts]
        if all(refusals):
            return response_for(refusals, echoed)
        results = await submit(self.engine, puts, refusals, write_expires_ms.get())
        return response_for(results, echoed)

    def refusal(self, caller: Caller, put: GroupedPut) -> str:
        """Return the name of the outcome that rules out this put, if any."""
        if caller is not UNRESTRICTED and not caller.may(Permission.WRITE, put.key_base64):
            return "FORBIDDEN"
        if len(put.key_base64) > self.limits.key_bytes:
            return "KEY_TOO_LARGE"
        return "VALUE_TOO_LARGE" if len(put.value_base64) > self.limits.value_bytes else ""


def response_for(results: Sequence[int | str], echoed: bytes | None) -> Response:
    """The request's own Idempotency-Key is returned, since it reveals a proxy that retries."""
    failures = {at: OUTCOMES[each] for at, each in enumerate(results) if type(each) is str}
    revisions, codes = cast(list[int], [*results]), ["ok"] * len(results)
    calls = Counter({("put", 200, "ok"): len(results) - len(failures)})
    for at, row in failures.items():
        revisions[at], codes[at] = 0, row.code
        calls["put", row.http, row.code] += 1
    return Response(
        msgspec.json.encode(PutResults(revisions, codes)),
        headers={"Dengine-Revision": str(max(revisions))}
        | ({"Idempotency-Key": echoed.decode()} if echoed else {}),
        calls=calls,
    )
