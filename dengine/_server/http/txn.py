"""Multi-key writes: POST /txn, and DELETE /kv for a range.

This module converts between JSON and Python values. The transaction builder validates the contents.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs

import msgspec
from msgspec.json import encode

from dengine._core.calls import writes
from dengine._core.calls.engine import EngineBase
from dengine._core.calls.writes import TxnResult, Write
from dengine._core.http.body import from_base64, without_bom
from dengine._core.store.txn_builder import check_puts, with_idempotency_key
from dengine._model.outcomes import OUTCOMES, partial_delete_error, sentence
from dengine._security.permissions import authorize, authorize_txn, restricted
from dengine._server.http.handler import (
    Request,
    Response,
    body_of,
    check_json_size,
    error_response,
    idempotency_key,
    offload,
    problem_response,
)
from dengine._server.http.ranges import number, text_of
from dengine._server.response_memory import reserve_results
from dengine.errors import Error, RequestError, TooLargeError

if TYPE_CHECKING:
    from dengine.config._schema import Limits

EXAMPLE = '{"compare": [{"key": "a", "revision": 5}], "then": [{"delete": {"key": "a"}}]}'
BOUNDS = ("prefix", "start", "end", "limit")
DEPTH = 7  # JSON nesting down to a comparison in a nested transaction
# The name of the single field in each of these operations' results.
FIELDS = {
    "put": "revision",
    "delete": "deleted",
    "delete_range": "deleted",
    "count": "count",
    "add": "value",
    "touch": "touched",
}


class Transactions:
    """Handler for POST /txn."""

    def __init__(self, engine: EngineBase, limits: Limits) -> None:
        self.engine = engine
        self.limits = limits

    async def __call__(self, request: Request) -> Response:
        try:
            check_conditions(request, "put the condition in `compare` instead")
            if parse_qs(request.query).keys() & {"lock", "token"}:
                raise RequestError(
                    "a transaction does not accept lock and token in its query; "
                    'compare {"prefix": "NAME/lock@", "oldest": TOKEN} instead'
                )
            if parse_qs(request.query).keys() & {"ttl", "lease"}:
                raise RequestError(
                    "a transaction does not accept ttl and lease in its query; add "
                    "them to each put instead"
                )
            operations, write = await offload(len(request.body), self.parse, request)
            result = await commit(self.engine, request, write)
        except Error as error:
            if isinstance(error, TooLargeError) and error.outcome not in OUTCOMES:
                return problem_response(f"{sentence(str(error))}.", "transaction_too_large", 413)
            return error_response(error, "bad_json")
        return Response(
            body_of(encode_response(operations, result)),
            headers={"Dengine-Revision": str(result.revision)},
        )

    def parse(self, request: Request) -> tuple[list[Any], Write[Any]]:
        """Validate and authorize the transaction. Return its three lists and its write."""
        data = parse_body(request.body)
        operations = [data.get(name) or () for name in ("compare", "then", "otherwise")]
        write = writes.txn(*operations)
        authorize_txn(request.caller, *operations)
        check_puts(write.command, self.limits.key_bytes, self.limits.value_bytes)
        return operations, write


class Deletions:
    """Handler for DELETE /kv."""

    def __init__(self, engine: EngineBase) -> None:
        self.engine = engine

    async def __call__(self, request: Request) -> Response:
        revision = deleted = 0
        try:
            check_conditions(request, "use POST /txn to delete a range conditionally")
            data = request.raw_parameters(*BOUNDS)
            fields = {name: value for name, value in data.items() if value}
            authorize(
                request.caller,
                "delete_range",
                None,
                *(fields.get(name, b"") for name in BOUNDS[:3]),
            )
            for index, part in enumerate(writes.chunk_limits(number("limit", fields, 10**18))):
                result = await commit(
                    self.engine,
                    request,
                    writes.clear(
                        fields.get("prefix"), fields.get("start"), fields.get("end"), part
                    ),
                    index,
                )
                revision, deleted = result.revision, deleted + result.number
                if result.number < part:
                    break
        except Error as error:
            return error_response(partial_delete_error(deleted) if deleted else error, "bad_query")
        return Response(
            encode({"revision": revision, "deleted": deleted}),
            headers={"Dengine-Revision": str(revision)},
        )


def check_conditions(request: Request, instead: str) -> None:
    """Raise RequestError for a conditional header, rather than silently ignoring it."""
    for name in ("If-Match", "If-None-Match"):
        if name.lower() in request.headers:
            raise RequestError(f"{name} applies only to a single key; {instead}")


async def commit(
    engine: EngineBase, request: Request, write: Write[Any], index: int = 0
) -> TxnResult:
    """Commit the write with the request's Idempotency-Key, if any. `index` distinguishes the writes
    of one request, so that each gets its own key."""
    key, command = idempotency_key(request), write.command
    if key is not None:
        command = with_idempotency_key(command, key + (b"\0%d" % index if index else b""))
    command = await restricted(engine, request.caller, command)
    return await engine._commit(Write(command, reserve_results(engine, command)))


# -------------------------------------------------------------------------------------------- JSON
def parse_body(body: bytes) -> dict[str, Any]:
    """Parse the body of a transaction, or raise RequestError."""
    try:
        body = without_bom(body)
        check_json_size(body)
        data = msgspec.json.decode(body)
    except (ValueError, RecursionError) as error:
        raise RequestError(
            f"the body is not valid JSON: {error}; nothing was changed. Send an "
            f"object such as {EXAMPLE}"
        ) from None
    if not isinstance(data, dict) or not {*data} <= {"compare", "then", "otherwise"}:
        raise RequestError(
            "the body must be an object with only compare, then and otherwise; "
            f"nothing was changed. Send an object such as {EXAMPLE}"
        )
    return {name: decode_base64_fields(value) for name, value in data.items()}


def decode_base64_fields(data: Any, depth: int = 1) -> Any:
    """Replace NAME_base64 fields with decoded NAME fields. Excess nesting is rejected later."""
    if depth > DEPTH or not isinstance(data, (list, dict)):
        return data
    if isinstance(data, list):
        return [decode_base64_fields(each, depth + 1) for each in data]
    found: dict[str, Any] = {}
    for name, value in data.items():
        short = name.removesuffix("_base64")
        if short == name:
            found.setdefault(name, decode_base64_fields(value, depth + 1))
        elif value is not None:
            if data.get(short) is not None:
                raise RequestError(
                    f"both {short[:60]} and {name[:60]} are given; nothing was "
                    "changed. Send only one"
                )
            try:
                found[short] = from_base64(value)
            except (AttributeError, ValueError):
                raise RequestError(
                    f"{name[:60]} is not valid base64; nothing was changed. Encode "
                    f"it, or send {short[:60]} as text"
                ) from None
    return found


def encode_response(operations: list[Any], result: TxnResult) -> Iterator[bytes]:
    """Yield the JSON response in pieces, each with at most one key and value."""
    yield b'{"succeeded":%b,"revision":%d,"number":%d,"results":' % (
        encode(result.succeeded),
        result.revision,
        writes.signed(result.number),
    )
    if result.results is None:
        yield b"null"
    else:
        _, then, otherwise = operations
        taken = then if result.succeeded else otherwise
        yield from results(taken, result.results, result.revision)
    yield b"}"


def results(operations: Any, given: list[Any], revision: int) -> Iterator[bytes]:
    """Yield the JSON list of the operations' results."""
    yield b"["
    for index, (operation, raw) in enumerate(zip(operations, given, strict=True)):
        ((name, fields),) = operation.items()
        if index:
            yield b","
        if name == "txn":
            yield b'{"succeeded":%b,"results":' % encode(raw[0])
            yield from results(
                fields.get("then" if raw[0] else "otherwise") or (), raw[1], revision
            )
            yield b"}"
        elif name in ("items", "keys"):
            yield b'{"items":['
            yield from ((b"," if i else b"") + encode(item(each)) for i, each in enumerate(raw))
            yield b"]}"
        elif name in ("get", "entry"):
            yield encode(raw and item(raw))
        else:
            yield encode({FIELDS[name]: revision if name == "put" else raw})
    yield b"]"


def item(raw: tuple[bytes, bytes | None, int, int, int, int]) -> dict[str, Any]:
    key, value, revision, created, version, lease = raw
    found = {
        **text_of("key", key),
        **({} if value is None else text_of("value", value)),
        "revision": revision,
        "created": created,
        "version": version,
    }
    return {**found, "lease": lease} if lease else found
