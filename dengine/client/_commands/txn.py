"""Transaction requests and their results.

In JSON, bytes are sent as text if they are UTF-8, and otherwise in a field named NAME_base64.
"""

from __future__ import annotations

import json
import re
from binascii import b2a_base64
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

import dengine
from dengine._model.arguments import (
    Duration,
    Fence,
    as_bytes,
    check_delete_limit,
    check_fence,
    seconds,
)
from dengine._model.names import WAITERS
from dengine._model.outcomes import Operations, Outcome, conflict, fence_error
from dengine._model.types import Bytes, Consistency, Entry
from dengine.client._commands import kv
from dengine.client._commands.kv import Request, idempotency_header
from dengine.client._commands.ranges import bytes_in, messages
from dengine.client._connection import Response
from dengine.errors import ConflictError, RequestError

if TYPE_CHECKING:
    from dengine._api.transact import Read

T = TypeVar("T")
READS = {"get", "entry", "items", "keys", "count", "txn"}  # the last if its branches are
SUCCEEDED = re.compile(
    rb'\{"succeeded":true,"revision":(?P<revision>[0-9]+),"number":(?P<number>-?[0-9]+),'
)
LONG_VALUE_BYTES = 4096  # longer values may be more compact in base64; keys are never longer


def request(compare: Operations, then: Operations, otherwise: Operations) -> Request[Outcome]:
    """Build POST /txn."""

    def result(response: Response) -> Outcome:
        data = json.loads(response.body)
        return outcome(data, int(data["revision"]), sent.get("then", ()), sent.get("otherwise", ()))

    parts = {"compare": compare, "then": then, "otherwise": otherwise}
    for name, operations in parts.items():
        if not isinstance(operations, (list, tuple)):
            raise RequestError(
                f"{name} must be a list of dicts, not this {type(operations).__name__}; "
                "nothing was changed"
            )
    try:
        # Copies, as the caller may reuse its lists before the response.
        sent = {name: to_json(part) for name, part in parts.items() if part}
        body = json.dumps(sent).encode()
        names = operation_names(sent)
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(
            f"the transaction cannot be encoded as JSON ({error}); use only numbers, str and bytes"
        ) from None
    return post(body, result, needs_results=not names <= {"put"}, reads_only=names <= READS)


def post(
    body: bytes, result: Callable[[Response], T], *, needs_results: bool, reads_only: bool = False
) -> Request[T]:
    headers = "" if reads_only else idempotency_header()
    return Request(
        "POST", "/txn", headers, body, result, None, None, False, needs_results, reads_only
    )


def operation_names(txn: object) -> set[str]:
    """Return the kinds of operations in all branches. The node reports malformed ones."""
    names: set[str] = set()
    for branch in (txn.get("then"), txn.get("otherwise")) if type(txn) is dict else ():
        for operation in branch if type(branch) is list else ():
            for name in operation if type(operation) is dict else ():
                names.add(name)
                if name == "txn":
                    names |= operation_names(operation[name])
    return names


def get_many(keys: list[bytes], consistency: Consistency) -> Request[list[bytes | None]]:
    def values(response: Response) -> list[bytes | None]:
        rows = messages().decode_reads(response.body).results
        if len(rows) != len(keys):
            raise ValueError("the response has another number of results")
        return [row and (row.value_base64 or row.value.encode()) for row in rows]

    return read_keys(keys, values, consistency)


def entries(keys: list[bytes]) -> Request[tuple[list[Read | None], int]]:
    """The same for a transaction. The result also has the revision at which they were read."""

    def result(response: Response) -> tuple[list[Read | None], int]:
        found = messages().decode_reads(response.body)
        return [
            row and (key, row.value_base64 or row.value.encode(), int(row.revision))
            for key, row in zip(keys, found.results, strict=True)
        ], found.revision

    return read_keys(keys, result, "linearizable")


def read_keys(
    keys: list[bytes], result: Callable[[Response], T], consistency: Consistency
) -> Request[T]:
    reads = [{"get": {"key": k.decode()} if k.isascii() else field("key", k)} for k in keys]
    read = post(messages().encode({"then": reads}), result, needs_results=False, reads_only=True)
    if consistency != "linearizable":
        read.path += "?consistency=" + consistency
        read.is_eventual = consistency == "eventual"
    return read


def add(key: Bytes, n: int, ttl: Duration | None) -> Request[int]:
    """Build a single-operation transaction. Even a deduplicated retry returns the new number."""
    if type(key) is str and type(n) is int and ttl is None and key.isascii():  # the usual case
        body = b'{"then":[{"add":{"key":%b,"n":%d}}]}' % (json.dumps(key).encode(), n)
    else:
        body = request((), [{"add": {"key": key, "n": n, "ttl": ttl}}], ()).body
    return post(body, added, needs_results=False)


def added(response: Response) -> int:
    found = SUCCEEDED.match(response.body)
    return int(found["number"] if found else json.loads(response.body)["number"])


class HttpWrites:
    """The `Writes` of the HTTP backend. The class itself is used, and has no instances."""

    put = staticmethod(kv.put)
    delete = staticmethod(kv.delete)
    add = staticmethod(add)
    txn = staticmethod(request)


def clear(
    prefix: Bytes | None, start: Bytes | None, end: Bytes | None, limit: int | None
) -> Request[int]:
    """Build DELETE /kv for a range."""
    check_delete_limit(limit)
    bounds = {"prefix": prefix, "start": start, "end": end}
    given = {name: as_bytes(value) for name, value in bounds.items() if value is not None}
    query = kv.query_of(given if limit is None else {**given, "limit": int(limit)})
    return Request("DELETE", f"/kv?{query}", idempotency_header(), b"", kv.member("deleted", int))


# ----------------------------------------------------------------------------------------- to JSON
def to_json(x: object) -> Any:
    """Return `x` in a form that JSON can encode: bytes as text or base64, leases as their ids."""
    if type(x) is dict or isinstance(x, Mapping):
        found: dict[str, object] = {}
        for name, value in x.items():
            if type(value) is int:
                found[name] = value
            elif isinstance(value, (bytes, bytearray, memoryview)):
                found |= field(name, bytes(value))
            elif isinstance(value, str) and len(value) > LONG_VALUE_BYTES:
                found |= field(name, value.encode())
            else:
                found[name] = to_json(getattr(value, "id", value) if name == "lease" else value)
        return found
    return [to_json(each) for each in x] if isinstance(x, (list, tuple)) else seconds(x)


def field(name: str, value: bytes) -> dict[str, str]:
    """Encode a value as text if it is UTF-8, unless it is long and base64 would be shorter."""
    try:
        text = value.decode()
        if len(value) <= LONG_VALUE_BYTES or 3 * len(json.dumps(text)) <= 4 * len(value):
            return {name: text}
    except UnicodeDecodeError:
        pass
    return {f"{name}_base64": b2a_base64(value, newline=False).decode()}


# --------------------------------------------------------------------------------------- from JSON
def outcome(data: Any, revision: int, then: Operations, otherwise: Operations) -> Outcome:
    results = data["results"]
    ran = then if data["succeeded"] else otherwise
    if {name for operation in ran for name in operation} <= {"put"}:  # known even after a retry
        results = [revision] * len(ran)
    elif results is not None:
        results = [
            operation_result(*next(iter(operation.items())), result, revision)
            for operation, result in zip(ran, results, strict=True)
        ]
    return Outcome(data["succeeded"], revision, results)


def operation_result(name: str, fields: Any, data: Any, revision: int) -> object:
    """Convert the result of one operation to what the method of the same name returns."""
    if name == "put":
        return revision
    if name in ("get", "entry") and data is not None:
        value = bytes_in(data, "value")
        if name == "get":
            return value
        return Entry(value, data["revision"], revision)
    if name == "items":
        return [(bytes_in(each, "key"), bytes_in(each, "value")) for each in data["items"]]
    if name == "keys":
        return [bytes_in(each, "key") for each in data["items"]]
    if name == "txn":
        return outcome(data, revision, fields.get("then") or (), fields.get("otherwise") or ())
    return None if data is None else next(iter(data.values()))


# ----------------------------------------------------------------------------------------- batches
def batch(
    operations: bytes, if_revisions: Mapping[Bytes, int] | None, fence: Fence | None
) -> Request[Outcome]:
    """Build the transaction of a batch. Its `otherwise` reads the revisions for a ConflictError."""
    compare: list[Mapping[str, object]] = []
    otherwise: list[Mapping[str, object]] = []
    if if_revisions is not None and not isinstance(if_revisions, Mapping):
        raise RequestError(
            f"if_revisions must be a dict of keys and revisions, not {type(if_revisions).__name__}"
        )
    if fence is not None:
        name, token = check_fence(fence)
        compare.append({"prefix": name + WAITERS, "oldest": token})
    for key, revision in (if_revisions or {}).items():
        compare.append({"key": key, "revision": revision})
        otherwise.append({"entry": {"key": key}})
    conditions = request(compare, (), otherwise)
    rest = b"," + conditions.body[1:] if compare else b"}"

    def result(response: Response) -> Outcome:
        if written := SUCCEEDED.match(response.body):  # its results say nothing more
            return Outcome(True, int(written["revision"]), None)
        found = conditions.result(response)
        if (
            not found.succeeded
            and fence is not None
            and dengine._api.locks.number_in(response) == 0
        ):
            raise fence_error(name, token)
        return found

    body = b'{"then":%b%b' % (operations, rest)
    return post(body, result, needs_results=False)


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
