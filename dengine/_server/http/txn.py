"""Calls with several keys: POST /txn, and DELETE /kv for a range.

Compiling this route and that of ranges would make them 1.2 to 1.6 times as fast, but would add 600
to 900 lines that replace nothing.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable
from contextlib import suppress
from itertools import repeat
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs

from msgspec.json import encode

from dengine._api.deletions import delete_in_chunks
from dengine._core.calls.engine import LocalEngine, write_expires_ms
from dengine._core.calls.writes import TxnResult
from dengine._core.http.access import Permission
from dengine._core.http.body import without_bom
from dengine._core.http.txn_json import EXAMPLE, read_txn, response_parts
from dengine._core.store.txn import is_read_only
from dengine._core.store.txn_builder import (
    build_delete_range,
    build_txn,
    check_puts,
    with_idempotency_key,
)
from dengine._model.arguments import CONSISTENCIES
from dengine._model.names import MSGPACK
from dengine._model.outcomes import OUTCOMES, sentence
from dengine._security.permissions import authorize, authorize_txn
from dengine._server import gate
from dengine._server.gate import incidents
from dengine._server.http import packed
from dengine._server.http.handler import (
    INLINE_BYTES,
    Request,
    Response,
    body_of,
    check_json_size,
    error_response,
    idempotency_key,
    number,
    offload,
    problem_response,
    text_of,
)
from dengine._system.clock import monotonic
from dengine.errors import Error, RequestError, TooLargeError

if TYPE_CHECKING:
    from dengine._model.outcomes import Operations, PackedOperations
    from dengine._model.types import Consistency
    from dengine.config._schema import Limits

NO_KEY = 404, OUTCOMES["NO_KEY"].code
MAX_COMMIT_S = 5.0  # the rest of a longer commit counts as a pause of the process
# A packed body of this size takes about as long to parse as INLINE_BYTES of JSON.
INLINE_PACKED_BYTES = 2 << 20
BOUNDS = ("prefix", "start", "end", "limit")
# Looking up the usual query strings is quicker than calling `parse_query`.
USUAL_QUERIES: dict[str, Consistency] = {
    "": "linearizable",
    **{f"consistency={name}": name for name in CONSISTENCIES},
}


async def transact(engine: LocalEngine, limits: Limits, request: Request) -> Response:
    """Serve POST /txn."""
    is_packed = request.headers.get("content-type") == MSGPACK
    # Checking the permission for each key takes longer than decoding a packed body, so only the
    # body of an administrator, who needs no such checks, is quick to parse.
    is_quick = is_packed and request.caller.permissions & Permission.ADMIN
    try:
        check_conditions(request, "put the condition in `compare` instead")
        consistency = USUAL_QUERIES.get(request.query) or parse_query(request.query)
        if len(request.body) <= (INLINE_PACKED_BYTES if is_quick else INLINE_BYTES):
            then, otherwise, command = parse(request, limits, is_packed)
        else:
            then, otherwise, command = await asyncio.to_thread(parse, request, limits, is_packed)
        if is_read_only(command):
            # A retry simply reads again, so the Idempotency-Key is only validated.
            idempotency_key(request)
            result = await gate.evaluate(engine, consistency, command)
        else:
            result = await commit(engine, request, command)
            if is_packed or b'"delete' in request.body:
                note_deletions(then if result.succeeded else otherwise, result.results)
    except Error as error:
        if isinstance(error, TooLargeError) and error.outcome not in OUTCOMES:
            return problem_response(f"{sentence(str(error))}.", "transaction_too_large", 413)
        return error_response(error, "bad_json")
    if is_packed and result.succeeded:
        # The results are dropped, because the client needs none for each of its many puts.
        result = result._replace(results=None)
    return response_to(request, then, otherwise, result)


def parse(
    request: Request, limits: Limits, is_packed: bool
) -> tuple[PackedOperations, Operations, bytes]:
    """Validate and authorize a transaction. Return its branches and its command."""
    compare, then, otherwise = (packed.read_txn if is_packed else read_json)(request.body)
    command = build_txn(compare, then, otherwise, is_packed)
    authorize_txn(request.caller, compare, then, otherwise)
    check_puts(command, limits.key_bytes, limits.value_bytes)
    return then, otherwise, command


def read_json(body: bytes) -> tuple[Operations, Operations, Operations]:
    try:
        check_json_size(body := without_bom(body))
        return read_txn(body)
    except (ValueError, RecursionError) as error:
        raise RequestError(
            f"the body is not valid JSON: {error}; nothing was changed. Send an "
            f"object such as {EXAMPLE}"
        ) from None


def response_to(
    request: Request, then: PackedOperations, otherwise: Operations, result: TxnResult
) -> Response:
    headers = {"Dengine-Revision": str(result.revision)}
    calls = as_gets(result) if "dengine-combined" in request.headers else {}
    if (
        request.headers.get("accept") == MSGPACK
        and result.succeeded
        and result.results
        and all("get" in each for each in then)
    ):
        return Response(packed.values_of(result.results), MSGPACK, headers=headers, calls=calls)
    parts = response_parts(then, otherwise, *result)
    body = parts[0] if len(parts) == 1 else body_of(map(encode_part, parts))
    return Response(body, headers=headers, calls=calls)


async def delete_range(engine: LocalEngine, request: Request) -> Response:
    """Serve DELETE /kv."""
    revisions: list[int] = []  # of the commits so far
    counts: list[int] = []  # of the keys that they deleted

    async def delete(count: int) -> int:
        command = build_delete_range(prefix or None, start or None, end, count)
        started = monotonic()
        result = await commit(engine, request, command, len(revisions))
        revisions.append(result.revision)
        counts.append(result.number)
        # A large range may take any time to delete, so each commit extends the deadline.
        if expires_ms := write_expires_ms.get():
            seconds = min(monotonic() - started, MAX_COMMIT_S)
            write_expires_ms.set(expires_ms + round(seconds * 1000))
        return result.number

    try:
        check_conditions(request, "use POST /txn to delete a range conditionally")
        given = request.raw_parameters(*BOUNDS)
        prefix, start, end = given.get("prefix", b""), given.get("start", b""), given.get("end")
        authorize(request.caller, "delete_range", None, prefix, start, end)
        limit = number("limit", given, 10**18) if given.get("limit") else None
        deleted = await delete_in_chunks(delete, limit)
    except Error as error:
        return error_response(error, "bad_query")
    finally:
        # The deletion is logged even if the client has not waited for the end.
        incidents.note_deletion(sum(counts))
    return Response(
        encode({"revision": revisions[-1], "deleted": deleted}),
        headers={"Dengine-Revision": str(revisions[-1])},
    )


def note_deletions(operations: PackedOperations, results: list[Any] | None) -> None:
    """Log the ranges that a branch of a transaction has deleted, and many single keys."""
    deleted = [each[0] for each in operations if type(each) is tuple and each[1] is None]
    others: list[tuple[Any, Any]] = [
        (each, result)
        for each, result in zip(operations, results or repeat(None), strict=False)
        if isinstance(each, dict)
    ]
    deleted += [each["delete"]["key"] for each, _ in others if "delete" in each]
    if len(deleted) >= incidents.MANY_DELETES:
        example = incidents.quoted_key(deleted[0])
        incidents.note_deletion(len(deleted), f"such as {example}", is_range=False)
    for operation, result in others if results else ():
        if (fields := operation.get("delete_range")) is not None:
            bounds = map(fields.get, ("prefix", "start", "end"))
            incidents.note_deletion(result, incidents.describe_range(*bounds))
        elif (nested := operation.get("txn")) is not None:
            succeeded, inner = result
            note_deletions(nested.get("then" if succeeded else "otherwise", ()), inner)


def as_gets(result: TxnResult) -> Counter[tuple[str, int, str]]:
    """Count the reads that an AsyncClient has combined, as if each had been a request."""
    rows = result.results or []
    missing = rows.count(None)
    return +Counter({("get", 200, "ok"): len(rows) - missing, ("get", *NO_KEY): missing})


def parse_query(query: str) -> Consistency:
    """Return the consistency for a read-only transaction. An unknown one means the strongest.

    Raise RequestError for the options of a single write, rather than silently ignoring them.
    """
    parameters = parse_qs(query)
    names = parameters.keys()
    if names & {"lock", "token"}:
        raise RequestError(
            "a transaction does not accept lock and token in its query; "
            'compare {"prefix": "NAME/lock@", "oldest": TOKEN} instead'
        )
    if names & {"ttl", "lease"}:
        raise RequestError(
            "a transaction does not accept ttl and lease in its query; add them to each put instead"
        )
    given = parameters.get("consistency")
    return next((name for name in CONSISTENCIES if given == [name]), "linearizable")


async def is_eventual_txn(request: Request) -> bool:
    """Return whether the request is a transaction that only reads, with eventual consistency."""
    if request.path == "/txn" and request.query == "consistency=eventual":
        with suppress(Error):
            body = request.body
            return is_read_only(await offload(len(body), lambda: build_txn(*read_json(body))))
    return False


def check_conditions(request: Request, instead: str) -> None:
    """Raise RequestError for a conditional header, rather than silently ignoring it."""
    for name in ("if-match", "if-none-match"):
        if name in request.headers:
            raise RequestError(f"{name.title()} applies only to a single key; {instead}")


def commit(
    engine: LocalEngine, request: Request, command: bytes, index: int = 0
) -> Awaitable[TxnResult]:
    """Commit the write with the request's Idempotency-Key, if any. `index` distinguishes the writes
    of one request, so that each gets its own key."""
    if (key := idempotency_key(request)) is not None:
        command = with_idempotency_key(command, key + (b"\0%d" % index if index else b""))
    return gate.commit(engine, request.caller, command)


def encode_part(part: bytes | tuple[bytes, bytes | None, int, int, int, int]) -> bytes:
    """Encode an element of `response_parts`."""
    if isinstance(part, bytes):
        return part
    key, value, revision, created, version, lease = part
    found = {
        **text_of("key", key),
        **({} if value is None else text_of("value", value)),
        "revision": revision,
        "created": created,
        "version": version,
    }
    return encode({**found, "lease": lease} if lease else found)
