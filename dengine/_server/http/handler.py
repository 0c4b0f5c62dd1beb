"""The request and response types of Python HTTP handlers.

A handler is a function, sync or async, that takes a Request. It returns a complete response:

    def members(request: Request) -> Response:
        return as_json(node.overview()["members"])

or a predefined problem such as `Problem.NO_LEADER`, or a stream:

    def watch(request: Request) -> Response:
        async def events() -> AsyncGenerator[bytes, None]:
            async for event in node.watch(since=request.headers.get("last-event-id")):
                yield b"id: %d\\ndata: %s\\n\\n" % (event.revision, event.json)
        return Response(events(), "text/event-stream", endless=True)

Each piece becomes one chunk, and the next is requested only when the client can take more. The
handler is cancelled (`asyncio.CancelledError`) when the client disconnects. An endless response is
also cancelled when the server stops, and may then yield one last piece. The server imposes no other
time limit, so handlers must set their own deadlines.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from typing import TypeVar, TypeVarTuple

import msgspec

from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._core.http.request import query_parameters
from dengine._core.http.response import REASONS, Problem
from dengine._model.arguments import CONSISTENCIES
from dengine._model.json_fields import json_field
from dengine._model.outcomes import OUTCOMES, sentence
from dengine._model.types import MAX_PAGE_ITEMS, Consistency
from dengine._server.gate.incidents import Origin, quoted_target
from dengine.errors import Error, PartialWriteError, RequestError, TooLargeError

KEY = re.compile(r"[!-~]{1,255}")
# This route has its Idempotency-Keys in the body, and never waits for a leader.
PUTS_PATH = "/puts"
MAX_JSON_VALUES = 250_000  # per body: 25 for each operation of the largest transaction
INLINE_BYTES = 64 << 10  # JSON up to this size is processed on the event loop, in a few ms
LARGE_BYTES = 1 << 20  # a binary value above this size is sent in base64
LINES = "application/x-ndjson"
POLICIES: dict[bytes, Consistency] = {name.encode(): name for name in CONSISTENCIES}
T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


class Request(msgspec.Struct, frozen=True):
    method: str
    path: str  # as sent, still percent-encoded
    query: str  # as sent, without the question mark
    headers: Mapping[str, str]  # by lowercase name; repeated headers are joined with ", "
    body: bytes
    caller: Caller = UNRESTRICTED  # as authenticated when the request arrived
    current_caller: Callable[[], Caller] = lambda: UNRESTRICTED  # authenticates again
    peer: str = ""  # the client's address
    secure: bool = False  # its connection uses TLS

    def __repr__(self) -> str:
        # The headers are left out, because one of them holds the token.
        return f"<Request {self.method} {quoted_target(self.path)}>"

    def origin(self) -> Origin:
        target = f"{self.path}?{self.query}" if self.query else self.path
        return Origin(self.method, self.caller.name, self.peer, target)

    def parameters(self, *names: str) -> dict[str, str]:
        """Return the query parameters. Raise RequestError for unknown or repeated ones."""
        return {
            name: value.decode(errors="replace")
            for name, value in self.raw_parameters(*names).items()
        }

    def raw_parameters(self, *names: str) -> dict[str, bytes]:
        """Like `parameters`, but return bytes, since keys need not be text."""
        return query_parameters(self.query, names)


class Response(msgspec.Struct, frozen=True):
    body: bytes | AsyncGenerator[bytes, None] = b""
    content_type: str = "application/json"
    status: int = 200
    code: str = "ok"  # label in the request metrics; the problem code for errors
    headers: Mapping[str, str] = {}  # besides those that `head_of` always writes
    size: int | None = None  # length of a stream in bytes, if known
    endless: bool = False  # a stream that runs until the client leaves or the server stops
    head_first: bool = False  # send a stream's headers at once, not with its first piece
    # This counts the calls that a client combined in the request, by the labels of the request
    # metrics: route, status and code.
    calls: Mapping[tuple[str, int, str], int] = {}
    audited: Mapping[str, object] = {}  # further fields for the audit log


class AbortResponse(Exception):
    """Raised by a stream that cannot continue, to abort its connection without logging an error."""


Handler = Callable[[Request], Response | Problem | Awaitable[Response | Problem]]


def idempotency_key(request: Request) -> bytes | None:
    """Return the request's Idempotency-Key, if any. Raise RequestError if it is malformed."""
    key = request.headers.get("idempotency-key")
    if key is not None and not KEY.fullmatch(key):
        raise RequestError(
            "Idempotency-Key must be a single value of 1 to 255 visible characters; "
            "send a new random value with each request"
        )
    return None if key is None else key.encode()


def check_json_size(body: bytes) -> None:
    """Raise TooLargeError if the JSON has too many values, before a decoder allocates them all."""
    if len(body) <= MAX_JSON_VALUES:
        return
    if b"\\" in body:
        body = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Each value may have two strings, its name and itself, and so up to four quotation marks.
    parts = body.split(b'"', 4 * MAX_JSON_VALUES)
    structure = b"".join(parts[::2])
    if len(parts) > 4 * MAX_JSON_VALUES or sum(map(structure.count, b",[{")) > MAX_JSON_VALUES:
        raise TooLargeError(f"the JSON has more than {MAX_JSON_VALUES} values; split the request")


async def offload(size: int, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Run `work` on `size` bytes of JSON, in a thread if it would block the event loop."""
    if size > INLINE_BYTES:
        return await asyncio.to_thread(work, *arguments)
    return work(*arguments)


def body_of(pieces: Iterator[bytes]) -> bytes | AsyncGenerator[bytes, None]:
    """Return a short body as bytes, and a long one as a stream generated as the client reads."""

    def gathered() -> bytes:
        data = bytearray()
        for piece in pieces:
            data += piece
            if len(data) >= INLINE_BYTES:
                break
        return bytes(data)

    async def chunks(data: bytes) -> AsyncGenerator[bytes, None]:
        while data:
            yield data
            data = gathered()

    first = gathered()
    return first if len(first) < INLINE_BYTES else chunks(first)


def as_json(value: object, status: int = 200) -> Response:
    return Response(msgspec.json.encode(value), status=status)


def problem_response(
    why: str,
    code: str,
    status: int,
    headers: Mapping[str, str] | None = None,
    cause: str = "",
    **fields: int,
) -> Response:
    """Return a problem response (RFC 9457) that is not in the outcome table."""
    body = {
        "type": f"urn:dengine:problem:{code}",
        "title": REASONS[status],
        "status": status,
        "code": code,
        "detail": why,
        **fields,
    }
    if cause:
        body["cause"] = cause
    return Response(
        msgspec.json.encode(body), "application/problem+json", status, code, headers or {}
    )


def not_allowed(allowed: str, advice: str = "") -> Response:
    """Return the 405 response for a path that accepts only the `allowed` methods."""
    why = f"This path accepts only {allowed}. {advice}".rstrip()
    return problem_response(why, "method_not_allowed", 405, {"Allow": allowed})


def error_response(error: Error, code: str) -> Response:
    """Return the problem response for an error, from the outcome table. A RequestError without a
    row there becomes a 400 with the given `code`."""
    # A partial write gets 500 rather than 504, because nobody should retry it at once.
    if isinstance(error, PartialWriteError):
        why = OUTCOMES.get(getattr(error.__cause__, "outcome", ""), OUTCOMES["BAD_REQUEST"]).code
        detail = f"{sentence(str(error))}."
        return problem_response(detail, "partial_write", 500, cause=why, count=error.count)
    # The code and advice of EMPTY_KEY are only for the compiled routes of single keys.
    row = None if error.outcome == "EMPTY_KEY" else OUTCOMES.get(error.outcome)
    if row is None and isinstance(error, RequestError):
        return problem_response(f"{sentence(str(error))}.", code, 400)
    row = row or OUTCOMES["HAS_STOPPED"]
    why = row.detail() if error._is_generic else sentence(str(error))
    return problem_response(
        f"{why}.",
        row.code,
        row.http,
        {"Retry-After": str(row.wait_s)} if row.wait_s else {},
        row.cause,
    )


def with_problems(handler: Callable[[Request], Awaitable[Response]], code: str) -> Handler:
    """Wrap a handler so that the errors it raises become responses; see `error_response`."""

    async def run(request: Request) -> Response:
        try:
            return await handler(request)
        except Error as error:
            return error_response(error, code)

    return run


def text_of(name: str, value: bytes | None) -> dict[str, object]:
    """Return a JSON field. Bytes that are not UTF-8 are base64-encoded under NAME_base64."""
    if value is not None and len(value) > LARGE_BYTES and b"\0" in value:
        return {f"{name}_base64": value}  # binary data; escaping could take six times the space
    return json_field(name, value)


# ------------------------------------------------------------------------------- query parameters
def flag(name: str, fields: dict[str, bytes]) -> bool:
    value = fields.get(name, b"0")
    if value not in (b"0", b"1"):
        raise RequestError(f"the parameter {name}={abbreviated(value)} must be 1 or 0")
    return value == b"1"


def number(name: str, fields: dict[str, bytes], maximum: int) -> int | None:
    value = fields.get(name)
    if value is None:
        return None
    if not value.isdigit() or len(value) > 19 or int(value) > maximum:
        longer = f"; read a longer range in pages, or as a stream with Accept: {LINES}"
        raise RequestError(
            f"the parameter {name}={abbreviated(value)} must be a number from 0 to "
            f"{maximum}{longer if maximum == MAX_PAGE_ITEMS else ''}"
        )
    return int(value)


def consistency(fields: dict[str, bytes]) -> Consistency | None:
    value = fields.get("consistency", b"")
    if value and value not in POLICIES:
        raise RequestError(
            f"the parameter consistency={abbreviated(value)} must be "
            "linearizable, lease or eventual"
        )
    return POLICIES.get(value)


def abbreviated(value: bytes) -> str:
    text = value.decode(errors="replace")
    return text if len(text) < 40 else f"{text[:40]}…"
