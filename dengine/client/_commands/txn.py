"""A transaction over HTTP: what a client asks, and what the answer is to the caller.

Decides how bytes lie in JSON: as text where they are UTF-8, else in base64 under a name that says
so. This loads no engine.
"""
from __future__ import annotations

import contextlib
import json
import os
from base64 import b64encode
from collections.abc import Mapping, Sequence
from reprlib import repr as shortened
from typing import Any, cast
from urllib.parse import quote

from dengine._model.outcomes import Outcome, Steps, conflict, unfenced
from dengine._model.types import Bytes, as_bytes, fence_of
from dengine._recipes.locks import WAITERS
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import bytes_in
from dengine.client._connection import Answer
from dengine.errors import ConflictError, RequestError

LONG = 4096  # bytes; no key is longer


def ask(compare: Steps, then: Steps | Sequence[str], otherwise: Steps,
        ready: bool = False) -> Request[Outcome]:
    """POST /txn. `ready`: the steps of `then` are JSON already, and nobody asks what they gave."""
    def result(answer: Answer) -> Outcome:
        said = json.loads(answer.body)
        if ready and said["succeeded"]:
            return Outcome(True, int(said["revision"]), None)
        return outcome(said, int(said["revision"]), cast("Steps", then), otherwise)

    parts = {"compare": compare, "then": then, "otherwise": otherwise}
    for name, steps in parts.items():
        if not isinstance(steps, (list, tuple)):
            raise RequestError(f"{name} is {shortened(steps)}: nothing was changed; give a list of "
                               "dicts")
    try:
        fields = ", ".join([
            f'"{name}": [{", ".join(cast("Sequence[str]", steps))}]' if steps is then and ready else
            f'"{name}": {json.dumps(plain(steps))}' for name, steps in parts.items() if steps])
        body = f"{{{fields}}}"
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(f"the transaction cannot be written as JSON, {error}: nothing was "
                           "changed; use numbers, text and bytes") from None
    return Request("POST", "/txn", f"Content-Length: {len(body)}\r\nIdempotency-Key: "
                   f"{os.urandom(16).hex()}\r\n", body.encode(), result)


def add(key: Bytes, n: int, ttl: float | None) -> Request[int]:
    """One step; a copy of it is told the number as well."""
    asked = ask((), [{"add": {"key": key, "n": n, "ttl": ttl}}], ())
    return Request(asked.method, asked.path, asked.headers, asked.body,
                   lambda answer: int(json.loads(answer.body)["number"]))


def clear(prefix: Bytes | None, start: Bytes | None, end: Bytes | None,
          limit: int | None) -> Request[int]:
    """DELETE /kv with a range."""
    if limit is not None and (not isinstance(limit, int) or limit < 0):
        raise RequestError(f"limit is {shortened(limit)}: nothing was changed; give a whole number "
                           "of keys")
    bounds = {"prefix": prefix, "start": start, "end": end,
              "limit": None if limit is None else str(int(limit))}
    query = "&".join([f"{name}={quote(as_bytes(value), safe='')}"
                      for name, value in bounds.items() if value is not None])
    return Request("DELETE", f"/kv?{query}", f"Idempotency-Key: {os.urandom(16).hex()}\r\n", b"",
                   lambda answer: int(json.loads(answer.body)["deleted"]))


# ----------------------------------------------------------------------------------------- to JSON
def plain(x: Any) -> Any:
    """The same without bytes, and with the id of a lease instead of it."""
    if isinstance(x, Mapping):
        found: dict[str, Any] = {}
        for name, value in x.items():
            if isinstance(value, (bytes, bytearray, memoryview)):
                found |= field(name, bytes(value))
            elif isinstance(value, str) and len(value) > LONG:
                found |= field(name, value.encode())
            else:
                found[name] = plain(getattr(value, "id", value) if name == "lease" else value)
        return found
    return [plain(each) for each in x] if isinstance(x, (list, tuple)) else x


def field(name: str, value: bytes) -> dict[str, str]:
    """Text where the value is UTF-8, unless it is long and its escapes outgrow base64."""
    with contextlib.suppress(UnicodeDecodeError):
        text = value.decode()
        if len(value) <= LONG or 3 * len(json.dumps(text)) <= 4 * len(value):
            return {name: text}
    return {f"{name}_base64": b64encode(value).decode()}


# --------------------------------------------------------------------------------------- from JSON
def outcome(said: Any, revision: int, then: Steps, otherwise: Steps) -> Outcome:
    results = said["results"]
    if results is not None:
        results = [given(*next(iter(step.items())), result, revision) for step, result in
                   zip(then if said["succeeded"] else otherwise, results, strict=True)]
    return Outcome(said["succeeded"], revision, results)


def given(name: str, fields: Any, said: Any, revision: int) -> Any:
    """What the call of that name gives."""
    if name == "put":
        return revision
    if name in ("get", "entry") and said is not None:
        value = bytes_in(said, "value")
        if name == "get":
            return value
        from dengine._core.base.interfaces import Entry  # a client that needs none loads no core

        return Entry(value, said["revision"], revision)
    if name in ("items", "keys"):
        return [(bytes_in(each, "key"), bytes_in(each, "value")) if name == "items"
                else bytes_in(each, "key") for each in said["items"]]
    if name == "txn":
        return outcome(said, revision, fields.get("then") or (), fields.get("otherwise") or ())
    return None if said is None else next(iter(said.values()))


# ----------------------------------------------------------------------------------------- a batch
def if_at(if_revisions: Mapping[Bytes, int] | None, fence: Any) -> tuple[Steps, Steps]:
    """The comparisons of a batch, and the steps that say why one fails."""
    compare: list[Mapping[str, Any]] = []
    otherwise: list[Mapping[str, Any]] = []
    if if_revisions is not None and not isinstance(if_revisions, Mapping):
        raise RequestError(f"if_revisions is {shortened(if_revisions)}: nothing was changed; give "
                           "a dict of keys and their revisions")
    if fence is not None:
        name, token = fence_of(fence)
        compare.append({"prefix": name + WAITERS, "oldest": token})
        otherwise.append({"txn": {"compare": compare[:1]}})
    for key, revision in (if_revisions or {}).items():
        compare.append({"key": key, "revision": revision})
        otherwise.append({"entry": {"key": key}})
    return compare, otherwise


def check(outcome: Outcome, if_revisions: Mapping[Bytes, int] | None, fence: Any) -> None:
    """Raises what a comparison of `if_at` that failed means."""
    if outcome.succeeded:
        return
    found = outcome.results
    if found is None:
        raise ConflictError("the conditions of this batch did not hold: nothing was changed; read "
                            "its keys again and decide anew")
    if fence is not None and not found.pop(0).succeeded:
        raise unfenced(*fence_of(fence))
    for (key, wanted), entry in zip((if_revisions or {}).items(), found, strict=True):
        revision = 0 if entry is None else entry.mod_revision
        if revision != wanted:
            raise conflict(as_bytes(key), wanted, revision)
