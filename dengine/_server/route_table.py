"""Every route of the client, health and etcd ports, with the permission that it needs.

A port does not start if it has a handler without a row here. A row of the client port also names
its handler and describes it for /openapi.json; compiled code serves those without a handler. A gRPC
method has the row of its JSON path, and gRPC's health check is public like /ready.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING, NamedTuple

from dengine._core.http.access import Permission
from dengine._core.http.body import Post
from dengine._core.http.response import Problem
from dengine._server.http import ranges, txn, watch
from dengine._server.http.admission import ANY_TOKEN, BY_OPERATION, PUBLIC, Admission, Rule
from dengine._server.http.handler import (
    LINES,
    Handler,
    Request,
    Response,
    not_allowed,
    with_problems,
)
from dengine._server.http.leases import LeaseInfo, LeasePage, Leases, Renewal, Revocation
from dengine._server.http.locks import Holder, Locks, QueuePosition, Waiter
from dengine._server.http.machines import Machines
from dengine._server.http.node_info import NodeLimits, NodeRole, node_limits, role
from dengine._server.http.openapi import (
    BOOL,
    BYTES,
    DELETED,
    JSON,
    LEASE,
    NAME,
    NUMBER,
    OBJECT,
    TEXT,
    TTL,
    WRITTEN,
    Operation,
    array,
    document,
    fields,
    ref,
)
from dengine._server.http.puts import PutGroup, PutResults, Puts

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.http.access import Guard
    from dengine._machines.async_runner import AsyncRunner
    from dengine._server.http.routes import Table
    from dengine.config._schema import Config

CLIENT, HEALTH, ETCD = "HTTP", "health", "etcd"
READ, WRITE = Rule(Permission.READ, by_key=True), Rule(Permission.WRITE, by_key=True)
WATCH = Rule(Permission.WATCH, by_key=True)
READ_ALL, BACKUP, ADMIN = Rule(Permission.READ), Rule(Permission.BACKUP), Rule(Permission.ADMIN)


class Node(NamedTuple):
    """What the handlers of the client port are built from."""

    engine: LocalEngine
    config: Config
    max_watches: int
    machines: Machines | None
    guard: Guard


class Route(NamedTuple):
    port: str
    line: str  # "METHOD /path/{parameter}"
    needs: Rule


@dataclass(frozen=True, kw_only=True)
class ClientRoute(Operation):
    needs: Rule
    handler: Callable[[Node], Handler | None] | None = None


def on_leases(method: Callable[..., Awaitable[Response]]) -> Callable[[Node], Handler]:
    return lambda node: with_problems(partial(method, Leases(node.engine)), "bad_lease")


def on_locks(method: Callable[..., Awaitable[Response]], code: str) -> Callable[[Node], Handler]:
    return lambda node: with_problems(partial(method, Locks(node.engine, node.config)), code)


def describe(_: Request) -> Response:
    return Response(description())


WAIT = {"type": "number", "minimum": 0, "description": "Seconds, below the request timeout."}
HOLDER = TEXT | {"description": "The value of the lock's key. Defaults to the caller's address."}
TO_RELEASE = "To release a lock, revoke its lease with DELETE /leases/ID."
NO_KEY, NO_MACHINES = "The key does not exist.", "This node has no state machines."
CLIENT_ROUTES = {
    "GET /kv/{key}": ClientRoute(
        "getKey",
        "Read a key",
        "The value, as JSON or raw bytes depending on `Accept`.",
        {JSON: fields(value=TEXT, value_base64=TEXT), BYTES: TEXT},
        ["consistency"],
        not_found=NO_KEY,
        needs=READ,
    ),
    "PUT /kv/{key}": ClientRoute(
        "putKey",
        "Write a key",
        "The revision of the write.",
        {JSON: WRITTEN},
        ["ttl", "lease", "lock", "token"],
        {BYTES: TEXT},
        errors=[412, 415, 423],
        needs=WRITE,
    ),
    "DELETE /kv/{key}": ClientRoute(
        "deleteKey",
        "Delete a key",
        "The revision, and 1 if the key existed or else 0.",
        {JSON: DELETED},
        ["lock", "token"],
        errors=[412, 415, 423],
        needs=WRITE,
    ),
    "GET /kv": ClientRoute(
        "getRange",
        "Read a range of keys",
        "A page of items and the `next` key, a count, or with NDJSON one item per line.",
        {
            JSON: fields(
                items=array(ref("Item")),
                revision=NUMBER,
                next={"type": ["string", "null"]},
                next_base64=TEXT,
                count=NUMBER,
            ),
            LINES: TEXT,
        },
        ranges.PARAMETERS,
        needs=READ,
        handler=lambda node: partial(ranges.get_range, node.engine),
    ),
    "DELETE /kv": ClientRoute(
        "deleteRange",
        "Delete a range of keys",
        "The revision and the number of keys deleted.",
        {JSON: DELETED},
        txn.BOUNDS,
        overrides={"limit": (LEASE | {"maximum": 10**18}, "Delete at most this many keys.")},
        needs=WRITE,
        handler=lambda node: partial(txn.delete_range, node.engine),
    ),
    "POST /kv": ClientRoute(
        "postKey",
        "Write a key and value given as JSON",
        "The revision of the write.",
        {JSON: WRITTEN},
        body={JSON: Post},
        errors=[412, 415, 423],
        needs=WRITE,
    ),
    "POST /txn": ClientRoute(
        "transact",
        "Run a transaction",
        "Whether the comparisons held, and the results of the branch that ran.",
        {JSON: ref("Outcome")},
        ["consistency"],
        overrides={
            "consistency": (
                TEXT,
                "`lease` or `eventual`, for a transaction without writes. Otherwise it is "
                "linearizable, whatever the node's policy.",
            )
        },
        body={JSON: ref("Transaction")},
        errors=[423],
        needs=BY_OPERATION,
        handler=lambda node: partial(txn.transact, node.engine, node.config.limits),
    ),
    "POST /puts": ClientRoute(
        "putKeys",
        "Make a first attempt at several independent puts",
        "The outcome of each. Retry a failed one with `PUT /kv/{key}` and its Idempotency-Key.",
        {JSON: PutResults},
        body={JSON: PutGroup},
        idempotency_key=False,
        needs=WRITE,
        handler=lambda node: with_problems(
            Puts(node.engine, node.config.limits, node.guard), "bad_json"
        ),
    ),
    "GET /leases": ClientRoute(
        "listLeases",
        "List leases",
        "A page of leases.",
        {JSON: LeasePage},
        ["start", "limit", "consistency"],
        overrides={"start": (NUMBER, "The lowest lease ID to return.")},
        needs=READ_ALL,
        handler=on_leases(Leases.all),
    ),
    "POST /leases": ClientRoute(
        "grantLease",
        "Grant a lease with a TTL in seconds",
        "The new lease.",
        {JSON: LeaseInfo},
        body={
            JSON: fields("ttl", closed=True, ttl={"type": "number", "minimum": 1, "maximum": 1e9})
        },
        needs=WRITE,
        handler=on_leases(Leases.grant),
    ),
    "POST /leases/renew": ClientRoute(
        "renewLeases",
        "Renew leases",
        "How many were renewed, and which are gone.",
        {JSON: Renewal},
        body={JSON: fields("ids", closed=True, ids=array(LEASE))},
        idempotency_key=False,
        needs=WRITE,
        handler=on_leases(Leases.renew),
    ),
    "GET /leases/{id}": ClientRoute(
        "getLease",
        "Read a lease",
        "The lease and its keys.",
        {JSON: LeaseInfo},
        ["consistency"],
        not_found="The lease does not exist.",
        needs=READ,
        handler=on_leases(Leases.get),
    ),
    "DELETE /leases/{id}": ClientRoute(
        "revokeLease",
        "Revoke a lease and delete its keys",
        "Whether the lease existed.",
        {JSON: Revocation},
        needs=WRITE,
        handler=on_leases(Leases.revoke),
    ),
    "GET /item/{key}": ClientRoute(
        "getItem",
        "Read a key with its metadata",
        "The value with its revisions, version, lease and remaining TTL.",
        {JSON: ref("Item")},
        ["consistency"],
        not_found=NO_KEY,
        needs=READ,
        handler=on_leases(Leases.item),
    ),
    "GET /watch": ClientRoute(
        "watch",
        "Watch a key or a range",
        "Server-sent events, one per revision.",
        {watch.EVENTS: TEXT},
        watch.PARAMETERS,
        gone="The changes that the watch needs have been compacted.",
        overrides={"key": (TEXT, "Watch this single key instead of a range.")},
        needs=WATCH,
        handler=lambda node: watch.WatchHandler(node.engine, node.max_watches),
    ),
    "GET /limits": ClientRoute(
        "getLimits",
        "Read this node's size limits",
        "The limits, the cluster version and the default read consistency.",
        {JSON: NodeLimits},
        needs=ANY_TOKEN,
        handler=lambda node: partial(node_limits, node.engine, node.config),
    ),
    "GET /leader": ClientRoute(
        "getLeader",
        "Ask whether this node is the leader",
        "The node's ID and role, and its leader.",
        {JSON: NodeRole},
        needs=ANY_TOKEN,
        handler=lambda node: partial(role, node.engine, node.config),
    ),
    "POST /locks/{name}": ClientRoute(
        "acquireLock",
        "Take a lock, which is held until its lease ends",
        "The fencing token.",
        {JSON: Holder},
        body={JSON: fields("lease", closed=True, lease=LEASE, wait=WAIT, holder=HOLDER)},
        not_found="The lease does not exist.",
        conflict="The lock is held. The lease keeps its place in the queue.",
        idempotency_key=False,
        overrides={"name": (NAME, "The name of the lock, percent-encoded.")},
        needs=WRITE,
        handler=on_locks(Locks.acquire, "bad_lock"),
    ),
    "POST /waiter": ClientRoute(
        "addWaiter",
        "Join a lock's queue with a new lease",
        "The waiter's fencing token, and whether it holds the lock.",
        {JSON: Waiter},
        ["key", "ttl"],
        {BYTES: TEXT},
        optional_body=True,
        errors=[412],
        overrides={
            "key": (TEXT, "The waiter's key, `NAME/lock@ID`, with the ID for the new lease."),
            "ttl": (TTL, "The lease's TTL, in seconds."),
        },
        needs=WRITE,
        handler=on_locks(Locks.join, "bad_query"),
    ),
    "GET /waiter": ClientRoute(
        "getWaiter",
        "Read a waiter's position in a lock's queue",
        "Whether it is queued, and behind which key.",
        {JSON: QueuePosition},
        ["key", "token"],
        overrides={
            "key": (TEXT, "The waiter's key, `NAME/lock@ID`."),
            "token": (NUMBER, "The waiter's fencing token."),
        },
        needs=READ,
        handler=on_locks(Locks.position, "bad_query"),
    ),
    "GET /machines": ClientRoute(
        "listMachines",
        "List the state machines",
        "Each machine's commands and queries by name.",
        {
            JSON: OBJECT
            | {
                "additionalProperties": OBJECT
                | {"additionalProperties": fields("takes changes", takes=TEXT, changes=BOOL)}
            }
        },
        not_found=NO_MACHINES,
        needs=ANY_TOKEN,
        handler=lambda node: node.machines.all if node.machines else None,
    ),
    "POST /machines/{machine}/{method}": ClientRoute(
        "callMachine",
        "Call a state machine's command or query",
        "The return value.",
        {JSON: fields("result", result={})},
        ["consistency"],
        # With a union of the two types, OpenAPI Generator writes Go that does not compile.
        {JSON: {"description": "The arguments: an object by name, or an array by position."}},
        optional_body=True,
        errors=[406],
        not_found=NO_MACHINES,
        needs=BY_OPERATION,
        handler=lambda node: node.machines.call if node.machines else None,
    ),
    "GET /openapi.json": ClientRoute(
        "getOpenApi",
        "Read this document",
        "An OpenAPI 3.1 document.",
        {JSON: OBJECT},
        needs=PUBLIC,
        handler=lambda node: describe,
    ),
}
ROUTES = (
    *(Route(CLIENT, line, route.needs) for line, route in CLIENT_ROUTES.items()),
    Route(HEALTH, "GET /primary", PUBLIC),
    Route(HEALTH, "GET /replica", PUBLIC),
    Route(HEALTH, "GET /ready", PUBLIC),
    Route(HEALTH, "GET /health", PUBLIC),
    Route(HEALTH, "GET /", ANY_TOKEN),
    Route(HEALTH, "GET /page/{file}", ANY_TOKEN),
    Route(HEALTH, "GET /page/live", ANY_TOKEN),
    Route(HEALTH, "GET /metrics", ANY_TOKEN),
    Route(HEALTH, "GET /admin/status", ANY_TOKEN),
    Route(HEALTH, "GET /admin/members", ANY_TOKEN),
    Route(HEALTH, "GET /admin/snapshot", BACKUP),
    Route(HEALTH, "POST /admin/snapshot", BACKUP),
    Route(HEALTH, "GET /admin/past", BACKUP),
    Route(HEALTH, "GET /admin/past/file", BACKUP),
    Route(HEALTH, "POST /admin/compact", ADMIN),
    Route(HEALTH, "POST /admin/transfer", ADMIN),
    Route(HEALTH, "POST /admin/upgrade", ADMIN),
    Route(HEALTH, "POST /admin/member/{change}", ADMIN),
    Route(HEALTH, "GET /admin/tokens", ADMIN),
    Route(HEALTH, "PUT /admin/tokens/{name}", ADMIN),
    Route(HEALTH, "POST /admin/tokens/{name}", ADMIN),
    Route(HEALTH, "DELETE /admin/tokens/{name}", ADMIN),
    Route(ETCD, "GET /version", PUBLIC),
    Route(ETCD, "GET /health", PUBLIC),
    Route(ETCD, "POST /v3/auth/authenticate", PUBLIC),
    Route(ETCD, "POST /v3/cluster/member/list", ANY_TOKEN),
    Route(ETCD, "POST /v3/maintenance/status", ANY_TOKEN),
    Route(ETCD, "POST /v3/maintenance/alarm", ANY_TOKEN),
    Route(ETCD, "POST /v3/kv/range", READ),
    Route(ETCD, "POST /v3/kv/put", WRITE),
    Route(ETCD, "POST /v3/kv/deleterange", WRITE),
    Route(ETCD, "POST /v3/kv/txn", BY_OPERATION),
    Route(ETCD, "POST /v3/watch", BY_OPERATION),
    Route(ETCD, "POST /v3/kv/compaction", ADMIN),
    Route(ETCD, "POST /v3/lease/grant", WRITE),
    Route(ETCD, "POST /v3/lease/revoke", WRITE),
    Route(ETCD, "POST /v3/lease/keepalive", WRITE),
    Route(ETCD, "POST /v3/lease/timetolive", READ),
    Route(ETCD, "POST /v3/lease/leases", READ_ALL),
    Route(ETCD, "POST /v3/lock/lock", WRITE),
    Route(ETCD, "POST /v3/lock/unlock", WRITE),
    Route(ETCD, "POST /v3/election/campaign", WRITE),
    Route(ETCD, "POST /v3/election/proclaim", WRITE),
    Route(ETCD, "POST /v3/election/resign", WRITE),
    Route(ETCD, "POST /v3/election/leader", READ),
    Route(ETCD, "POST /v3/election/observe", READ),
)
# RULES and TEMPLATES are keyed by the path up to its first parameter, like a routing table.
RULES = {(route.port, route.line.partition("{")[0]): route.needs for route in ROUTES}
TEMPLATES = {path.partition("{")[0]: path for _, path in map(str.split, CLIENT_ROUTES)}


def client_routes(
    engine: LocalEngine,
    config: Config,
    max_watches: int,
    runner: AsyncRunner | None,
    admission: Admission,
) -> Table:
    """Return the routing table of the client port. `runner` enables /machines."""
    machines = None if runner is None else Machines(engine, runner)
    node = Node(engine, config, max_watches, machines, admission.guard)
    if machines is not None:
        admission.is_query = machines.is_query
    table: dict[str, dict[str, Handler]] = {}
    for line, route in CLIENT_ROUTES.items():
        if route.handler and (handler := route.handler(node)):
            method, path = line.partition("{")[0].split()
            table.setdefault(path, {})[method] = handler
    table = protected(CLIENT, table, admission)
    table["/kv"]["*"] = lambda _: Problem.METHOD_KV
    table["/leases/renew"]["*"] = lambda _: not_allowed("POST")
    table["/locks/"]["*"] = lambda _: not_allowed("POST", TO_RELEASE)
    return table


def protected(port: str, table: Table, admission: Admission) -> dict[str, dict[str, Handler]]:
    """Put each handler behind the rule of its route. Raise KeyError if it has none."""
    stale = port == HEALTH  # an operator must be able to inspect a node without a leader
    return {
        path: {
            method: admission.protect(RULES[port, f"{method} {path}"], handler, stale)
            for method, handler in methods.items()
        }
        for path, methods in table.items()
    }


def template_of(path: str) -> str:
    """Return a path of the client port without its key or ID, or "" if it is unknown."""
    return TEMPLATES.get(path) or TEMPLATES.get(path[: path.find("/", 1) + 1], "")


@cache
def description() -> bytes:
    """Return the OpenAPI document of the client port."""
    return document(CLIENT_ROUTES)
