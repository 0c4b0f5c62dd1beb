"""Generates random requests for etcd's JSON gateway, deterministically from a seed.

The encoding varies too: field names are snake_case or camelCase, and 64-bit integers and enums are
numbers or strings. Values that only a running server knows, the current revision and
server-assigned lease IDs, are placeholders (`Revision`, `Lease`) that are resolved when the request
is sent. A sequence therefore stays meaningful when some of its requests are removed.

Requests that hit bugs in etcd 3.4 are avoided. It crashes on an unknown sort_target, and when a
transaction deletes a key and then puts it with ignore_value or ignore_lease. A null operation in a
transaction breaks the connection. A compaction at revision 0 succeeds once. Leases either outlive
the run or are revoked immediately.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from random import Random
from typing import Any

# At most twelve keys, because etcd's sort is stable only up to that size.
KEYS = [
    b"a",
    b"a\0",
    b"ab",
    b"abc",
    b"b",
    b"b/1",
    b"b/2",
    b"c",
    b"\0",
    b"\xff",
    b"\xff\xfe",
    "ключ".encode(),
]
VALUES = [b"", b"0", b"1", b"10", b"\0\xff", b"a longer value " * 4]
LEASES = [1, 2, 3, 4, 2**63 - 1]  # dengine rejects negative IDs
NO_LEASE = 777  # never granted
LONG_TTL_S = 100_000  # long enough not to expire during a run
MAX_TTL_S = 9_000_000_000  # the largest TTL that etcd accepts
MAX_OPERATIONS = 128
Message = dict[str, Any]


class SortOrder(IntEnum):
    NONE, ASCEND, DESCEND = range(3)


class SortTarget(IntEnum):
    KEY, VERSION, CREATE, MOD, VALUE = range(5)


class Result(IntEnum):
    EQUAL, GREATER, LESS, NOT_EQUAL = range(4)


class Target(IntEnum):
    VERSION, CREATE, MOD, VALUE, LEASE = range(5)


class Filter(IntEnum):
    NOPUT, NODELETE = range(2)


@dataclass(frozen=True)
class Revision:
    """A placeholder for the current revision plus `offset`, but at least 1."""

    offset: int


@dataclass(frozen=True)
class Lease:
    """A placeholder for the lease ID that the server assigned in request `number`."""

    number: int


@dataclass(frozen=True)
class Request:
    """A request. `message` is a list for a stream, and raw bytes for malformed input."""

    number: int
    path: str
    message: Message | list[Message] | bytes
    spelling: int = 0

    def body(self, revision: int, leases: Mapping[int, int]) -> bytes:
        """Encode the body for a server with this revision and these assigned lease IDs."""
        if isinstance(self.message, bytes):
            return self.message
        random = Random(self.spelling)
        messages = self.message if isinstance(self.message, list) else [self.message]
        return (
            random.choice(["", "\n"])
            .join(json.dumps(encode(message, random, revision, leases)) for message in messages)
            .encode()
        )


def encode(value: Any, random: Random, revision: int, leases: Mapping[int, int]) -> Any:
    """Convert a message to JSON values, choosing randomly among the valid encodings."""
    if isinstance(value, dict):
        camel = random.random() < 0.3
        return {
            camel_case(name) if camel else name: encode(inner, random, revision, leases)
            for name, inner in value.items()
        }
    if isinstance(value, list):
        return [encode(inner, random, revision, leases) for inner in value]
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, IntEnum):
        return value.name if random.random() < 0.5 else value.value
    if isinstance(value, Revision):
        value = max(1, revision + value.offset)
    elif isinstance(value, Lease):
        value = leases.get(value.number, NO_LEASE)
    if isinstance(value, int) and not isinstance(value, bool) and random.random() < 0.5:
        return str(value)
    return value


def camel_case(name: str) -> str:
    return re.sub("_(.)", lambda found: found[1].upper(), name)


def after_prefix(key: bytes) -> bytes:
    """Return the range end for a prefix, or "\\0" (no upper bound) if there is none."""
    head = key.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else b"\0"


# Invalid and borderline requests, as (path, body). Error texts are compared only where they come
# from etcd itself and not from its parser.
INVALID: list[tuple[str, str]] = [
    *(
        (path, body)
        for path in ("kv/range", "kv/put", "kv/deleterange")
        for body in ("{}", "", "null", '{"key":""}', '{"key":null}', '{"range_end":"YQ=="}')
    ),
    ("kv/put", '{"key":"YQ==","value":"YQ==","ignore_value":true}'),
    ("kv/put", '{"key":"YQ==","lease":1,"ignore_lease":true}'),
    ("kv/put", '{"key":"YQ==","value":"YQ==","lease":1,"ignore_value":true,"ignore_lease":true}'),
    ("kv/put", '{"key":"bm9uZQ==","ignore_value":true}'),
    ("kv/put", '{"key":"bm9uZQ==","ignore_lease":true}'),
    ("kv/put", '{"key":"bm9uZQ==","ignore_value":true,"lease":777}'),
    ("kv/compaction", '{"revision":-1}'),
    ("kv/txn", '{"success":[{}]}'),
    ("kv/txn", '{"failure":[{"request_put":null}]}'),
    ("kv/txn", '{"success":[{"request_put":{}}]}'),
    ("kv/txn", '{"failure":[{"request_range":{}}]}'),
    ("kv/txn", '{"success":[{"request_delete_range":{}}]}'),
    ("kv/txn", '{"success":[{"request_txn":{}}]}'),
    ("kv/txn", '{"success":[{"request_txn":{"compare":[{}]}}]}'),
    ("kv/txn", '{"compare":[{}]}'),
    ("lease/revoke", "{}"),
    ("lease/timetolive", "{}"),
    ("lease/keepalive", "{}"),
    ("lease/keepalive", ""),
    ("lease/keepalive", '{"ID":777}\n{"ID":"778"}'),
    ("lease/keepalive", '{"ID":777} and more'),
    ("kv/range", '{"key":"YQ==","no_such_field":{"a":[1]}}'),
    ("kv/range", '{"key":"YQ=="}{"key":"Yg=="}'),
    ("kv/range", '{"key":"YQ=="} and more'),
    ("kv/range", '{"key":"YQ==","sort_order":7}'),
    ("kv/range", '{"key":"YQ==","limit":null,"revision":null,"sort_order":null}'),
    ("no/such/path", "{}"),
    *(
        ("kv/range", body)
        for body in (
            "{",
            "[]",
            '"a"',
            "7",
            '{"key":"a"}',
            '{"key":"YQ"}',
            '{"key":"-_=="}',
            '{"key":5}',
            '{"key":"YQ==","limit":"x"}',
            '{"key":"YQ==","limit":""}',
            '{"key":"YQ==","limit":"1.5"}',
            '{"key":"YQ==","limit":1.5}',
            '{"key":"YQ==","limit":true}',
            '{"key":"YQ==","limit":"9223372036854775808"}',
            '{"key":"YQ==","serializable":"true"}',
            '{"key":"YQ==","serializable":1}',
            '{"key":"YQ==","sort_order":"UP"}',
            '{"key":"YQ==","sort_order":"1"}',
            '{"key":"YQ==","sort_target":"key"}',
        )
    ),
    ("kv/txn", '{"compare":{}}'),
    ("kv/txn", '{"success":[3]}'),
    ("kv/txn", '{"compare":[{"key":"YQ==","mod_revision":"x"}]}'),
    ("lease/grant", '{"TTL":"long"}'),
    ("lease/keepalive", '{"ID":"x"}'),
    ("watch", "{"),
    ("watch", "[]"),
    ("watch", '{"create_request":{"key":"a"}}'),
    ("watch", '{"create_request":{"key":"YQ==","start_revision":"x"}}'),
]


def drop_ignore_flags(txn: Message) -> None:
    """Remove ignore_value and ignore_lease from transactions that nest or delete.

    The gateway rejects them in nested transactions, and they crash etcd if an unbounded range
    delete has just removed the key.
    """
    operations = [*txn["success"], *txn.get("failure", ())]
    inner = [each["request_txn"] for each in operations if "request_txn" in each]
    for each in inner:
        operations += [*each["success"], *each.get("failure", ())]
    if not inner and not any("request_delete_range" in each for each in operations):
        return
    for put in (each["request_put"] for each in operations if "request_put" in each):
        put.pop("ignore_value", None)
        put.pop("ignore_lease", None)


class Generator:
    """Generates numbered random requests."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.number = 0
        self.assigned: deque[int] = deque(maxlen=3)  # request numbers; see Lease

    def sequence(self, count: int) -> list[Request]:
        """Return at least `count` requests; some come in groups."""
        requests: list[Request] = []
        while len(requests) < count:
            requests += self.next()
        return requests

    def next(self) -> list[Request]:
        """Return one request, or several that belong together."""
        if self.chance(0.04):
            return [self.invalid(self.random.choice(INVALID))]
        if self.chance(0.01):
            return self.short_lease()
        if self.chance(0.03):
            return self.delete_and_read_past()
        if self.chance(0.12):
            return [self.request(*self.lease())]
        kinds = {
            "kv/put": self.put,
            "kv/range": self.range,
            "kv/deleterange": self.delete,
            "kv/txn": self.txn,
            "kv/compaction": self.compaction,
        }
        (path,) = self.random.choices([*kinds], [36, 26, 5, 20, 1])
        return [self.request(path, kinds[path]())]

    def changes(self, count: int) -> list[Request]:
        """Return requests that are likely to modify the store."""
        kinds = {"kv/put": self.put, "kv/deleterange": self.delete, "kv/txn": self.txn}
        paths = self.random.choices([*kinds], [6, 1, 3], k=count)
        return [self.request(path, kinds[path]()) for path in paths]

    def invalid(self, one: tuple[str, str]) -> Request:
        return self.request(one[0], one[1].encode())

    def request(self, path: str, message: Message | list[Message] | bytes) -> Request:
        self.number += 1
        return Request(self.number, path, message, self.random.getrandbits(32))

    def chance(self, of: float) -> bool:
        return self.random.random() < of

    def sometimes(self, chance: float, **fields: Any) -> Message:
        return fields if self.chance(chance) else {}

    # ------------------------------------------------------------------------------------- kv
    def key(self) -> bytes:
        return self.random.choice(KEYS)

    def span(self, chance: float) -> Message:
        """Return a key or a key range, which is sometimes empty."""
        key = self.key()
        ends = [b"\0", after_prefix(key), key + b"\0", self.key(), self.key()]
        return {"key": key, **self.sometimes(chance, range_end=self.random.choice(ends))}

    def everything(self, chance: float) -> Message:
        return self.sometimes(chance, key=b"\0", range_end=b"\0")

    def flag(self, name: str, chance: float) -> Message:
        """Sometimes set the flag: usually to true, occasionally to an explicit false."""
        return self.sometimes(chance + 0.05, **{name: self.chance(0.9)})

    def put(self) -> Message:
        message = {
            "key": self.key(),
            "value": self.random.choice(VALUES),
            **self.sometimes(0.25, lease=self.lease_id()),
            **self.flag("prev_kv", 0.3),
        }
        if self.chance(0.05):
            message["ignore_value"] = True
            if self.chance(0.9):
                del message["value"]
        if self.chance(0.05):
            message["ignore_lease"] = True
            if self.chance(0.9):
                message.pop("lease", None)
        return message

    def range(self) -> Message:
        revision = Revision(self.random.choice([-30, -10, -5, -3, -2, -1, 0, 1]))
        bounds = (
            "min_mod_revision",
            "max_mod_revision",
            "min_create_revision",
            "max_create_revision",
        )
        message = {
            **self.span(0.7),
            **self.everything(0.3),
            **self.sometimes(0.4, limit=self.random.randrange(-1, 6)),
            **self.sometimes(0.25, revision=revision),
            **self.flag("serializable", 0.3),
            **self.flag("keys_only", 0.1),
            **self.flag("count_only", 0.1),
            **self.sometimes(0.35, sort_order=self.random.choice([*SortOrder])),
            **self.sometimes(0.35, sort_target=self.random.choice([*SortTarget])),
        }
        for bound in bounds:
            message |= self.sometimes(0.06, **{bound: Revision(-self.random.randrange(20))})
        return message

    def delete(self) -> Message:
        return {**self.span(0.2), **self.flag("prev_kv", 0.4)}

    def delete_and_read_past(self) -> list[Request]:
        """Read a range as it was before its deletion, which independent requests rarely do."""
        span = self.span(0.5)
        read = {**self.range(), "range_end": b"", **span, "revision": Revision(-1)}
        return [
            self.request("kv/deleterange", span),
            self.request("kv/range", read),
            self.request("kv/txn", {"success": [{"request_range": read}]}),
        ]

    def compaction(self) -> Message:
        return {
            "revision": Revision(self.random.choice([-25, -15, -8, -3, 0, 1])),
            **self.flag("physical", 0.3),
        }

    def compare(self) -> Message:
        target = self.random.choice([*Target])
        field, value = {
            Target.VERSION: ("version", self.random.randrange(4)),
            Target.CREATE: ("create_revision", self.random.choice([0, Revision(-10)])),
            Target.MOD: ("mod_revision", self.random.choice([0, Revision(-2), Revision(-8)])),
            Target.VALUE: ("value", self.random.choice(VALUES)),
            Target.LEASE: ("lease", self.random.choice([0, self.lease_id()])),
        }[target]
        return {
            **self.span(0.2),
            **self.sometimes(0.9, target=target),
            **self.sometimes(0.7, result=self.random.choice([*Result])),
            **self.sometimes(0.95, **{field: value}),
        }

    def txn(self, nested: bool = False) -> Message:
        """Return a transaction with short branches, so that duplicate keys are rare."""
        if not nested and self.chance(0.01):
            name = self.random.choice(["success", "failure", "compare"])
            many = MAX_OPERATIONS + self.random.randrange(2)
            one = {"key": b"a"} if name == "compare" else {"request_range": {"key": b"a"}}
            return {name: [one] * many}
        found = {
            "compare": [self.compare() for _ in range(self.random.choice([0, 1, 1, 1, 2]))],
            "success": self.operations(nested),
            **self.sometimes(0.7, failure=self.operations(nested)),
        }
        if not nested:
            drop_ignore_flags(found)
        return found

    def operations(self, nested: bool) -> list[Message]:
        kinds: dict[str, Callable[[], Message]] = {
            "request_put": self.put,
            "request_range": self.range,
            "request_delete_range": self.delete,
            "request_txn": partial(self.txn, nested=True),
        }
        names = self.random.choices(
            [*kinds], [5, 3, 1, 0 if nested else 1], k=self.random.choice([0, 1, 1, 2, 2, 3])
        )
        return [{name: kinds[name]()} for name in names]

    # ---------------------------------------------------------------------------------- leases
    def lease_id(self) -> int | Lease:
        """Return a lease ID, usually of an existing lease."""
        known = [Lease(number) for number in self.assigned]
        ids: list[int | Lease] = [*LEASES, *known, *known]
        return NO_LEASE if self.chance(0.03) else self.random.choice(ids)

    def lease(self) -> tuple[str, Message]:
        kind = self.random.choices(
            ["grant", "revoke", "timetolive", "leases", "keepalive"], [10, 3, 6, 1, 4]
        )[0]
        if kind == "grant":
            return "lease/grant", self.grant()
        path = f"lease/{kind}"
        if kind in ("revoke", "timetolive", "leases") and self.chance(0.3):
            path = f"kv/{path}"
        if kind == "leases":
            return path, {}
        keys = self.flag("keys", 0.6) if kind == "timetolive" else {}
        return path, {"ID": self.lease_id(), **keys}

    def grant(self) -> Message:
        ttl = LONG_TTL_S + self.random.randrange(1000)
        if self.chance(0.05):
            ttl = MAX_TTL_S + self.random.randrange(2)
        if self.chance(0.7):
            return {"TTL": ttl, "ID": self.random.choice(LEASES)}
        if ttl <= MAX_TTL_S:
            self.assigned.append(self.number + 1)
        return {"TTL": ttl, **self.sometimes(0.5, ID=0)}

    def short_lease(self) -> list[Request]:
        """Grant a lease with a TTL that the server raises, and revoke it before it expires."""
        ttl = self.random.choice([-5, 0, 1, 2, 3])
        granted = self.request("lease/grant", {"TTL": ttl})
        return [granted, self.request("lease/revoke", {"ID": Lease(granted.number)})]

    # --------------------------------------------------------------------------------- watches
    def watch(self, compacted: int) -> Message:
        """Return a watch request. `compacted` is how far back the compaction revision is.

        No watch starts exactly there, because etcd 3.4 may have dropped that revision's deletions.
        """
        starts = [-compacted - 3, -compacted - 1, -compacted + 1, -compacted // 2, -1, 0, 1, 5, 999]
        filters = self.random.choice([[Filter.NOPUT], [Filter.NODELETE], [*Filter], []])
        return {
            "create_request": {
                **self.span(0.8),
                **self.flag("prev_kv", 0.5),
                **self.sometimes(0.2, filters=filters),
                **self.sometimes(0.7, start_revision=Revision(self.random.choice(starts))),
                **self.sometimes(0.1, watch_id=self.random.randrange(5, 8)),
            }
        }
