"""Transaction requests and their results.

In JSON, bytes are sent as text if they are UTF-8, and otherwise in a field named NAME_base64.
"""

from __future__ import annotations

import contextlib
import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from reprlib import repr as shortened
from typing import Any, cast
from urllib.parse import quote

from dengine._model.arguments import Duration, as_bytes, check_delete_limit, check_fence, seconds
from dengine._model.outcomes import Operations, Outcome, conflict, fence_error
from dengine._model.types import Bytes, Entry
from dengine._recipes.locks import WAITERS, failed_comparison
from dengine.client._commands.kv import Request, idempotency_header
from dengine.client._commands.ranges import bytes_in
from dengine.client._connection import Response
from dengine.errors import ConflictError, RequestError

LONG_VALUE_BYTES = 4096  # longer values may be more compact in base64; keys are never longer


def request(
    compare: Operations,
    then: Operations | Sequence[str],
    otherwise: Operations,
    encoded: bool = False,
) -> Request[Outcome]:
    """Build POST /txn. If `encoded`, `then` is already JSON and its results are not decoded."""

    def result(response: Response) -> Outcome:
        data = json.loads(response.body)
        if encoded and data["succeeded"]:
            return Outcome(True, int(data["revision"]), None)
        return outcome(data, int(data["revision"]), sent.get("then", ()), sent.get("otherwise", ()))

    parts = {"compare": compare, "then": then, "otherwise": otherwise}
    for name, operations in parts.items():
        if not isinstance(operations, (list, tuple)):
            raise RequestError(
                f"{name} must be a list of dicts, not {shortened(operations)}; nothing was changed"
            )
    try:
        sent: dict[str, Any] = {}  # copies, as the caller may reuse its lists before the response
        fields = ", ".join(
            [
                f'"{name}": [{", ".join(cast("Sequence[str]", part))}]'
                if part is then and encoded
                else f'"{name}": {json.dumps(sent.setdefault(name, to_json(part)))}'
                for name, part in parts.items()
                if part
            ]
        )
        body = f"{{{fields}}}"
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(
            f"the transaction cannot be encoded as JSON ({error}); use only numbers, str and bytes"
        ) from None
    return Request(
        "POST",
        "/txn",
        f"Content-Length: {len(body)}\r\n{idempotency_header()}",
        body.encode(),
        result,
    )


def add(key: Bytes, n: int, ttl: Duration | None) -> Request[int]:
    """Build a single-operation transaction. Even a deduplicated retry returns the new number."""
    inner = request((), [{"add": {"key": key, "n": n, "ttl": ttl}}], ())
    return Request(
        inner.method,
        inner.path,
        inner.headers,
        inner.body,
        lambda response: int(json.loads(response.body)["number"]),
    )


def clear(
    prefix: Bytes | None, start: Bytes | None, end: Bytes | None, limit: int | None
) -> Request[int]:
    """Build DELETE /kv for a range."""
    check_delete_limit(limit)
    bounds = {
        "prefix": prefix,
        "start": start,
        "end": end,
        "limit": None if limit is None else str(int(limit)),
    }
    query = "&".join(
        [
            f"{name}={quote(as_bytes(value), safe='')}"
            for name, value in bounds.items()
            if value is not None
        ]
    )
    return Request(
        "DELETE",
        f"/kv?{query}",
        idempotency_header(),
        b"",
        lambda response: int(json.loads(response.body)["deleted"]),
    )


# ----------------------------------------------------------------------------------------- to JSON
def to_json(x: Any) -> Any:
    """Return `x` in a form that JSON can encode: bytes as text or base64, leases as their ids."""
    if isinstance(x, Mapping):
        found: dict[str, Any] = {}
        for name, value in x.items():
            if isinstance(value, (bytes, bytearray, memoryview)):
                found |= field(name, bytes(value))
            elif isinstance(value, str) and len(value) > LONG_VALUE_BYTES:
                found |= field(name, value.encode())
            else:
                found[name] = to_json(getattr(value, "id", value) if name == "lease" else value)
        return found
    return [to_json(each) for each in x] if isinstance(x, (list, tuple)) else seconds(x)


def field(name: str, value: bytes) -> dict[str, str]:
    """Encode a value as text if it is UTF-8, unless it is long and base64 would be shorter."""
    with contextlib.suppress(UnicodeDecodeError):
        text = value.decode()
        if len(value) <= LONG_VALUE_BYTES or 3 * len(json.dumps(text)) <= 4 * len(value):
            return {name: text}
    return {f"{name}_base64": b64encode(value).decode()}


# --------------------------------------------------------------------------------------- from JSON
def outcome(data: Any, revision: int, then: Operations, otherwise: Operations) -> Outcome:
    results = data["results"]
    if results is not None:
        ran = then if data["succeeded"] else otherwise
        results = [
            operation_result(*next(iter(operation.items())), result, revision)
            for operation, result in zip(ran, results, strict=True)
        ]
    return Outcome(data["succeeded"], revision, results)


def operation_result(name: str, fields: Any, data: Any, revision: int) -> Any:
    """Convert the result of one operation to what the method of the same name returns."""
    if name == "put":
        return revision
    if name in ("get", "entry") and data is not None:
        value = bytes_in(data, "value")
        if name == "get":
            return value
        return Entry(value, data["revision"], revision)
    if name in ("items", "keys"):
        return [
            (bytes_in(each, "key"), bytes_in(each, "value"))
            if name == "items"
            else bytes_in(each, "key")
            for each in data["items"]
        ]
    if name == "txn":
        return outcome(data, revision, fields.get("then") or (), fields.get("otherwise") or ())
    return None if data is None else next(iter(data.values()))


# ----------------------------------------------------------------------------------------- batches
def batch(
    operations: Sequence[str], if_revisions: Mapping[Bytes, int] | None, fence: Any
) -> Request[Outcome]:
    """Build the transaction of a batch. Its `otherwise` reads the revisions for a ConflictError."""
    compare: list[Mapping[str, Any]] = []
    otherwise: list[Mapping[str, Any]] = []
    if if_revisions is not None and not isinstance(if_revisions, Mapping):
        raise RequestError(
            f"if_revisions must be a dict of keys and revisions, not {shortened(if_revisions)}"
        )
    if fence is not None:
        name, token = check_fence(fence)
        compare.append({"prefix": name + WAITERS, "oldest": token})
    for key, revision in (if_revisions or {}).items():
        compare.append({"key": key, "revision": revision})
        otherwise.append({"entry": {"key": key}})
    inner = request(compare, operations, otherwise, encoded=True)

    def result(response: Response) -> Outcome:
        found = inner.result(response)
        if not found.succeeded and fence is not None and failed_comparison(response) == 0:
            raise fence_error(name, token)
        return found

    return inner._replace(result=result)


def check(outcome: Outcome, if_revisions: Mapping[Bytes, int] | None) -> None:
    """Raise ConflictError if a batch has failed."""
    if outcome.succeeded:
        return
    found = outcome.results
    if found is None:
        raise ConflictError(
            "a condition of the batch failed: nothing was changed; read its keys "
            "again before retrying"
        )
    for (key, expected), entry in zip((if_revisions or {}).items(), found, strict=True):
        revision = 0 if entry is None else entry.mod_revision
        if revision != expected:
            raise conflict(as_bytes(key), expected, revision)
