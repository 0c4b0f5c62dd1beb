"""What each call of a client asks over HTTP, and what the answer is to the caller.

Decides paths, headers and conditions, for the blocking client and for the one of asyncio. Knows no
node and no connection, and not which answers are final.
"""
from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, TypeVar, get_args
from urllib.parse import quote

from dengine import errors
from dengine._model.outcomes import OUTCOMES, conflict, unfenced
from dengine._model.types import Bytes, as_bytes, fence_of
from dengine.client._connection import Answer
from dengine.client._response import revision_in

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Entry

Consistency = Literal["linearizable", "lease", "eventual"]
POLICIES = get_args(Consistency)
T = TypeVar("T")


class Wanted(NamedTuple):
    """The revision at which a key has to be for a write; 0: it must not exist."""

    key: bytes
    revision: int


class Request(NamedTuple, Generic[T]):
    """One request; all copies of it are the same but for the name of the node."""

    method: str
    path: str
    headers: str  # each with its line end
    body: bytes
    result: Callable[[Answer], T]  # what the caller gets, of an answer that is a result
    wanted: Wanted | None = None
    fence: tuple[bytes, int] | None = None  # name and token of a lock; None also if it has a lease
    streamed: bool = False  # `result` gets the head of the answer; the body is read by and by

    @property
    def write(self) -> bool:
        return self.method != "GET"

    def to(self, host: str, more: str = "") -> bytes:
        """What is sent to that node; `more` headers, each with its line end."""
        head = (f"{self.method} {self.path} HTTP/1.1\r\nHost: {host}\r\n"
                f"Accept-Encoding: identity\r\n{more}{self.headers}\r\n")
        return head.encode() + self.body

    def refused(self, error: errors.Error) -> errors.Error:
        """It names the key, the revision that it was to have, and the one that it has; or the lock
        that was to be held."""
        if isinstance(error, errors.ConflictError) and self.wanted is not None:
            return conflict(*self.wanted, error.revision)
        if isinstance(error, errors.LeaseLostError) and self.fence is not None:
            return unfenced(*self.fence)
        if type(error) is errors.RequestError and "%00" in self.path.partition("?")[0] and (
                "not from a node" in str(error)):
            return errors.RequestError(
                "a proxy has refused the key, which has a zero byte (%00 in the path): nothing was "
                "changed; use txn() for such keys, or connect to the nodes directly")
        return error


# ------------------------------------------------------------------------------------- reads
def get(key: Bytes, default: T, consistency: Consistency | None) -> Request[bytes | T]:
    def value(answer: Answer) -> bytes | T:
        return default if answer.status == 404 else answer.body

    return _read(key, consistency, value)


def entry(key: Bytes, consistency: Consistency | None) -> Request[Entry | None]:
    def found(answer: Answer) -> Entry | None:
        from dengine._core.base.interfaces import Entry  # a client that needs none loads no core

        return None if answer.status == 404 else Entry(
            answer.body, revision_in(answer.headers[b"etag"]),
            int(answer.headers[b"dengine-revision"]))

    return _read(key, consistency, found)


def _read(key: Bytes, consistency: Consistency | None,
          result: Callable[[Answer], T]) -> Request[T]:
    check_policy(consistency)
    path = _path(key) + (f"?consistency={quote(consistency)}" if consistency else "")
    return Request("GET", path, "Accept: application/octet-stream\r\n", b"", result)


def check_policy(consistency: str | None) -> None:
    """Raises RequestError."""
    if consistency and consistency not in POLICIES:
        raise errors.ArgumentError(f"consistency is one of {', '.join(POLICIES)}, not "
                                   f"{consistency!r}: nothing was asked")


# ------------------------------------------------------------------------------------- writes
def put(key: Bytes, value: Bytes, if_revision: int | None, ttl: float | None = None,
        lease: Any = None, fence: Any = None) -> Request[int]:
    more = _fenced(fence)
    if ttl is not None:
        more["ttl"] = ttl
    if lease is not None:
        more["lease"] = getattr(lease, "id", lease)
    return _write("PUT", key, as_bytes(value), if_revision,
                  lambda answer: int(_said(answer)["revision"]), more)


def delete(key: Bytes, if_revision: int | None, fence: Any = None) -> Request[bool]:
    return _write("DELETE", key, None, if_revision, lambda answer: bool(_said(answer)["deleted"]),
                  _fenced(fence))


def _fenced(fence: Any) -> dict[str, Any]:
    """What a write says of the lock that has to be held."""
    if fence is None:
        return {}
    name, token = fence_of(fence)
    return {"lock": name, "token": token}


def _write(method: str, key: Bytes, body: bytes | None, if_revision: int | None,
           result: Callable[[Answer], T], more: dict[str, Any]) -> Request[T]:
    headers = "" if body is None else f"Content-Length: {len(body)}\r\n"
    headers += f"Idempotency-Key: {os.urandom(16).hex()}\r\n"
    wanted = None
    if if_revision is not None:
        wanted = Wanted(as_bytes(key), revision_of(if_revision))
        headers += f'If-Match: "{wanted.revision}"\r\n' if wanted.revision else (
            "If-None-Match: *\r\n")
    query = "&".join(f"{name}={quote(said if isinstance(said, bytes) else str(said), safe='')}"
                     for name, said in more.items())
    path = _path(key) + (query and f"?{query}")
    fence = (more["lock"], more["token"]) if "lock" in more and "lease" not in more else None
    return Request(method, path, headers, body or b"", result, wanted, fence)


def revision_of(if_revision: int) -> int:
    """Raises RequestError in the words of the caller: a node would speak of headers."""
    revision = int(if_revision)
    if not 0 <= revision < 1 << 63:
        raise errors.RevisionError(f"the condition names the revision {revision}, which no key can "
                                   "have: nothing was changed; give the mod_revision of the key, "
                                   "or 0 if it must not exist")
    return revision


def _said(answer: Answer) -> Any:
    return json.loads(answer.body)


def condition(if_revision: int | None, if_match: int | None, if_none_match: bool) -> int | None:
    """The one of a write, as `if_revision` has it, however it was given."""
    given = [revision for revision in (if_revision, if_match, 0 if if_none_match else None)
             if revision is not None]
    if len({*given}) > 1:
        raise errors.RequestError(OUTCOMES["BAD_CONDITION"].message(
            advice="give if_revision alone; 0 means that the key must not exist"))
    return given[0] if given else None


# ------------------------------------------------------------------------------------- keys
def _path(key: Bytes) -> str:
    name = as_bytes(key)
    if not name:
        raise errors.TooLargeError("the key is empty: nothing was changed; a key has 1 byte or "
                                   "more")
    return "/kv/" + quote(name, safe="")
