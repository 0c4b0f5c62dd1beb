"""The Request type, and the requests that read and write a single key."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Generator, Mapping
from functools import partial
from math import inf
from typing import Any, Generic, NamedTuple, TypeVar
from urllib.parse import quote, unquote

from dengine import errors
from dengine._model.arguments import (
    Duration,
    Fence,
    LeaseOrId,
    as_bytes,
    check_consistency,
    check_fence,
    check_key,
    check_revision,
    seconds,
)
from dengine._model.names import MSGPACK
from dengine._model.outcomes import conflict, fence_error
from dengine._model.types import Bytes, Consistency, Entry
from dengine.client._connection import Response
from dengine.client._response import NOT_FROM_NODE, revision_in

T = TypeVar("T")
ESCAPES = [quote(bytes([byte]), safe="") for byte in range(256)]  # faster than quote on each key
PLAIN = bytes(byte for byte in range(256) if len(ESCAPES[byte]) == 1) + b"/"
# A key of this length fits in a request line of 8 KiB, even if every byte is escaped.
SAFE_KEY_BYTES = 2048
WITH_BODY = "PUT", "POST"
PACKED = f"Content-Type: {MSGPACK}\r\n"
WRITTEN = b'{"revision":'  # how a node's response to a put begins


class Condition(NamedTuple):
    """The revision that a write requires its key to have; 0 if the key must not exist."""

    key: bytes
    revision: int


class Request(Generic[T]):
    """An HTTP request and the decoder of its response. Retries differ only in the Host header."""

    # This is the deadline header of all attempts, once it is chosen; see _deadline.py. If it is
    # empty, the write is not repeated once it may have arrived.
    deadline: str | None = None
    # After this time, `refresh_deadline` replaces the deadline, unless a byte has been sent.
    deadline_expires = inf
    refresh_deadline: Callable[..., Generator[Any, None, None]] | None = None
    may_renew = True  # the write may get another deadline
    # If the write was sent in a group that may have applied it, this is when it was sent.
    unknown_since: float | None = None
    # Makes the request to send instead if a node rejects this one, as one of release 0.10 does.
    fallback: Callable[[], Request[T]] | None = None
    # Makes the JSON of a body that is in MessagePack. It is the same write, so one Idempotency-Key
    # and one deadline serve for both.
    json_body: Callable[[], bytes] | None = None
    json_bytes = 0  # an upper bound on the length of that JSON

    def __init__(
        self,
        method: str,
        path: str,
        headers: str,  # each ending in CRLF; `encode` adds Content-Length
        body: bytes,
        result: Callable[[Response], T],  # decodes a successful response
        condition: Condition | None = None,
        fence: tuple[bytes, int] | None = None,  # lock name and token, unless a lease is named
        streamed: bool = False,  # `result` is called after the headers, and streams the body
        needs_results: bool = False,  # a deduplicated attempt has no results
        reads_only: bool = False,  # it changes nothing, although it is a POST
        is_eventual: bool = False,  # an eventual read; see LeaderSearch.before
        own_connection: bool = False,  # it leaves the open connections to other requests
    ) -> None:
        self.method, self.path, self.headers, self.body = method, path, headers, body
        self.result, self.condition, self.fence = result, condition, fence
        self.streamed, self.needs_results, self.reads_only = streamed, needs_results, reads_only
        self.is_eventual, self.own_connection = is_eventual, own_connection

    def _replace(self, **fields: object) -> Request[Any]:
        other: Request[Any] = Request.__new__(Request)
        vars(other).update(vars(self), **fields)
        return other

    @property
    def write(self) -> bool:
        return self.method != "GET" and not self.reads_only

    def use_json(self) -> None:
        """Make later attempts in JSON, which nodes of release 0.10 require."""
        if self.json_body is not None:
            self.body, self.json_body = self.json_body(), None
            self.headers = self.headers.replace(PACKED, "")

    def encode(self, host: str, headers: str = "") -> bytes:
        """Return the bytes to send to `host`, with extra `headers` that each end in CRLF."""
        length = f"Content-Length: {len(self.body)}\r\n" if self.method in WITH_BODY else ""
        head = (
            f"{self.method} {self.path} HTTP/1.1\r\nHost: {host}\r\n"
            f"Accept-Encoding: identity\r\n{headers}{length}{self.headers}{self.deadline or ''}\r\n"
        )
        return head.encode() + self.body

    def explain(self, error: errors.Error) -> errors.Error:
        """Return `error`, reworded to name the key or the lock that caused it where possible."""
        if isinstance(error, errors.ConflictError) and self.condition is not None:
            return conflict(*self.condition, error.revision)
        if isinstance(error, errors.LeaseLostError) and self.fence is not None:
            return fence_error(*self.fence)
        if type(error) is errors.RequestError and error.outcome == NOT_FROM_NODE:
            path = unquote(self.path.partition("?")[0])
            if "\0" in path:
                what = "a NUL byte (%00 in the path)"
            elif ".." in path.split("/"):
                what = "'..', which it resolves as in a path"
            else:
                return error
            return errors.RequestError(
                f"a proxy has refused the key because it contains {what}: nothing was "
                "changed; use txn() for such keys, or connect to the nodes directly"
            )
        return error


LEADER = Request("GET", "/leader", "", b"", lambda response: response)


def reach(path: str) -> Request[Response]:
    """Return a read that proxies route like `path`, and to which any node responds at once."""
    return Request("GET", f"{path.partition('?')[0]}?reach", "", b"", lambda response: response)


def member(name: str, convert: Callable[[Any], T]) -> Callable[[Response], T]:
    """Return a decoder whose result is one member of the JSON in a response."""
    return lambda response: convert(json.loads(response.body)[name])


def idempotency_header() -> str:
    """Return a new Idempotency-Key header, which all retries of one request share."""
    return f"Idempotency-Key: {os.urandom(16).hex()}\r\n"


# ------------------------------------------------------------------------------------- reads
def get(key: Bytes, default: T, consistency: Consistency | None) -> Request[bytes | T]:
    if default is None:
        return _read(key, consistency, _value)
    return _read(key, consistency, partial(_value, default=default))


def _value(response: Response, default: Any = None) -> Any:
    return default if response.status == 404 else response.body


def entry(key: Bytes, consistency: Consistency | None) -> Request[Entry | None]:
    def found(response: Response) -> Entry | None:
        if response.status == 404:
            return None
        mod_revision = revision_in(response.headers[b"ETag"].decode())
        return Entry(response.body, mod_revision, int(response.headers[b"Dengine-Revision"]))

    return _read(key, consistency, found)


def _read(
    key: Bytes, consistency: Consistency | None, result: Callable[[Response], T]
) -> Request[T]:
    accept = "Accept: application/octet-stream\r\n"
    if not consistency:
        return Request("GET", _path(key), accept, b"", result)
    path = _path(key)
    check_consistency(consistency)
    path += "?consistency=" + consistency
    return Request("GET", path, accept, b"", result, is_eventual=consistency == "eventual")


# ------------------------------------------------------------------------------------- writes
def put(
    key: Bytes,
    value: Bytes,
    if_revision: int | None,
    ttl: Duration | None = None,
    lease: LeaseOrId | None = None,
    fence: Fence | None = None,
) -> Request[int]:
    if if_revision is None and ttl is None and lease is None and fence is None:
        body = value if type(value) is bytes else as_bytes(value)
        return Request("PUT", _path(key), idempotency_header(), body, _revision)
    # The fence is checked first, because a lost lock is the most important error to report.
    lock = None if fence is None else check_fence(fence)
    params: dict[str, object] = {}
    if ttl is not None:
        params["ttl"] = seconds(ttl)
    if lease is not None:
        params["lease"] = getattr(lease, "id", lease)
    return _write("PUT", key, as_bytes(value), if_revision, _revision, lock, params)


def delete(key: Bytes, if_revision: int | None, fence: Fence | None = None) -> Request[bool]:
    lock = None if fence is None else check_fence(fence)
    return _write("DELETE", key, b"", if_revision, member("deleted", bool), lock, {})


def _write(
    method: str,
    key: Bytes,
    body: bytes,
    if_revision: int | None,
    result: Callable[[Response], T],
    lock: tuple[bytes, int] | None,
    params: dict[str, object],
) -> Request[T]:
    if lock is not None:
        name, token = lock
        params = {"lock": name, "token": token, **params}
    headers = idempotency_header()
    condition = None
    if if_revision is not None:
        condition = Condition(as_bytes(key), check_revision(if_revision))
        if condition.revision:
            headers += f'If-Match: "{condition.revision}"\r\n'
        else:
            headers += "If-None-Match: *\r\n"
    path = _path(key) + (f"?{query_of(params)}" if params else "")
    # A LeaseLostError is blamed on the lock, unless the write also names a lease.
    to_blame = None if "lease" in params else lock
    return Request(method, path, headers, body, result, condition, to_blame)


def _revision(response: Response) -> int:
    body = response.body
    digits = body[len(WRITTEN) : -1]
    if digits.isdigit() and body == WRITTEN + digits + b"}":
        return int(digits)
    return int(json.loads(body)["revision"])


def passes_proxies(key: bytes) -> bool:
    """Return whether the key is safe in a path. Proxies refuse NUL, '..' and long URLs."""
    return len(key) <= SAFE_KEY_BYTES and b"\0" not in key and b".." not in key.split(b"/")


def query_of(params: Mapping[str, object]) -> str:
    return "&".join(
        f"{name}={escaped(value if isinstance(value, bytes) else str(value).encode())}"
        for name, value in params.items()
    )


def escaped(data: bytes) -> str:
    if data.translate(None, PLAIN):
        return data.decode("latin-1").translate(ESCAPES)
    # For a key that needs no other escapes, this is three times as fast.
    return data.decode().replace("/", "%2F")


def _path(key: Bytes) -> str:
    name = key if type(key) is bytes and key else check_key(key)
    return "/kv/" + escaped(name)
