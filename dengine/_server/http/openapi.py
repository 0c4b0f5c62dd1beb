"""The operations of the application port, and their OpenAPI document (GET /openapi.json).

application.py builds its routes from OPERATIONS. Schemas come from the msgspec structs that the
handlers use, and error responses from the outcome table. Only JSON that is parsed or written
without a struct is spelled out here. A test checks a running node against the document.
"""
from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

import msgspec

from dengine._core.http.body import Post
from dengine._model.arguments import CONSISTENCIES
from dengine._model.outcomes import OUTCOMES
from dengine._server.http import leases, ranges, txn, watch
from dengine._server.http.handler import Request, Response
from dengine._server.http.limits import NodeLimits
from dengine._server.http.locks import QueuePosition
from dengine.version import VERSION

Spec = dict[str, Any]
JSON, BYTES, PROBLEM = "application/json", "application/octet-stream", "application/problem+json"
REF = "#/components/schemas/{name}"
ANY_REQUEST = (400, 401, 403, 405, 408, 413, 414, 431)  # statuses below 500 that all routes share


def fields(required: str = "", *, closed: bool = False, **properties: Spec) -> Spec:
    return {"type": "object", "properties": properties, "required": required.split(),
            **({"additionalProperties": False} if closed else {})}


def array(items: Spec) -> Spec:
    return {"type": "array", "items": items}


def ref(name: str) -> Spec:
    return {"$ref": REF.format(name=name)}


TEXT, BOOL, OBJECT = {"type": "string"}, {"type": "boolean"}, {"type": "object"}
NAME, FLAG = TEXT | {"minLength": 1}, TEXT | {"enum": ["1", "0"]}
NUMBER: Spec = {"type": "integer", "minimum": 0, "maximum": 2**63 - 1}
LEASE = NUMBER | {"minimum": 1}
TXN_OPERATIONS = array(OBJECT | {"minProperties": 1, "maxProperties": 1,
                                 "additionalProperties": OBJECT})
WRITTEN = fields("revision", revision=NUMBER)
DELETED = fields("revision deleted", revision=NUMBER, deleted=NUMBER)
STRUCTS = (Post, leases.LeaseInfo, leases.LeasePage, leases.Renewal, leases.Revocation, NodeLimits,
           QueuePosition)
SCHEMAS = {
    "Problem": fields("type title status code detail", type=TEXT, title=TEXT, status=NUMBER,
                      code=TEXT, detail=TEXT, revision=NUMBER),
    "Item": fields("revision", key=TEXT, key_base64=TEXT, value=TEXT, value_base64=TEXT,
                   revision=NUMBER, created=NUMBER, version=NUMBER,
                   lease={"type": ["integer", "null"]}, remaining={"type": ["number", "null"]}),
    "Outcome": fields("succeeded revision number results", succeeded=BOOL, revision=NUMBER,
                      number=NUMBER | {"minimum": -2**63}, results={"type": ["array", "null"]}),
}

# Schema and description by parameter name. An operation may override an entry.
PARAMETERS: dict[str, tuple[Spec, str]] = {
    "key": (NAME, "The key, percent-encoded."),
    "id": (LEASE, "The lease ID."),
    "machine": (NAME, "The name of the state machine."),
    "method": (NAME, "The name of the command or query."),
    "consistency": (TEXT | {"enum": CONSISTENCIES},
                    "The read consistency. Defaults to the node's configured policy."),
    "ttl": ({"type": "number", "minimum": 0.001, "maximum": 3.1e9},
            "Delete the key after this many seconds."),
    "lease": (LEASE, "Attach the key to this lease."),
    "lock": (TEXT, "Apply the write only while this lock is held with `token`."),
    "token": (NUMBER, "The fencing token of `lock`."),
    "prefix": (TEXT, "Only keys with this prefix."),
    "start": (TEXT, "The lower bound of the range, inclusive."),
    "end": (TEXT, "The upper bound of the range, exclusive."),
    "limit": (NUMBER | {"maximum": 10_000}, "The maximum number of results."),
    "reverse": (FLAG, "Return the keys in descending order."),
    "keys": (FLAG, "Return only the keys, without values."),
    "count": (FLAG, "Return only the number of keys."),
    "since": (NUMBER, "Send changes after this revision. Defaults to the current revision. A "
                      "`Last-Event-ID` header takes precedence."),
    "previous": (FLAG, "Include the previous value with each change."),
    "Idempotency-Key": (NAME | {"maxLength": 255, "pattern": "^[!-~]+$"},
                        "A unique random value. Retries with the same value are applied once."),
}


@dataclass(frozen=True)
class Operation:
    """One method on one path. Bodies map content types to schemas."""

    route: str                              # "METHOD /path/{parameter}"
    summary: str
    returns: str                            # description of the 200 response
    response: Mapping[str, Spec]
    query: Sequence[str] = ()
    body: Mapping[str, Spec] = field(default_factory=dict)
    optional_body: bool = False
    errors: Sequence[int] = ()              # in addition to those implied by the other fields
    not_found: str = ""                     # description of the 404 response
    idempotency_key: bool = True            # accepted, unless this is a GET
    overrides: Mapping[str, tuple[Spec, str]] = field(default_factory=dict)


NO_KEY, NO_MACHINES = "The key does not exist.", "This node has no state machines."
OPERATIONS = {
    "getKey": Operation(
        "GET /kv/{key}", "Read a key", "The value, as JSON or raw bytes depending on `Accept`.",
        {JSON: fields(value=TEXT, value_base64=TEXT), BYTES: TEXT}, ["consistency"],
        not_found=NO_KEY),
    "putKey": Operation(
        "PUT /kv/{key}", "Write a key", "The revision of the write.", {JSON: WRITTEN},
        ["ttl", "lease", "lock", "token"], {BYTES: TEXT}, errors=[412, 415]),
    "deleteKey": Operation(
        "DELETE /kv/{key}", "Delete a key", "The revision, and 1 if the key existed or else 0.",
        {JSON: DELETED}, ["lock", "token"], errors=[412, 415]),
    "getRange": Operation(
        "GET /kv", "Read a range of keys",
        "A page of items and the `next` key, a count, or with NDJSON one item per line.",
        {JSON: fields(items=array(ref("Item")), revision=NUMBER, next={"type": ["string", "null"]},
                      next_base64=TEXT, count=NUMBER), ranges.LINES: TEXT}, ranges.PARAMETERS),
    "deleteRange": Operation(
        "DELETE /kv", "Delete a range of keys", "The revision and the number of keys deleted.",
        {JSON: DELETED}, txn.BOUNDS,
        overrides={"limit": (LEASE | {"maximum": 10**18}, "Delete at most this many keys.")}),
    "postKey": Operation(
        "POST /kv", "Write a key and value given as JSON", "The revision of the write.",
        {JSON: WRITTEN}, body={JSON: ref("Post")}, errors=[412, 415]),
    "transact": Operation(
        "POST /txn", "Run a transaction",
        "Whether the comparisons held, and the results of the branch that ran.",
        {JSON: ref("Outcome")}, body={JSON: fields(
            closed=True, compare=array(OBJECT), then=TXN_OPERATIONS, otherwise=TXN_OPERATIONS)}),
    "listLeases": Operation(
        "GET /leases", "List leases", "A page of leases.", {JSON: ref("LeasePage")},
        ["start", "limit", "consistency"],
        overrides={"start": (NUMBER, "The lowest lease ID to return.")}),
    "grantLease": Operation(
        "POST /leases", "Grant a lease with a TTL in seconds", "The new lease.",
        {JSON: ref("LeaseInfo")}, body={JSON: fields(
            "ttl", closed=True, ttl={"type": "number", "minimum": 1, "maximum": 1e9})}),
    "renewLeases": Operation(
        "POST /leases/renew", "Renew leases", "How many were renewed, and which are gone.",
        {JSON: ref("Renewal")}, body={JSON: fields("ids", closed=True, ids=array(LEASE))},
        idempotency_key=False),
    "getLease": Operation(
        "GET /leases/{id}", "Read a lease", "The lease and its keys.", {JSON: ref("LeaseInfo")},
        ["consistency"], not_found="The lease does not exist."),
    "revokeLease": Operation(
        "DELETE /leases/{id}", "Revoke a lease and delete its keys", "Whether the lease existed.",
        {JSON: ref("Revocation")}),
    "getItem": Operation(
        "GET /item/{key}", "Read a key with its metadata",
        "The value with its revisions, version, lease and remaining TTL.", {JSON: ref("Item")},
        ["consistency"], not_found=NO_KEY),
    "watch": Operation(
        "GET /watch", "Watch a key or a range", "Server-sent events, one per revision.",
        {watch.EVENTS: TEXT}, watch.PARAMETERS,
        overrides={"key": (TEXT, "Watch this single key instead of a range.")}),
    "getLimits": Operation(
        "GET /limits", "Read this node's size limits", "The limits and the cluster version.",
        {JSON: ref("NodeLimits")}),
    "getWaiter": Operation(
        "GET /waiter", "Read a waiter's position in a lock's queue",
        "Whether it is queued, and behind which key.", {JSON: ref("QueuePosition")},
        ["key", "token"], overrides={"key": (TEXT, "The waiter's key, `NAME/lock@ID`."),
                                     "token": (NUMBER, "The waiter's fencing token.")}),
    "listMachines": Operation(
        "GET /machines", "List the state machines", "Each machine's commands and queries by name.",
        {JSON: OBJECT | {"additionalProperties": OBJECT | {
            "additionalProperties": fields("takes changes", changes=BOOL)}}},
        not_found=NO_MACHINES),
    "callMachine": Operation(
        "POST /machines/{machine}/{method}", "Call a state machine's command or query",
        "The return value.", {JSON: fields("result", result={})}, ["consistency"],
        {JSON: {"type": ["object", "array"], "description": "The arguments, by name or position."}},
        optional_body=True, errors=[406], not_found=NO_MACHINES),
    "getOpenApi": Operation(
        "GET /openapi.json", "Read this document", "An OpenAPI 3.1 document.", {JSON: OBJECT}),
}


def describe(_: Request) -> Response:
    return Response(description())


@cache
def description() -> bytes:
    """Return the OpenAPI 3.1 document as JSON."""
    paths: Spec = {}
    for name, operation in OPERATIONS.items():
        method, path = operation.route.split()
        paths.setdefault(path, {})[method.lower()] = {"operationId": name, **render(operation)}
    _, structs = msgspec.json.schema_components(STRUCTS, ref_template=REF)
    return msgspec.json.encode({
        "openapi": "3.1.0",
        "info": {"title": "dengine", "version": VERSION, "description": (
            "A strongly consistent key-value store. In JSON, bytes that are not UTF-8 are "
            "base64-encoded, in a field whose name ends with _base64.")},
        "paths": paths, "components": {"schemas": SCHEMAS | structs}})


def render(operation: Operation) -> Spec:
    """Return the OpenAPI Operation Object."""
    is_write = not operation.route.startswith("GET")
    keyed = is_write and operation.idempotency_key
    known = {**PARAMETERS, **operation.overrides}
    locations = {"path": re.findall(r"{(\w+)}", operation.route),
                 "header": ["Idempotency-Key"] if keyed else [], "query": operation.query}
    errors = error_codes(is_write, *operation.errors, *((409, 422) if keyed else ()))
    if operation.not_found:
        errors[404] = operation.not_found
    spec: Spec = {
        "summary": operation.summary,
        "parameters": [{"name": name, "in": location, "required": location == "path",
                        "schema": known[name][0], "description": known[name][1]}
                       for location, names in locations.items() for name in names],
        "responses": {"200": {"description": operation.returns, **content(operation.response)}} | {
            str(status): {"description": text, **content({PROBLEM: ref("Problem")})}
            for status, text in sorted(errors.items())}}
    if operation.body:
        spec["requestBody"] = {"required": not operation.optional_body, **content(operation.body)}
    return spec


def content(schemas: Mapping[str, Spec]) -> Spec:
    return {"content": {kind: {"schema": schema} for kind, schema in schemas.items()}}


def error_codes(is_write: bool, *extra: int) -> dict[int, str]:
    """Return the problem codes that an operation can produce, comma-separated by status."""
    codes: dict[int, list[str]] = {}
    for row in OUTCOMES.values():
        if row.error is not None and (row.http >= 500 or row.http in (*ANY_REQUEST, *extra)):
            codes.setdefault(row.http, []).append(row.code)
    return {status: ", ".join(dict.fromkeys(names)) for status, names in codes.items()
            if is_write or status not in (504, 507)}
