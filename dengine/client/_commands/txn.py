"""Transaction requests and their results.

In JSON, bytes are sent as text if they are UTF-8, and otherwise in a field named NAME_base64.
Batches and `transact` send MessagePack instead, and reads of many keys ask for it.
"""

from __future__ import annotations

import json
import re
from binascii import b2a_base64
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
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
from dengine._model.names import MSGPACK, WAITERS
from dengine._model.outcomes import (
    Change,
    Operations,
    Outcome,
    PackedOperations,
    conflict,
    fence_error,
)
from dengine._model.types import Bytes, Consistency, Entry
from dengine.client._commands import kv
from dengine.client._commands.kv import Request, idempotency_header
from dengine.client._commands.ranges import bytes_in, messages
from dengine.client._connection import Response
from dengine.errors import ConflictError, RequestError

if TYPE_CHECKING:
    from dengine._api.transact import Read

T = TypeVar("T")
# These operations only read. A nested `txn` does so if its branches do.
READS = {"get", "entry", "items", "keys", "count", "txn"}
SUCCEEDED = re.compile(
    rb'\{"succeeded":true,"revision":(?P<revision>[0-9]+),"number":(?P<number>-?[0-9]+),'
)
# In JSON, a pair needs this many bytes more than the base64 of its MessagePack.
NAMES_BYTES = 43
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
    with encoding():
        # The operations are copied, because the caller may reuse its lists before the response.
        sent = {name: to_json(part) for name, part in parts.items() if part}
        body = json.dumps(sent).encode()
        names = operation_names(sent)
    return post(body, result, needs_results=not names <= {"put"}, reads_only=names <= READS)


def packed(
    compare: PackedOperations, then: PackedOperations, otherwise: Operations
) -> Request[Outcome]:
    """Build POST /txn in MessagePack. `otherwise` may only read, and only it has results."""

    def result(response: Response) -> Outcome:
        if written := SUCCEEDED.match(response.body):
            return Outcome(True, int(written["revision"]), None)
        data = json.loads(response.body)
        return outcome(data, int(data["revision"]), (), otherwise)

    def json_body() -> bytes:
        shortest = messages().shortest
        comparisons = [
            {"key": each[0], "revision": each[1]} if isinstance(each, tuple) else each
            for each in compare
        ]
        with encoding():
            rest = json.dumps(to_json({"compare": comparisons, "otherwise": otherwise})).encode()
            operations = b",".join(
                shortest(each) if isinstance(each, tuple) else json.dumps(to_json(each)).encode()
                for each in then
            )
        return b'{"then":[%b],%b' % (operations, rest[1:])

    made = post(b"", result, needs_results=False, reads_only=not then)
    made.headers += kv.PACKED
    made.json_body = json_body
    try:
        made.body = messages().pack({"compare": compare, "then": then, "otherwise": otherwise})
    except (AttributeError, TypeError, ValueError, OverflowError):
        # The arguments are invalid, and encoding them as JSON leads to the usual error.
        made.use_json()
    count = len(compare) + len(then) + len(otherwise)
    made.json_bytes = len(made.body) * 4 // 3 + count * NAMES_BYTES
    return made


@contextmanager
def encoding() -> Iterator[None]:
    try:
        yield
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(
            f"the transaction cannot be encoded as JSON ({error}); use only numbers, str and bytes"
        ) from None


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
    return read_keys(keys, lambda response: reads_in(response, len(keys))[0], consistency)


def entries(keys: list[bytes]) -> Request[tuple[list[Read | None], int]]:
    """The same for a transaction. The result also has the revision at which they were read."""

    def result(response: Response) -> tuple[list[Read | None], int]:
        found = zip(keys, *reads_in(response, len(keys)), strict=True)
        reads = [None if value is None else (key, value, at) for key, value, at in found]
        return reads, int(response.header(b"Dengine-Revision"))

    return read_keys(keys, result, "linearizable")


def reads_in(response: Response, count: int) -> tuple[list[bytes | None], list[int]]:
    """Return the value and the mod_revision of each key. A node of release 0.10 sends JSON."""
    if response.header(b"Content-Type") == MSGPACK:
        values, revisions = messages().unpack_reads(response.body)
    else:
        rows = messages().decode_reads(response.body).results
        values = [row and (row.value_base64 or row.value.encode()) for row in rows]
        revisions = [int(row.revision) if row else 0 for row in rows]
    if len(values) != count:
        raise ValueError("the response has another number of results")
    return values, revisions


def read_keys(
    keys: list[bytes], result: Callable[[Response], T], consistency: Consistency
) -> Request[T]:
    reads = [{"get": {"key": k.decode()} if k.isascii() else field("key", k)} for k in keys]
    read = post(messages().encode({"then": reads}), result, needs_results=False, reads_only=True)
    read.headers = f"Accept: {MSGPACK}\r\n"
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
    packed_txn = staticmethod(packed)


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
    # The results of puts are known even if a deduplicated retry has returned none.
    if {name for operation in ran for name in operation} <= {"put"}:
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
    changes: list[Change], if_revisions: Mapping[Bytes, int] | None, fence: Fence | None
) -> Request[Outcome]:
    """Build the transaction of a batch. Its `otherwise` reads the revisions for a ConflictError."""
    compare: list[Mapping[str, object] | tuple[bytes, int]] = []
    otherwise: list[Mapping[str, object]] = []
    if if_revisions is not None and not isinstance(if_revisions, Mapping):
        raise RequestError(
            f"if_revisions must be a dict of keys and revisions, not {type(if_revisions).__name__}"
        )
    if fence is not None:
        name, token = check_fence(fence)
        compare.append({"prefix": name + WAITERS, "oldest": token})
    for key, revision in (if_revisions or {}).items():
        compare.append((as_bytes(key), revision))
        otherwise.append({"entry": {"key": as_bytes(key)}})
    write = packed(compare, changes, otherwise)
    if fence is None:
        return write

    def result(response: Response) -> Outcome:
        found = write.result(response)
        if not found.succeeded and dengine._api.locks.number_in(response) == 0:
            raise fence_error(name, token)
        return found

    return write._replace(result=result)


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
