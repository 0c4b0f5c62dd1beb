"""Builds the OpenAPI document of the client port from the rows of ../route_table.py.

Schemas come from the msgspec structs that the handlers use, and error responses from the outcome
table. Only JSON that is parsed or written without a struct is spelled out. Tests check a running
node against the document, and run clients that are generated from it.

Generators turn a union into code that is awkward to use, so alternatives are optional fields of one
object wherever the JSON allows it. Common generators also misread a `oneOf` of scalars, and a
schema that is both nullable and recursive.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import msgspec

from dengine._model.arguments import CONSISTENCIES
from dengine._model.outcomes import OUTCOMES
from dengine.version import VERSION

Spec = dict[str, object]
Content = Mapping[str, Spec | type]  # a schema or a msgspec struct, by content type
JSON, BYTES, PROBLEM = "application/json", "application/octet-stream", "application/problem+json"
REF = "#/components/schemas/{name}"
ANY_REQUEST = (400, 401, 403, 405, 408, 413, 414, 431)  # statuses below 500 that all routes share


def fields(required: str = "", *, closed: bool = False, **properties: Spec) -> Spec:
    return {
        "type": "object",
        "properties": properties,
        "required": required.split(),
        **({"additionalProperties": False} if closed else {}),
    }


def array(items: Spec) -> Spec:
    return {"type": "array", "items": items}


def ref(name: str) -> Spec:
    return {"$ref": REF.format(name=name)}


def nullable(schema: Spec) -> Spec:
    return schema | {"type": [schema["type"], "null"]}


def binary(*names: str) -> dict[str, Spec]:
    """Return the two fields of each byte string: as text, and in base64."""
    return {name + suffix: TEXT for name in names for suffix in ("", "_base64")}


def arguments(properties: Mapping[str, Spec], description: str) -> Spec:
    return fields("", closed=True, **properties) | {"description": description}


def relation(operand: Spec) -> Spec:
    """Return the schema of {">": operand}. It is a map, since signs are not identifiers."""
    return ONE_FIELD | {
        "description": "One of `=`, `!=`, `>` and `<`, with its operand.",
        "propertyNames": {"enum": ["=", "!=", ">", "<"]},
        "additionalProperties": operand,
    }


TEXT: Spec = {"type": "string"}
BOOL: Spec = {"type": "boolean"}
OBJECT: Spec = {"type": "object"}
NAME = TEXT | {"minLength": 1}
FLAG = TEXT | {"enum": ["1", "0"]}
INTEGER: Spec = {"type": "integer", "format": "int64"}  # without a format, many clients use 32 bits
NUMBER = INTEGER | {"minimum": 0}
LEASE = NUMBER | {"minimum": 1}
TTL: Spec = {"type": "number", "minimum": 0.001, "maximum": 3.1e9}
ONE_FIELD = OBJECT | {"minProperties": 1, "maxProperties": 1}
KEY = binary("key")
RANGE = binary("prefix", "start", "end")
LIMIT = NUMBER | {"minimum": 1}
WRITTEN = fields("revision", revision=NUMBER)
DELETED = fields("revision deleted", revision=NUMBER, deleted=NUMBER)
RESULT = {
    **KEY,
    "value": ref("ResultValue"),
    "value_base64": TEXT,
    **dict.fromkeys(("revision", "created", "version"), NUMBER),
    "lease": LEASE,
    "items": array(ref("Item")),
    "count": NUMBER,
    "deleted": ref("ResultDeleted"),
    "touched": BOOL,
}
SCHEMAS = {
    "Problem": fields(
        "type title status code detail",
        type=TEXT,
        title=TEXT,
        status=NUMBER,
        code=TEXT,
        cause=TEXT,
        detail=TEXT,
        revision=NUMBER,
    ),
    "Item": fields(
        "revision",
        key=TEXT,
        key_base64=TEXT,
        value=TEXT,
        value_base64=TEXT,
        revision=NUMBER,
        created=NUMBER,
        version=NUMBER,
        lease=nullable(LEASE),
        remaining={"type": ["number", "null"]},
    ),
    "Transaction": fields(
        closed=True,
        compare=array(ref("Comparison")),
        then=array(ref("Operation")),
        otherwise=array(ref("Operation")),
    ),
    "Comparison": arguments(
        {
            **KEY,
            **RANGE,
            "value": ref("ValueCondition"),
            "value_base64": TEXT,
            "exists": BOOL,
            **dict.fromkeys(
                ("revision", "created", "version", "lease", "count", "newest", "oldest"),
                ref("NumberCondition"),
            ),
        },
        "A key or a range, and one field to compare. `count`, `newest` and `oldest` need a range. "
        "To fence a transaction, compare `oldest` of the prefix `NAME/lock@` with the token.",
    ),
    "NumberCondition": {"oneOf": [NUMBER, relation(NUMBER)]},
    "ValueCondition": {"oneOf": [TEXT, relation(TEXT)]},
    "Operation": ONE_FIELD
    | arguments(
        {
            "put": ref("PutOperation"),
            "get": ref("KeyOperation"),
            "entry": ref("KeyOperation"),
            "delete": ref("KeyOperation"),
            "items": ref("ListOperation"),
            "keys": ref("ListOperation"),
            "count": ref("CountOperation"),
            "delete_range": ref("DeleteRangeOperation"),
            "add": ref("AddOperation"),
            "touch": ref("TouchOperation"),
            "txn": ref("Transaction"),
        },
        "Exactly one operation. A nested `txn` cannot contain another.",
    ),
    "PutOperation": arguments(
        binary("key", "value") | {"ttl": TTL, "lease": LEASE},
        "A key and its value, with at most one of `ttl` and `lease`.",
    ),
    "KeyOperation": arguments(KEY, "The key to read or delete."),
    "ListOperation": arguments(RANGE | {"limit": LIMIT, "reverse": BOOL}, "The range to read."),
    "CountOperation": arguments(RANGE, "The range to count."),
    "DeleteRangeOperation": arguments(
        RANGE | {"limit": LIMIT},
        "The range to delete. It needs at least one bound, and `end` must not be empty.",
    ),
    "AddOperation": arguments(
        KEY | {"n": INTEGER, "ttl": TTL}, "A counter, and the number to add (1 by default)."
    ),
    "TouchOperation": arguments(
        KEY | {"ttl": TTL}, "A key and its new TTL. Without one, the key no longer expires."
    ),
    "Outcome": fields(
        "succeeded revision number results",
        succeeded=BOOL,
        revision=NUMBER,
        number=INTEGER,
        results=nullable(array(ref("OperationResult")))
        | {"description": "One for each operation that ran. A retried write may get null."},
    ),
    "NestedResult": nullable(fields("", closed=False, **RESULT)),
    "OperationResult": nullable(
        fields("", closed=False, **RESULT, succeeded=BOOL, results=array(ref("NestedResult")))
    )
    | {
        "description": "`put` returns `revision`; `get` and `entry` an item, or null for a missing "
        "key; `items` and `keys` `items`; `count` `count`; `delete` and `delete_range` `deleted`; "
        "`add` `value`; `touch` `touched`; and `txn` `succeeded` and `results`."
    },
    "ResultDeleted": {
        "description": "Whether `delete` found its key, or how many keys `delete_range` deleted.",
        # The number comes first, because Jackson reads any number as a boolean too.
        "anyOf": [NUMBER, BOOL],
    },
    "ResultValue": {
        "description": "The text that `get` or `entry` read, or the sum after `add`.",
        "anyOf": [TEXT, INTEGER],
    },
}

# Schema and description by parameter name. An operation may override an entry.
PARAMETERS: dict[str, tuple[Spec, str]] = {
    "key": (NAME, "The key, percent-encoded."),
    "id": (LEASE, "The lease ID."),
    "machine": (NAME, "The name of the state machine."),
    "method": (NAME, "The name of the command or query."),
    "consistency": (
        TEXT | {"enum": CONSISTENCIES},
        "The read consistency. Defaults to the node's configured policy.",
    ),
    "ttl": (TTL, "Delete the key after this many seconds."),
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
    "skip_locks": (FLAG, "Leave out the keys of locks."),
    "export": (FLAG, "Stream each key with its remaining `ttl`, and omit the keys of locks."),
    "since": (
        NUMBER,
        "Send changes after this revision. Defaults to the current revision. A "
        "`Last-Event-ID` header takes precedence.",
    ),
    "previous": (FLAG, "Include the previous value with each change."),
    "Idempotency-Key": (
        NAME | {"maxLength": 255, "pattern": "^[!-~]+$"},
        "A unique random value. Retries with the same value are applied once.",
    ),
}


@dataclass(frozen=True)
class Operation:
    """One method on one path."""

    name: str
    summary: str
    returns: str  # description of the 200 response
    response: Content
    query: Sequence[str] = ()
    body: Content = field(default_factory=dict)
    optional_body: bool = False
    errors: Sequence[int] = ()  # in addition to those implied by the other fields
    not_found: str = ""  # description of the 404 response
    conflict: str = ""  # description of the 409 response
    gone: str = ""  # description of the 410 response
    idempotency_key: bool = True  # accepted, unless this is a GET
    overrides: Mapping[str, tuple[Spec, str]] = field(default_factory=dict)


def document(operations: Mapping[str, Operation]) -> bytes:
    """Return the OpenAPI 3.1 document for operations by route."""
    paths: dict[str, Spec] = {}
    types: list[type] = []
    for route, operation in operations.items():
        method, path = route.split()
        paths.setdefault(path, {})[method.lower()] = render(route, operation)
        schemas = *operation.body.values(), *operation.response.values()
        types += (each for each in schemas if isinstance(each, type))
    _, structs = msgspec.json.schema_components(types, ref_template=REF)
    for struct in structs.values():
        struct["properties"] = {name: portable(each) for name, each in struct["properties"].items()}
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {
                "title": "dengine",
                "version": VERSION,
                "description": (
                    "A strongly consistent key-value store. In JSON, bytes that are not UTF-8 are "
                    "base64-encoded, in a field whose name ends with _base64."
                ),
            },
            "paths": paths,
            "components": {"schemas": SCHEMAS | structs},
        }
    )


def portable(schema: Spec) -> Spec:
    """Rewrite msgspec's schema of a field so that generators give it a plain type of full width."""
    # The default is dropped, because it would make the field required in TypeScript.
    schema = {name: value for name, value in schema.items() if name != "default"}
    match schema:
        case {"anyOf": [dict(other), {"type": "null"}], **rest}:
            return nullable(portable(other | rest))
        case {"anyOf": [{"type": "integer"}, {"type": "number"}], **rest}:
            return rest | {"type": "number"}
        case {"items": dict(items)}:
            return schema | array(portable(items))
        case {"type": "integer"}:
            return schema | INTEGER
    return schema


def render(route: str, operation: Operation) -> Spec:
    """Return the OpenAPI Operation Object."""
    is_write = not route.startswith("GET")
    keyed = is_write and operation.idempotency_key
    known = {**PARAMETERS, **operation.overrides}
    locations = {
        "path": re.findall(r"{(\w+)}", route),
        "header": ["Idempotency-Key"] if keyed else [],
        "query": operation.query,
    }
    errors = error_codes(is_write, *operation.errors, *((409, 422) if keyed else ()))
    described = {404: operation.not_found, 409: operation.conflict, 410: operation.gone}
    errors |= {status: text for status, text in described.items() if text}
    spec: Spec = {
        "operationId": operation.name,
        "summary": operation.summary,
        "parameters": [
            parameter(name, location, *known[name])
            for location, names in locations.items()
            for name in names
        ],
        "responses": {"200": {"description": operation.returns, **content(operation.response)}}
        | {
            str(status): {"description": text, **content({PROBLEM: ref("Problem")})}
            for status, text in sorted(errors.items())
        },
    }
    if operation.body:
        spec["requestBody"] = {"required": not operation.optional_body, **content(operation.body)}
    return spec


def parameter(name: str, location: str, schema: Spec, description: str) -> Spec:
    return {
        "name": name,
        "in": location,
        "required": location == "path",
        "schema": schema,
        "description": description,
    }


def content(schemas: Content) -> Spec:
    return {
        "content": {
            kind: {"schema": ref(schema.__name__) if isinstance(schema, type) else schema}
            for kind, schema in schemas.items()
        }
    }


def error_codes(is_write: bool, *extra: int) -> dict[int, str]:
    """Return the problem codes that an operation can produce, comma-separated by status."""
    codes: dict[int, list[str]] = {}
    for row in OUTCOMES.values():
        if row.error is not None and (row.http >= 500 or row.http in (*ANY_REQUEST, *extra)):
            codes.setdefault(row.http, []).append(row.code)
    return {
        status: ", ".join(dict.fromkeys(names))
        for status, names in codes.items()
        if is_write or status not in (504, 507)
    }
