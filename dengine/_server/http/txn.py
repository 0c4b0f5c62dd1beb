"""POST /txn, and DELETE /kv with the bounds of a range: writes of more than one key.

It decides how keys and values lie in the JSON of both. What a transaction may hold is decided where
its bytes are made.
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
from dengine._core.http.access import Right
from dengine._core.store.txn_builder import check_puts, with_idempotency_key
from dengine._model.outcomes import OUTCOMES, partly, sentence
from dengine._server.http.admission import permit, permit_steps
from dengine._server.http.handler import (
    Answer,
    Request,
    body_of,
    check_json_size,
    from_base64,
    offload,
    once,
    refusal,
    refused,
)
from dengine._server.http.ranges import number, text_of
from dengine.errors import Error, RequestError, TooLargeError

if TYPE_CHECKING:
    from dengine.config._schema import Limits

MARKS = {b"\xef\xbb\xbf": "utf-8-sig", b"\xff\xfe": "utf-16", b"\xfe\xff": "utf-16"}
EXAMPLE = '{"compare": [{"key": "a", "revision": 5}], "then": [{"delete": {"key": "a"}}]}'
BOUNDS = ("prefix", "start", "end", "limit")
DEPTH = 7                       # of lists and objects, down to a comparison of a nested transaction
# The only field in the result of these steps.
FIELDS = {"put": "revision", "delete": "deleted", "delete_range": "deleted", "count": "count",
          "add": "value"}


class Transactions:
    """The handler of POST /txn. `gate` has the writes of the node."""

    def __init__(self, gate: EngineBase, limits: Limits) -> None:
        self.gate = gate
        self.limits = limits

    async def __call__(self, request: Request) -> Answer:
        try:
            check_conditions(request, "write it into `compare`, without the header")
            if parse_qs(request.query).keys() & {"lock", "token"}:
                raise RequestError("a transaction has no fence in its query: nothing was changed; "
                                   'compare {"prefix": "NAME/lock@", "oldest": TOKEN} instead')
            steps, write = await offload(len(request.body), self.parse, request)
            told = await commit(self.gate, request, write)
        except Error as error:
            if (isinstance(error, TooLargeError) and error.outcome not in OUTCOMES
                    and "key must not be empty" not in str(error)):  # that is a TooLargeError too
                return refusal(f"{sentence(str(error))}.", "transaction_too_large", 413)
            return refused(error, "bad_json")
        return Answer(body_of(encoded(steps, told)),
                      headers={"Dengine-Revision": str(told.revision)})

    def parse(self, request: Request) -> tuple[list[Any], Write[Any]]:
        """Returns the three lists of the transaction and its command, if it may be proposed."""
        said = read(request.body)
        steps = [said.get(name) or () for name in ("compare", "then", "otherwise")]
        write = writes.txn(*steps)
        permit_steps(request.holder, *steps)
        check_puts(write.command, self.limits.key_bytes, self.limits.value_bytes)
        return steps, write


class Deletions:
    """The handler of DELETE /kv."""

    def __init__(self, gate: EngineBase) -> None:
        self.gate = gate

    async def __call__(self, request: Request) -> Answer:
        revision = deleted = 0
        try:
            check_conditions(request, "POST /txn can compare, and delete a range")
            said = request.raw_parameters(*BOUNDS)
            fields = {name: value for name, value in said.items() if value}
            permit(request.holder, Right.WRITE, *(fields.get(name, b"") for name in BOUNDS[:3]))
            for place, part in enumerate(writes.chunk_limits(number("limit", fields, 10**18))):
                told = await commit(self.gate, request, writes.clear(
                    fields.get("prefix"), fields.get("start"), fields.get("end"), part), place)
                revision, deleted = told.revision, deleted + told.number
                if told.number < part:
                    break
        except Error as error:
            return refused(partly(deleted) if deleted else error, "bad_query")
        return Answer(encode({"revision": revision, "deleted": deleted}),
                      headers={"Dengine-Revision": str(revision)})


def check_conditions(request: Request, instead: str) -> None:
    """Raises RequestError: one that is not heeded would be a promise."""
    for name in ("If-Match", "If-None-Match"):
        if name.lower() in request.headers:
            raise RequestError(f"{name} is a condition of a single key: nothing was changed; "
                               f"{instead}")


async def commit(gate: EngineBase, request: Request, write: Write[Any], place: int = 0) -> TxnResult:
    """Under the Idempotency-Key of the request, if it has one; `place`: of several writes of one
    request, each of which has a key of its own."""
    key, command = once(request), write.command
    if key is not None:
        command = with_idempotency_key(command, key + (b"\0%d" % place if place else b""))
    return await gate.commit(Write(command, lambda told: told))


# -------------------------------------------------------------------------------------------- JSON
def read(body: bytes) -> dict[str, Any]:
    """What a transaction says. Raises RequestError."""
    for mark, name in MARKS.items():
        if body.startswith(mark):
            body = body.decode(name, "replace").encode()
    check_json_size(body)
    try:
        said = msgspec.json.decode(body)
    except (ValueError, RecursionError) as error:
        raise RequestError(f"the body is no JSON, {error}: nothing was changed; send an object "
                           f"such as {EXAMPLE}") from None
    if not isinstance(said, dict) or not {*said} <= {"compare", "then", "otherwise"}:
        raise RequestError("the body is no object with compare, then and otherwise: nothing was "
                           f"changed; send one such as {EXAMPLE}")
    return {name: plain(value) for name, value in said.items()}


def plain(said: Any, depth: int = 1) -> Any:
    """The same with bytes instead of fields in base64. What is too deep is refused later."""
    if depth > DEPTH or not isinstance(said, (list, dict)):
        return said
    if isinstance(said, list):
        return [plain(each, depth + 1) for each in said]
    found = {}
    for name, value in said.items():
        short = name.removesuffix("_base64")
        found[short] = plain(value, depth + 1)
        if short != name:
            try:
                found[short] = from_base64(value)
            except (AttributeError, ValueError):
                raise RequestError(f"{name[:60]} is not in base64: nothing was changed; encode it, "
                                   f"or send {short[:60]} as text") from None
    return found


def encoded(steps: list[Any], told: TxnResult) -> Iterator[bytes]:
    """Yields the JSON of the answer, in pieces of at most one key and value."""
    yield b'{"succeeded":%b,"revision":%d,"number":%d,"results":' % (
        encode(told.succeeded), told.revision, writes.signed(told.number))
    if told.results is None:
        yield b"null"
    else:
        yield from results(steps[2 - told.succeeded], told.results, told.revision)
    yield b"}"


def results(steps: Any, given: list[Any], revision: int) -> Iterator[bytes]:
    """Yields the list of what each step gave."""
    yield b"["
    for place, (step, raw) in enumerate(zip(steps, given, strict=True)):
        (name, fields), = step.items()
        if place:
            yield b","
        if name == "txn":
            yield b'{"succeeded":%b,"results":' % encode(raw[0])
            yield from results(fields.get("then" if raw[0] else "otherwise") or (), raw[1],
                               revision)
            yield b"}"
        elif name in ("items", "keys"):
            yield b'{"items":['
            yield from (b"," * (i > 0) + encode(item(each)) for i, each in enumerate(raw))
            yield b"]}"
        elif name in ("get", "entry"):
            yield encode(raw and item(raw))
        else:
            yield encode({FIELDS[name]: revision if name == "put" else raw})
    yield b"]"


def item(raw: tuple[bytes, bytes | None, int, int, int, int]) -> dict[str, Any]:
    key, value, revision, created, version, lease = raw
    found = {**text_of("key", key), **({} if value is None else text_of("value", value)),
             "revision": revision, "created": created, "version": version}
    return {**found, "lease": lease} if lease else found
