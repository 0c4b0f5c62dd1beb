"""Logs which client deleted a range, made a costly request or met a limit.

These lines let an operator find the client and the prefix behind an incident. Their rate is bounded
for each client, and for all together. They contain prefixes and the names of tokens, but neither
values nor the last part of a key.
"""

from __future__ import annotations

import logging
import re
import time
from asyncio import BaseTransport
from collections import deque
from collections.abc import Hashable
from contextvars import ContextVar
from typing import NamedTuple, Protocol
from urllib.parse import unquote

from dengine._core.http.access import prefix_end
from dengine._model.names import masked
from dengine._model.outcomes import LIMIT_CODES
from dengine._model.status_text import size
from dengine._security import audit
from dengine._security.tokens import redacted
from dengine._system.rate_limiter import LogRateLimiter, with_count

COSTLY_BYTES = 128 << 10  # of a request or a response
COSTLY_KEYS = 100_000  # in a count
MANY_DELETES = 100  # in a transaction, which is then logged like a deleted range
MAX_CHARS = 200  # of a key or a query
LINES_PER_MINUTE = 20  # of each kind, for all clients together
RECENT_S = 60.0  # how long the status page shows a refusal
# This matches what precedes a key or a lock's name in a path or a query, and then that key.
KEY_IN_TARGET = re.compile(r"(^/(?:kv|item|locks)/|[?&](?:key|start|end|lock)=)((?<=/)[^?]*|[^&]*)")

log = logging.getLogger("dengine.clients")


class Origin(NamedTuple):
    """Who sent a request."""

    method: str  # of HTTP or gRPC
    token: str  # the token's name; empty if the request has none
    address: str
    target: str | bytes = ""  # the path and query of an HTTP request


class Request(Protocol):
    def origin(self) -> Origin: ...


current: ContextVar[Request] = audit.request  # the request that this task is serving
ranges: ContextVar[tuple[Request, bytes, bytes | None] | None] = ContextVar("range", default=None)


def note_deletion(count: int, what: str = "", is_range: bool = True) -> None:
    """Log that the current request has deleted a range, or many keys.

    Routine deletions should not hide a mistake, so each order of magnitude has its own limit, and
    another range does not count as a repeat.
    """
    if count and (request := current.get(None)):
        origin = request.origin()
        kind = "deleted", len(str(count))
        if times := due(kind, origin, burst=5, detail=is_range and hash((what, origin.target))):
            report(logging.INFO, origin, f"deleted {count:,} keys{what and f' {what}'}", times)


def note_size(count: int, origin: Origin | None = None) -> None:
    """Log a request, by default the current one, if this size of it or its response is costly."""
    if count > COSTLY_BYTES:
        note_costly(count, origin=origin)


def note_costly(count: int, unit: str = "", origin: Origin | None = None) -> None:
    """Log that a request or its response had this many bytes, or else of `unit`."""
    request = None if origin else current.get(None)
    origin = request.origin() if request else origin
    if origin and (times := due("costly", origin, burst=1)):
        amount = f"{count:,} {unit}" if unit else size(count)
        text = f"costly request, {amount}"
        # A range noted for another request was only inherited with the task's context.
        if (asked := ranges.get()) and asked[0] is request:
            text += f" {describe_range(None, *asked[1:])}"
        report(logging.INFO, origin, text, times)


def note_range(start: bytes, end: bytes | None) -> None:
    """Remember for `note_costly` which keys the body of the current request asks for."""
    ranges.set((current.get(), start, end))


def note_refusal(code: str, origin: Origin | None = None) -> None:
    """Log a request, by default the current one, if `code` says that it met a limit."""
    if code not in LIMIT_CODES:
        return
    # A request that is too large concerns only its client, so the status page does not show it.
    if not code.endswith("too_large"):
        refusals[code] = time.monotonic()
    if origin is None and (request := current.get(None)):
        origin = request.origin()
    if origin is not None and (times := due(("refused", code), origin, burst=2)):
        report(logging.WARNING, origin, f"refused with {code}", times)


def recent_refusals() -> list[str]:
    """Return the codes of the node's limits that have refused a request in the last minute."""
    return sorted(code for code, at in refusals.items() if at > time.monotonic() - RECENT_S)


def describe_range(prefix: object = None, start: object = None, end: object = None) -> str:
    # etcd's clients express a prefix as a range, which is shown as a prefix again.
    if not prefix and isinstance(start, bytes) and end == prefix_end(start):
        prefix, start, end = start, None, None
    parts = [f"with the prefix {quoted(prefix)}"] if prefix else []
    bounds = {"from": start, "up to": end}
    parts += (f"{words} {quoted_key(key)}" for words, key in bounds.items() if key)
    return " ".join(parts)


def address_of(transport: BaseTransport) -> str:
    peer = transport.get_extra_info("peername")
    return str(peer[0]) if isinstance(peer, tuple) else ""


def due(kind: Hashable, origin: Origin, burst: int, detail: Hashable = None) -> int | None:
    """Count an occurrence. If a line is due, return how many it stands for."""
    now = time.monotonic()
    logged = logged_at.get(kind) or logged_at.setdefault(kind, deque(maxlen=LINES_PER_MINUTE))
    if len(logged) == LINES_PER_MINUTE and now < logged[0] + 60:
        return None
    repeated = kind, origin.method, origin.token, origin.address, detail
    if times := by_client.due(repeated, burst=burst):
        logged.append(now)
    return times


def report(level: int, origin: Origin, what: str, times: int) -> None:
    token = f"the token {quoted(origin.token)}" if origin.token else "a client"
    target = f" {quoted_target(origin.target)}" if origin.target else ""
    line = f"{what}: {origin.method}{target} by {token} at {origin.address or 'a local socket'}"
    log.log(level, "%s", with_count(line, times))


def quoted_target(target: str | bytes) -> str:
    """Quote the path and query of a request, without the last part of any key in them."""
    return quoted(KEY_IN_TARGET.sub(lambda key: key[1] + masked(unquote(key[2])), text_of(target)))


def quoted_key(key: object) -> str:
    return quoted(masked(text_of(key)))


def quoted(data: object) -> str:
    text = redacted(text_of(data))
    return repr(text if len(text) <= MAX_CHARS else f"{text[:MAX_CHARS]}…")


def text_of(data: object) -> str:
    return data.decode(errors="backslashreplace") if isinstance(data, bytes) else str(data)


by_client = LogRateLimiter()
logged_at: dict[Hashable, deque[float]] = {}  # the times of the latest lines of each kind
refusals: dict[str, float] = {}  # when each code was last used, in monotonic time
