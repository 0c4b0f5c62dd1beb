"""GET /openapi.json: the description of the application port.

A test asks a running node whatever this describes, and compares the answers with it. What becomes
of a request stands in the table of outcomes, from which the problems here come.
"""
from __future__ import annotations

from functools import cache
from typing import Any

import msgspec

from dengine._model.outcomes import OUTCOMES
from dengine._server.http.handler import Answer, Request
from dengine.version import VERSION

Spec = dict[str, Any]
TEXT = {"type": "string"}
BOOL = {"type": "boolean"}
FLAG = {"type": "string", "enum": ["1", "0"]}
NUMBER = {"type": "integer", "minimum": 0, "maximum": 2**63 - 1}
COUNTER = {"type": "integer", "minimum": -2**63, "maximum": 2**63 - 1}
TTL = {"type": "number", "minimum": 0.001, "maximum": 3.1e9}
LEASE = {"type": "integer", "minimum": 1, "maximum": 2**63 - 1}
POLICY = {"type": "string", "enum": ["linearizable", "lease", "eventual"]}


def describe(_: Request) -> Answer:
    return Answer(description())


@cache
def description() -> bytes:
    """JSON of OpenAPI 3.1."""
    return msgspec.json.encode({
        "openapi": "3.1.0",
        "info": {"title": "dengine", "version": VERSION, "description": (
            "Keys and values of a strongly consistent store. Bytes that are no UTF-8 come, and are "
            "sent, in base64 under a name that ends with _base64.")},
        "paths": {"/kv/{key}": one_key(), "/kv": ranges(), "/txn": transactions(),
                  "/leases": leases(), "/leases/renew": renewal(), "/leases/{id}": lease(),
                  "/item/{key}": item(), "/watch": watch(), "/limits": limits(),
                  "/waiter": waiter(),
                  "/machines": machines(), "/machines/{machine}/{method}": machine_call(),
                  "/openapi.json": itself()},
        "components": {"schemas": {"Problem": PROBLEM, "Item": ITEM, "Outcome": OUTCOME}},
    })


# ------------------------------------------------------------------------------------------ schemas
def fields(required: str = "", **of: Spec) -> Spec:
    return {"type": "object", "properties": of, "required": required.split()}


def to(name: str) -> Spec:
    return {"$ref": f"#/components/schemas/{name}"}


PROBLEM = fields("type title status code detail", type=TEXT, title=TEXT, status=NUMBER, detail=TEXT,
                 revision=NUMBER, code={"type": "string"})
ITEM = fields("revision", key=TEXT, key_base64=TEXT, value=TEXT, value_base64=TEXT, revision=NUMBER,
              created=NUMBER, version=NUMBER, lease={"type": ["integer", "null"]},
              remaining={"type": ["number", "null"]})
OUTCOME = fields("succeeded revision number results", succeeded=BOOL, revision=NUMBER,
                 number=COUNTER, results={"type": ["array", "null"]})
STEP = {"type": "object", "minProperties": 1, "maxProperties": 1, "additionalProperties": {
    "type": "object"}}
COMPARISON = {"type": "object"}


def answer(status: int, what: str, schema: Spec | None = None,
           kind: str = "application/json") -> Spec:
    content = {} if schema is None else {"content": {kind: {"schema": schema}}}
    return {str(status): {"description": what, **content}}


def problems(write: bool, *more: int) -> Spec:
    """What any request may come to."""
    found: dict[int, list[str]] = {}
    for row in OUTCOMES.values():
        if row.error is not None and (row.http >= 500 or row.http in (400, 401, 403, 405, 408, 413,
                                                                      414, 431, *more)):
            found.setdefault(row.http, []).append(row.code)
    return {str(status): {
        "description": ", ".join(dict.fromkeys(codes)),
        "content": {"application/problem+json": {"schema": to("Problem")}}}
        for status, codes in sorted(found.items()) if write or status not in (504, 507)}


def query(**of: Spec) -> list[Spec]:
    return [{"name": name, "in": "query", "schema": schema} for name, schema in of.items()]


KEY = {"name": "key", "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
ONCE = {"name": "Idempotency-Key", "in": "header", "schema": {
    "type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~]+$"}}
WRITTEN = fields("revision", revision=NUMBER)
DELETED = fields("revision deleted", revision=NUMBER, deleted=NUMBER)


def body(schema: Spec, kind: str = "application/json") -> Spec:
    return {"required": True, "content": {kind: {"schema": schema}}}


# -------------------------------------------------------------------------------------------- paths
def one_key() -> Spec:
    read = {"parameters": [KEY, *query(consistency=POLICY)]}
    found = answer(200, "the value", fields(value=TEXT, value_base64=TEXT))
    found["200"]["content"]["application/octet-stream"] = {"schema": TEXT}
    lock = query(lock=TEXT, token=NUMBER)
    return {
        "get": {"summary": "Read a key", **read, "responses": {
            **found, **problems(False), **answer(404, "there is no such key", to("Problem"),
                                                 "application/problem+json")}},
        "put": {"summary": "Write a key",
                "parameters": [KEY, ONCE, *query(ttl=TTL, lease=LEASE), *lock],
                "requestBody": body(TEXT, "application/octet-stream"),
                "responses": {**answer(200, "the revision of the write", WRITTEN),
                              **problems(True, 409, 412, 415, 422)}},
        "delete": {"summary": "Delete a key", "parameters": [KEY, ONCE, *lock], "responses": {
            **answer(200, "whether there was such a key", DELETED),
            **problems(True, 409, 412, 415, 422)}},
    }


def ranges() -> Spec:
    bounds = {"prefix": TEXT, "start": TEXT, "end": TEXT}
    page = fields(items={"type": "array", "items": to("Item")}, revision=NUMBER,
                  next={"type": ["string", "null"]}, next_base64=TEXT, count=NUMBER)
    found = answer(200, "a page of the range, or its count", page)
    found["200"]["content"]["application/x-ndjson"] = {"schema": TEXT}
    return {
        "get": {"summary": "Read a range", "parameters": query(
            **bounds, limit={**NUMBER, "maximum": 10_000}, reverse=FLAG, keys=FLAG, count=FLAG,
            consistency=POLICY), "responses": {**found, **problems(False)}},
        "delete": {"summary": "Delete a range", "parameters": [ONCE, *query(
            **bounds, limit={**NUMBER, "minimum": 1, "maximum": 10**18})], "responses": {
                **answer(200, "how many keys went", DELETED), **problems(True, 409, 422)}},
        "post": {"summary": "Write a key that is named in JSON", "parameters": [ONCE],
                 "requestBody": body({**fields("key value", key={**TEXT, "minLength": 1},
                                               value=TEXT, ttl=TTL, lease=LEASE),
                                      "additionalProperties": False}),
                 "responses": {**answer(200, "the revision of the write", WRITTEN),
                               **problems(True, 409, 412, 415, 422)}},
    }


def transactions() -> Spec:
    steps = {"type": "array", "items": STEP}
    asked = fields(compare={"type": "array", "items": COMPARISON}, then=steps, otherwise=steps)
    return {"post": {
        "summary": "Change several keys in one step, if comparisons hold", "parameters": [ONCE],
        "requestBody": body({**asked, "additionalProperties": False}),
        "responses": {**answer(200, "which steps were made, and what they gave", to("Outcome")),
                      **problems(True, 409, 422)}}}


HELD = fields("id ttl remaining", id=LEASE, ttl=TTL, remaining={"type": "number"},
              keys={"type": "array"}, count=NUMBER)


def leases() -> Spec:
    return {
        "get": {"summary": "List leases", "parameters": query(
            start=NUMBER, limit={**NUMBER, "maximum": 10_000}, consistency=POLICY), "responses": {
                **answer(200, "leases by their ids", fields(
                    "leases next", leases={"type": "array", "items": HELD},
                    next={"type": ["integer", "null"]})), **problems(False)}},
        "post": {"summary": "Make a lease", "parameters": [ONCE], "requestBody": body({
            **fields("ttl", ttl={**TTL, "minimum": 1, "maximum": 1e9}),
            "additionalProperties": False}), "responses": {
                **answer(200, "the lease", HELD), **problems(True, 409, 422)}},
    }


def renewal() -> Spec:
    return {"post": {
        "summary": "Renew leases", "requestBody": body({
            **fields("ids", ids={"type": "array", "items": LEASE}),
            "additionalProperties": False}),
        "responses": {**answer(200, "how many were renewed, and which have ended", fields(
            "renewed gone", renewed=NUMBER, gone={"type": "array", "items": LEASE})),
            **problems(True)}}}


def lease() -> Spec:
    id = {"name": "id", "in": "path", "required": True, "schema": LEASE}
    return {
        "get": {"summary": "Look at a lease", "parameters": [id, *query(consistency=POLICY)],
                "responses": {**answer(200, "the lease and its keys", HELD), **problems(False),
                              **answer(404, "there is no such lease", to("Problem"),
                                       "application/problem+json")}},
        "delete": {"summary": "End a lease, and delete its keys", "parameters": [id, ONCE],
                   "responses": {**answer(200, "was there one?", fields("ended", ended=BOOL)),
                                 **problems(True, 409, 422)}},
    }


def item() -> Spec:
    return {"get": {"summary": "All that is known of a key",
                    "parameters": [KEY, *query(consistency=POLICY)],
                    "responses": {**answer(200, "the key", to("Item")), **problems(False),
                                  **answer(404, "there is no such key", to("Problem"),
                                           "application/problem+json")}}}


def watch() -> Spec:
    return {"get": {
        "summary": "Follow the changes of a key or of a range, as server-sent events",
        "parameters": query(key=TEXT, prefix=TEXT, start=TEXT, end=TEXT, since=NUMBER,
                            previous=FLAG),
        "responses": {**answer(200, "an event for each revision", TEXT, "text/event-stream"),
                      **problems(False)}}}


NO_MACHINES = answer(404, "this node has no state machines", to("Problem"),
                     "application/problem+json")


def machines() -> Spec:
    methods = {"type": "object", "additionalProperties": fields("takes changes", changes=BOOL)}
    return {"get": {"summary": "List the state machines", "responses": {
        **answer(200, "the commands and queries of each machine, by name",
                 {"type": "object", "additionalProperties": methods}),
        **NO_MACHINES, **problems(False)}}}


def machine_call() -> Spec:
    names = [{**KEY, "name": name} for name in ("machine", "method")]
    arguments = {"type": ["object", "array"], "description": "the arguments, by name or position"}
    return {"post": {
        "summary": "Call a command or a query of a state machine",
        "parameters": [*names, ONCE, *query(consistency=POLICY)],
        "requestBody": {**body(arguments), "required": False},
        "responses": {**answer(200, "what it returned", fields("result", result={})),
                      **NO_MACHINES, **problems(True, 406, 409, 422)}}}


def limits() -> Spec:
    names = ("key_bytes", "value_bytes", "body_bytes", "level")
    return {"get": {"summary": "How large a write to this node may be", "responses": {
        **answer(200, "its limits, and the cluster level",
                 fields(" ".join(names), **dict.fromkeys(names, NUMBER))), **problems(False)}}}


def waiter() -> Spec:
    return {"get": {
        "summary": "Where a key is in the queue of its lock",
        "parameters": query(key=TEXT, token=NUMBER),
        "responses": {**answer(200, "whether it is queued, and behind whom", fields(
            "queued ahead orphan", queued={"type": "boolean"}, ahead={"type": ["string", "null"]},
            orphan={"type": "boolean"})), **problems(False)}}}


def itself() -> Spec:
    return {"get": {"summary": "This description", "responses": {
        **answer(200, "OpenAPI 3.1", {"type": "object"}), **problems(False)}}}
