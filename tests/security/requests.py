"""Random requests for every route and operation, from a token that is limited to app/."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

from dengine.client._commands import txn as commands

OWN, OTHERS = ["app/", "app/1", "app/2"], ["0", "ap", "app.", "app0", "b/1"]
OWN_RANGES = [("app/", "app0"), ("app/1", "app/3")]
OTHER_RANGES = [("app/", "app1"), ("app.", "app0"), ("0", "c"), ("app/", ""), ("b/", "b0")]


class Draw:
    """The arguments of one request. It records whether they name other keys, or the lease."""

    def __init__(self, rng: random.Random, lease: int, outside: bool) -> None:
        self.rng, self.id, self.outside = rng, lease, outside
        self.names_others = self.names_lease = False

    def key(self) -> str:
        self.names_others = self.outside
        return self.rng.choice(OTHERS if self.outside else OWN)

    def range(self) -> dict[str, str]:
        self.names_others = self.outside
        start, end = self.rng.choice(OTHER_RANGES if self.outside else OWN_RANGES)
        return {"start": start, "end": end} if end else {"start": start}

    def span(self) -> dict[str, bytes]:
        bounds = self.range()
        return {"key": bounds["start"].encode(), "range_end": bounds.get("end", "\0").encode()}

    def lease(self) -> int:
        self.names_lease = True
        return self.id

    def lock(self) -> dict[str, Any]:
        return {"name": f"{self.key()}-{self.id}".encode(), "lease": self.lease()}

    def flag(self) -> int:
        return self.rng.randrange(2)


Build = Callable[[Draw], Any]
STEPS: dict[str, Build] = {
    **dict.fromkeys(("get", "entry", "delete", "add", "touch"), lambda d: {"key": d.key()}),
    **dict.fromkeys(("items", "keys", "count", "delete_range"), Draw.range),
    "put": lambda d: {"key": d.key(), "value": "1", "lease": d.lease()},
    "compare": lambda d: {**(d.range() if d.flag() else {"key": d.key()}), "value": {">": "m"}},
}


def txn(name: str) -> Build:
    def build(d: Draw) -> tuple[str, Any]:
        fields = STEPS[name](d)
        body = {name: [fields]} if name == "compare" else {"then": [{name: fields}]}
        never = {"key": OWN[0], "version": {"<": 0}}
        return "/txn", {"compare": [never], "otherwise": [{"txn": body}]} if d.flag() else body

    return build


class Reads(dict):
    """A body in JSON that asks for a response in MessagePack."""


def get_many(d: Draw) -> tuple[str, Any]:
    """The client's own request, with the key in question among permitted ones."""
    keys = d.rng.sample([*OWN, d.key()], len(OWN) + 1)
    read = commands.get_many([key.encode() for key in keys], "linearizable")
    return read.path, Reads(json.loads(read.body))


class Packed(dict):
    """A body that is sent in MessagePack."""


def packed(name: str) -> Build:
    def build(d: Draw) -> tuple[str, Any]:
        fields = {k: v.encode() if isinstance(v, str) else v for k, v in STEPS[name](d).items()}
        if name == "compare":
            return "/txn", Packed(compare=[fields | {"value": b"m"}])
        if d.flag():
            return "/txn", Packed(compare=[(OWN[0].encode(), 2**62)], otherwise=[{name: fields}])
        return "/txn", Packed(then=[{name: fields}])

    return build


def packed_changes(d: Draw) -> tuple[str, Any]:
    """A batch, with the key in question among permitted ones."""
    keys = d.rng.sample([*OWN, d.key()], len(OWN) + 1)
    return "/txn", Packed(then=[(key.encode(), d.rng.choice([b"1", None])) for key in keys])


def packed_revisions(d: Draw) -> tuple[str, Any]:
    return "/txn", Packed(compare=[(d.key().encode(), d.flag())])


def puts(d: Draw) -> tuple[str, Any]:
    put = {"key_base64": d.key().encode(), "value_base64": b"1", "idempotency_key": str(d.id)}
    return "/puts", {"puts": [put]}


def etcd_range(d: Draw) -> dict[str, Any]:
    return {**d.span(), "limit": d.flag(), "sort_order": 2 * d.flag(), "revision": 8 * d.flag()}


def etcd_put(d: Draw) -> dict[str, Any]:
    return {"key": d.key().encode(), "value": b"1", "lease": d.lease(), "prev_kv": bool(d.flag())}


def etcd_delete(d: Draw) -> dict[str, Any]:
    return {**d.span(), "prev_kv": bool(d.flag())}


def etcd_txn(name: str, fields: Build) -> Build:
    def build(d: Draw) -> dict[str, Any]:
        body = {"success": [{name: fields(d)}]}
        return {"success": [{"request_txn": body}]} if d.flag() else body

    return build


# By route: the target and body, or for etcd the message. Other routes take no key or lease.
REQUESTS: dict[str, list[Build]] = {
    "GET /kv/{key}": [lambda d: (f"/kv/{d.key()}", None)],
    "PUT /kv/{key}": [
        lambda d: (f"/kv/{d.key()}?lease={d.lease()}", 1),
        lambda d: (f"/kv/app/1?lock={d.key()}&token=1", 1),
    ],
    "DELETE /kv/{key}": [lambda d: (f"/kv/{d.key()}", None)],
    "POST /kv": [lambda d: ("/kv", STEPS["put"](d))],
    "GET /kv": [lambda d: (f"/kv?{urlencode(d.range())}&reverse={d.flag()}", None)],
    "DELETE /kv": [lambda d: (f"/kv?{urlencode(d.range())}", None)],
    "POST /puts": [puts],
    "POST /txn": [
        *map(txn, STEPS),
        *map(packed, STEPS),
        get_many,
        packed_changes,
        packed_revisions,
    ],
    "POST /leases": [lambda d: ("/leases", {"ttl": 600})],
    "POST /leases/renew": [lambda d: ("/leases/renew", {"ids": [d.lease()]})],
    "GET /leases/{id}": [lambda d: (f"/leases/{d.lease()}", None)],
    "DELETE /leases/{id}": [lambda d: (f"/leases/{d.lease()}", None)],
    "GET /item/{key}": [lambda d: (f"/item/{d.key()}", None)],
    "GET /watch": [
        lambda d: (f"/watch?{urlencode(d.range())}&since=1&previous", None),
        lambda d: (f"/watch?key={d.key()}&since=1", None),
    ],
    "GET /waiter": [lambda d: (f"/waiter?key={d.key()}/lock@1&token=1", None)],
    "POST /waiter": [
        lambda d: (f"/waiter?key={d.key()}/lock@{d.rng.randrange(1, 2**52):016x}&ttl=600", None)
    ],
    "POST /locks/{name}": [lambda d: (f"/locks/{d.key()}-{d.id}", {"lease": d.lease()})],
    "POST /machines/{machine}/{method}": [
        lambda d: ("/machines/n/balance", [d.key()]),
        lambda d: ("/machines/n/pay_in", [d.key(), 1]),
    ],
    "POST /v3/kv/range": [etcd_range],
    "POST /v3/kv/put": [etcd_put],
    "POST /v3/kv/deleterange": [etcd_delete],
    "POST /v3/kv/txn": [
        etcd_txn("request_range", etcd_range),
        etcd_txn("request_put", etcd_put),
        etcd_txn("request_delete_range", etcd_delete),
        lambda d: {"compare": [d.span()]},
        etcd_txn("request_put", lambda d: {"key": d.key().encode(), "lease": -1}),
    ],
    "POST /v3/watch": [lambda d: {"create_request": {**d.span(), "start_revision": 2}}],
    "POST /v3/lease/grant": [lambda d: {"TTL": 600}],
    "POST /v3/lease/revoke": [lambda d: {"ID": d.lease()}],
    "POST /v3/lease/keepalive": [lambda d: {"ID": d.lease()}],
    "POST /v3/lease/timetolive": [lambda d: {"ID": d.lease(), "keys": True}],
    "POST /v3/lock/lock": [Draw.lock],
    "POST /v3/lock/unlock": [lambda d: {"key": d.key().encode()}],
    "POST /v3/election/campaign": [Draw.lock],
    "POST /v3/election/proclaim": [
        lambda d: {"leader": {"key": d.key().encode(), "rev": 2, "lease": d.lease()}}
    ],
    "POST /v3/election/resign": [lambda d: {"leader": {"key": d.key().encode(), "rev": 2}}],
    "POST /v3/election/leader": [lambda d: {"name": d.key().partition("/")[0].encode()}],
    "POST /v3/election/observe": [lambda d: {"name": d.key().partition("/")[0].encode()}],
}
