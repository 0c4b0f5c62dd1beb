"""What the sweep times. Each read finds `WIDTH` keys under "w/", with values of the cell's size."""

import json
from base64 import b64encode
from collections.abc import Callable, Generator, Iterable
from typing import Any, NamedTuple

import dengine
from benchmarks.cluster.proxied import post
from benchmarks.harness.load import HOST

WIDTH = 10
KEYS = [f"w/{n}" for n in range(WIDTH)]
Steps = Generator[Any, Any, None]  # yields each call, which is awaited if the class is async


class Caller(NamedTuple):
    """A thread or a task, with a key of its own."""

    db: Any
    key: str
    value: str
    typed: Any
    cache: Any


def steps_in(manager: Any, body: Callable[[Any], Any] = lambda _: ()) -> Steps:
    is_async = hasattr(manager, "__aenter__")
    entered = yield manager.__aenter__() if is_async else manager.__enter__()
    yield from body(entered)
    yield (manager.__aexit__ if is_async else manager.__exit__)(None, None, None)


def watch(c: Caller) -> Steps:
    def body(events: Any) -> Steps:
        yield c.db.put(c.key, c.value)
        yield anext(events) if isinstance(events, dengine.AsyncWatch) else next(events)

    return steps_in(c.db.watch(c.key, timeout=60), body)


def put_and_pop(c: Caller) -> Steps:
    yield c.db.put(c.key, c.value)
    yield c.db.pop(c.key)


def set_and_get(c: Caller) -> Steps:
    yield c.cache.set(c.key, c.value, ttl=600)
    yield c.cache.get(c.key)


def listed(found: Any) -> list[Any]:
    return [found if isinstance(found, dengine.AsyncRangeIterator) else list(found)]


def rows(c: Caller) -> dict[str, dict[str, str]]:
    """Return records of which only one has the cell's value, so that all fit one request."""
    return {c.key + key: {"text": c.value if key == KEYS[0] else ""} for key in KEYS}


def typed_batch(c: Caller) -> Steps:
    def body(batch: Any) -> Iterable[Any]:
        for key, value in rows(c).items():
            batch[key] = value
        return ()

    return steps_in(c.typed.batch(), body)


def in_transaction(db: Any, read: Callable[[Any], Any], write: Callable[[Any], Any]) -> list[Any]:
    async def awaiting(txn: Any) -> None:
        await read(txn)
        write(txn)

    is_async = isinstance(db, dengine.AsyncDatabase | dengine.AsyncTyped)
    return [db.transact(awaiting if is_async else lambda txn: (read(txn), write(txn)))]


CALLS: dict[str, Callable[[Caller], Any]] = {
    "get": lambda c: [c.db.get(KEYS[0])],
    "get_many": lambda c: [c.db.get_many(KEYS)],
    "items": lambda c: listed(c.db.items("w/")),
    "keys without locks": lambda c: listed(c.db.keys("w/", skip_locks=True)),
    "scan": lambda c: [c.db.scan("w/", limit=1)],
    "count": lambda c: [c.db.count("w/")],
    "put": lambda c: [c.db.put(c.key, c.value)],
    "put with ttl": lambda c: [c.db.put(c.key, c.value, ttl=600)],
    "put and pop": put_and_pop,
    "update": lambda c: [c.db.update({c.key + key: c.value for key in KEYS})],
    "add": lambda c: [c.db.add(c.key + "n")],
    "txn": lambda c: [
        c.db.txn(then=[{"put": {"key": c.key, "value": c.value}}, {"get": {"key": KEYS[0]}}])
    ],
    "transact": lambda c: [c.db.transact(lambda txn: txn.get(KEYS[0]))],
    "transact get_many and add": lambda c: in_transaction(
        c.db, lambda txn: txn.get_many(KEYS), lambda txn: txn.add("total")
    ),
    "transact keys and delete_range": lambda c: in_transaction(
        c.db, lambda txn: txn.keys("w/"), lambda txn: txn.delete_range(c.key + "none/")
    ),
    "typed transact update": lambda c: in_transaction(
        c.typed, lambda txn: txn.get_many(rows(c)), lambda txn: txn.update(rows(c))
    ),
    "typed batch": typed_batch,
    "typed update from a generator": lambda c: [c.typed.update(iter(rows(c).items()))],
    "typed scan": lambda c: [c.typed.scan(c.key, limit=1)],
    "typed put": lambda c: [c.typed.put(c.key, {"text": c.value})],
    "typed modify": lambda c: [c.typed.modify(c.key, lambda _: {"text": c.value}, default={})],
    "cache set and get": set_and_get,
    "lock": lambda c: steps_in(c.db.lock(c.key)),
    "contended lock": lambda c: steps_in(c.db.lock("shared")),
    "lease": lambda c: steps_in(c.db.lease()),
    "watch": watch,
    "mirror": lambda c: steps_in(c.db.mirror("w/")),
    "command": lambda c: [c.db.machine("table").put("key", c.value)],
}


def http(method: str, path: str, body: bytes = b"", headers: str = "") -> bytes:
    head = f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\n{headers}Content-Length: {len(body)}"
    return f"{head}\r\n\r\n".encode() + body


def posted(path: str, **fields: object) -> bytes:
    return http("POST", path, json.dumps(fields).encode())


REQUESTS: dict[str, Callable[[str], bytes]] = {
    "get": lambda _: http("GET", "/kv/w/0"),
    "get bytes": lambda _: http("GET", "/kv/w/0", headers="Accept: application/octet-stream\r\n"),
    "scan": lambda _: http("GET", "/kv?prefix=w/&limit=1"),
    "put": lambda value: http("PUT", "/kv/c", value.encode()),
    "put JSON": lambda value: posted("/kv", key="c", value=value),
    "txn": lambda value: posted("/txn", then=[{"put": {"key": "c", "value": value}}]),
    "delete": lambda _: http("DELETE", "/kv/none"),
}
GATEWAY: dict[str, Callable[[str], bytes]] = {
    "get": lambda _: post("range", key=b"w/0"),
    "range": lambda _: post("range", key=b"w/", range_end=b"w0"),
    "put": lambda value: post("put", key=b"c", value=value.encode()),
    "txn": lambda value: posted(
        "/v3/kv/txn",
        success=[{"request_put": {"key": "Yw==", "value": b64encode(value.encode()).decode()}}],
    ),
}
GRPC: dict[str, Callable[[Caller], Any]] = {
    "get": lambda c: [c.db.get(KEYS[0])],
    "range": lambda c: [list(c.db.get_prefix("w/"))],
    "put": lambda c: [c.db.put(c.key, c.value)],
}
COMMANDS = {  # the value is on standard input
    "get": "get w/0",
    "list": "list w/",
    "put": "put c -",
    "export": "export w/",
}
