"""What a handler of an HTTP request gets, and what it may give.

A handler is a function of a Request, async or not. It gives a whole answer:

    def members(request: Request) -> Answer:
        return as_json(node.overview()["members"])

a row of the table of problems, such as `Problem.NO_LEADER`, or a stream:

    def watch(request: Request) -> Answer:
        async def events() -> AsyncGenerator[bytes, None]:
            async for event in node.watch(since=request.headers.get("last-event-id")):
                yield b"id: %d\\ndata: %s\\n\\n" % (event.revision, event.json)
        return Answer(events(), "text/event-stream", endless=True)

The next piece is asked for when the client takes more, and each piece is one chunk. When the client
has gone, the handler is cancelled where it waits (`asyncio.CancelledError`), and so is an endless
answer when the server stops; it may still give a last piece then. Nothing else limits the time that
a handler takes: it has deadlines of its own.
"""
import asyncio
import re
from binascii import a2b_base64
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar
from urllib.parse import parse_qs

import msgspec

from dengine._core.http.access import EVERYBODY, Holder
from dengine._core.http.response import REASONS, Problem
from dengine._model.outcomes import OUTCOMES, sentence
from dengine.errors import Error, RequestError, TooLargeError

KEY = re.compile(r"[!-~]{1,255}")
BAD_ESCAPE = re.compile("%(?![0-9A-Fa-f]{2}).{0,2}")
MAX_JSON_VALUES = 250_000       # in one body: 25 for each step of the largest transaction
INLINE_BYTES = 64 << 10         # of JSON that is processed on the node's loop, in a few ms
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    path: str                       # as it was sent, with its %XX
    query: str                      # likewise, without the question mark
    headers: Mapping[str, str]      # by lower-case name; of several lines, joined by ", "
    body: bytes
    holder: Holder = EVERYBODY      # who asks, and what he may do
    who: Callable[[], Holder] = lambda: EVERYBODY       # the same, as the tokens are by then
    peer: str = ""                  # the address that the request came from

    def parameters(self, *names: str) -> dict[str, str]:
        """Those of the query, by name. Raises RequestError for others, which may be mistyped."""
        return {name: value.decode(errors="replace")
                for name, value in self.raw_parameters(*names).items()}

    def raw_parameters(self, *names: str) -> dict[str, bytes]:
        """The same as bytes: a key need not be text."""
        if escape := BAD_ESCAPE.search(self.query):
            raise RequestError(f"{escape[0]} in the query is no escape: nothing was changed; write "
                               "the character % as %25")
        fields = parse_qs(self.query, keep_blank_values=True, errors="surrogateescape")
        for name, values in fields.items():
            if name not in names:
                raise RequestError(f"there is no parameter {raw(name).decode(errors='replace')}: "
                                   f"nothing was changed; use {', '.join(names)}")
            if len(values) > 1:
                raise RequestError(f"the parameter {name} comes {len(values)} times: nothing was "
                                   "changed; give it once")
        return {name: raw(values[0]) for name, values in fields.items()}


def raw(text: str) -> bytes:
    """The bytes that `surrogateescape` made this text of."""
    return text.encode(errors="surrogateescape")


@dataclass(frozen=True, slots=True)
class Answer:
    body: bytes | AsyncGenerator[bytes, None] = b""
    content_type: str = "application/json"
    status: int = 200
    code: str = "ok"                # for the counters; of a problem its own
    headers: Mapping[str, str] = field(default_factory=dict)
    size: int | None = None         # of a stream, where it is known: bytes
    endless: bool = False           # a stream that ends when its client leaves or the server stops


Handler = Callable[[Request], Answer | Problem | Awaitable[Answer | Problem]]


def once(request: Request) -> bytes | None:
    """Its Idempotency-Key."""
    key = request.headers.get("idempotency-key")
    if key is not None and not KEY.fullmatch(key):
        raise RequestError("Idempotency-Key is not one value of 1 to 255 visible characters: "
                           "nothing was changed; send a random one, a new one for each request")
    return None if key is None else key.encode()


def check_json_size(body: bytes) -> None:
    """Raises TooLargeError for JSON with too many values, before a decoder makes an object of each.
    """
    if len(body) <= MAX_JSON_VALUES:
        return
    if b"\\" in body:
        body = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    parts = body.split(b'"', 4 * MAX_JSON_VALUES)        # a field has up to two strings
    structure = b"".join(parts[::2])
    if len(parts) > 4 * MAX_JSON_VALUES or sum(map(structure.count, b",[{")) > MAX_JSON_VALUES:
        raise TooLargeError(f"the JSON has more than {MAX_JSON_VALUES} values: nothing was "
                            "changed; divide the request")


def from_base64(text: str) -> bytes:
    """Ignores line breaks, which many encoders add. Raises ValueError for other characters."""
    return a2b_base64(text.replace("\r", "").replace("\n", ""), strict_mode=True)


async def offload(size: int, work: Callable[..., T], *arguments: Any) -> T:
    """Runs work on `size` bytes of JSON: in a thread, if it would hold up the node's loop."""
    if size > INLINE_BYTES:
        return await asyncio.to_thread(work, *arguments)
    return work(*arguments)


def body_of(pieces: Iterator[bytes]) -> bytes | AsyncGenerator[bytes, None]:
    """Returns a short body whole, and a long one as a stream that is made as the client reads."""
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


def as_json(value: object, status: int = 200) -> Answer:
    return Answer(msgspec.json.encode(value), status=status)


def refusal(why: str, code: str, status: int, headers: Mapping[str, str] | None = None) -> Answer:
    """A problem (RFC 9457) that is in no table."""
    body = {"type": f"urn:dengine:problem:{code}", "title": REASONS[status],
            "status": status, "code": code, "detail": why}
    return Answer(msgspec.json.encode(body), "application/problem+json", status, code,
                  headers or {})


def refused(error: Error, code: str) -> Answer:
    """What became of the request, as the table of outcomes has it, or what is wrong with it: then
    the problem has this code."""
    row = OUTCOMES.get(error.outcome)
    if row is None and isinstance(error, RequestError):
        return refusal(f"{sentence(str(error))}.", code, 400)
    row = row or OUTCOMES["HAS_STOPPED"]
    why = row.detail() if str(error) == row.message() else sentence(str(error))
    return refusal(f"{why}.", row.code, row.http,
                   {"Retry-After": str(row.wait_s)} if row.wait_s else {})
