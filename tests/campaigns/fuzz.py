"""A seeded fuzzer for the parsers of dengine: transactions, etcd JSON and the client's HTTP.

    python -m tests.campaigns.fuzz --seconds 600 --seed 1 [--only txn,packed,etcd]

A node must answer every request with a result or a rejection, and accepted requests must replay to
the same state. A client must turn every response into a result or a dengine error. Each round has
its own seed, and each finding is printed with the command that reproduces it.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import socket
import sys
import tempfile
import threading
import time
import traceback
from base64 import b64encode
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from itertools import count, islice
from resource import RUSAGE_SELF, getrusage
from types import SimpleNamespace
from typing import Any

import msgspec

from dengine import Client, Engine, errors
from dengine._core.calls.writes import Write
from dengine._core.store.scan import Part
from dengine._core.store.txn_builder import build_txn, with_idempotency_key
from dengine._model.names import MSGPACK
from dengine._server import gate
from dengine._server.etcd.gateway import Gateway
from dengine._server.etcd.messages import ENUMS, MESSAGES
from dengine._server.etcd.operations import Operations
from dengine._server.http.admission import Admission
from dengine._server.http.handler import Request, Response, with_problems
from dengine._server.http.puts import Puts
from dengine._server.http.txn import transact
from dengine.config._schema import Etcd, Limits

INPUTS = 300  # per round
HEADER = 25  # bytes of a command that the node fills in
LIMITS = Limits(value_bytes=1 << 20)
KEYS = ["a", "a/1", "a/2", "b", "n", "é", "\0", "k" * 4095, "k" * 4096]
ODD = [
    None,
    True,
    False,
    0,
    -1,
    1,
    2**31,
    2**63 - 1,
    2**63,
    2**64,
    -(2**63) - 1,
    10**40,
    0.5,
    1e308,
    "",
    "7",
    "-1",
    "9" * 5000,
    "k" * 4097,
    "\ud800",
    "====",
    [],
    {},
    [[]],
    [{}],
    [None],
    {">": 1},
]
TOKENS = [
    b"\0",
    b"\xff",
    b"\r\n",
    b"\n\n",
    b'"',
    b"\\",
    b"[" * 1200,
    b'{"a":' * 600,
    b"null",
    b"[]",
    b"{}",
    b"-1",
    b"1e999",
    b"9" * 5000,
    b"_base64",
    b"\xef\xbb\xbf",
    b"\\ud800",
    b"\xb2",
]
# Headers of MessagePack that claim a huge array, map, string or extension, and deep nesting.
LENGTHS = [bytes([kind, 255, 255, 255, 255]) for kind in b"\xdd\xdf\xc6\xdb\xc9"]
LENGTHS += [b"\xdc\x27\x10", b"\x91" * 5000, b"\x81\xa1a" * 2000, b"\xc1", b"\xc0", b"\x92"]


# ------------------------------------------------------------------------------------- mutations
def mutated(rng: random.Random, data: bytes, tokens: list[bytes] = TOKENS) -> bytes:
    out = bytearray(data)
    for _ in range(rng.choice([1, 1, 2, 4])):
        at, size = rng.randrange(len(out) + 1), rng.choice([1, 1, 2, 8])
        new = rng.choice(
            [
                rng.choice(tokens),
                rng.randbytes(size),
                b"",
                bytes(size),
                bytes([rng.randrange(9)]),
                out[at : at + size] * 2,
            ]
        )
        out[at : at + rng.choice([0, size, len(new)])] = new
    return bytes(out)


def perturbed(rng: random.Random, value: Any, chance: float) -> Any:
    """Return the value with some of its parts replaced or omitted."""
    if rng.random() < chance:
        return rng.choice(ODD)
    if isinstance(value, list):
        return [perturbed(rng, each, chance) for each in value]
    if isinstance(value, dict):
        return {
            name: perturbed(rng, each, chance)
            for name, each in value.items()
            if rng.random() > chance / 2
        }
    return value


def body_of(rng: random.Random, value: Any) -> bytes:
    body = json.dumps(perturbed(rng, value, rng.choice([0, 0, 0.02, 0.1]))).encode()
    return mutated(rng, body) if rng.random() < 0.2 else body


# ---------------------------------------------------------------------------------- transactions
def transaction(rng: random.Random, nested: bool = False) -> dict[str, Any]:
    def some(**fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if rng.random() < 0.4}

    def step() -> dict[str, Any]:
        key, prefix = {"key": rng.choice(KEYS)}, {"prefix": rng.choice(KEYS)[:1]}
        limit = some(limit=rng.randint(1, 3))
        if not nested and rng.random() < 0.1:
            return {"txn": transaction(rng, True)}
        return rng.choice(
            [
                {"put": {**key, "value": rng.choice(["1", "-5", " 7 ", "text"]), **some(ttl=3600)}},
                {"put": {**key, "value": "2"}},
                {"add": {**key, **some(n=rng.randint(-9, 9))}},
                {"delete": key},
                {"get": key},
                {"entry": key},
                {"count": prefix},
                {"items": {**prefix, **limit, **some(reverse=True)}},
                {"keys": limit},
                {"delete_range": {**prefix, **limit}},
            ]
        )

    def comparison() -> dict[str, Any]:
        number = {rng.choice(["=", "!=", "<", ">"]): rng.randrange(4)}
        return rng.choice(
            [
                {"key": rng.choice(KEYS), rng.choice(["version", "created", "lease"]): number},
                {"prefix": "a", rng.choice(["count", "newest", "oldest", "revision"]): number},
                {"key": rng.choice(KEYS), "value": "2"},
                {"start": "b", "exists": True},
            ]
        )

    return {
        "compare": [comparison() for _ in range(rng.randrange(2))],
        "then": [step() for _ in range(rng.randrange(6))],
        "otherwise": [step() for _ in range(rng.randrange(3))],
    }


async def txn(rng: random.Random, engine: Engine) -> bool:
    headers = {"idempotency-key": str(rng.random())} if rng.random() < 0.3 else {}
    request = Request("POST", "/txn", "", headers, body_of(rng, transaction(rng)))
    gate.begin(request, request.path)
    return await accepted(await transact(engine, LIMITS, request))


def as_packed(rng: random.Random, value: Any) -> Any:
    """Return a part of a transaction with bytes for its text, and now and then a pair."""
    if isinstance(value, list):
        pairs = ((rng.choice(KEYS).encode(), rng.choice([b"1", b"", None, 0, 3])) for _ in value)
        return [next(pairs) if rng.random() < 0.1 else as_packed(rng, each) for each in value]
    if isinstance(value, dict):
        return {name: as_packed(rng, each) for name, each in value.items()}
    if isinstance(value, str):
        return value.encode(errors="surrogatepass")
    return min(max(value, -(2**63)), 2**64 - 1) if type(value) is int else value


async def packed(rng: random.Random, engine: Engine) -> bool:
    lists = perturbed(rng, transaction(rng, nested=True), rng.choice([0, 0, 0.02, 0.1]))
    changes = [(rng.choice(KEYS[:7]).encode(), rng.choice([b"1", None])) for _ in range(100)]
    is_batch = rng.random() < 0.2
    body = msgspec.msgpack.encode({"then": changes} if is_batch else as_packed(rng, lists))
    if rng.random() < 0.4:
        body = mutated(rng, body, LENGTHS)
    headers = {"content-type": MSGPACK}
    headers |= {"idempotency-key": str(rng.random())} if rng.random() < 0.3 else {}
    request = Request("POST", "/txn", "", headers, body)
    gate.begin(request, request.path)
    return await accepted(await transact(engine, LIMITS, request))


async def puts(rng: random.Random, engine: Engine) -> bool:
    group = [
        {
            "key_base64": b64encode(rng.choice([*KEYS, "k" * 4097]).encode()).decode(),
            "value_base64": b64encode(rng.randbytes(3)).decode(),
            "idempotency_key": str(rng.randrange(1000)),
        }
        for _ in range(rng.choice([0, 1, 2, 3, 50, 51]))
    ]
    before = (await engine._pin()).revision
    request = Request("POST", "/puts", "", {}, body_of(rng, {"puts": group}))
    guard = Admission(engine, b"", required=False, eventual=False).guard
    response = await with_problems(Puts(engine, LIMITS, guard), "bad_json")(request)
    assert response.status == 200 or (await engine._pin()).revision == before
    return await accepted(response)


async def script(rng: random.Random, engine: Engine) -> bool:
    try:
        command = build_txn(*(perturbed(rng, part, 0.01) for part in transaction(rng).values()))
    except errors.RequestError:
        return False
    if rng.random() < 0.3:
        command = with_idempotency_key(command, rng.randbytes(8))
    command = command[:HEADER] + mutated(rng, command[HEADER:])
    try:
        await engine._commit(Write(command, lambda result: result))
    except (errors.RequestError, errors.LeaseLostError):
        return False
    return True


# ------------------------------------------------------------------------------------------ etcd
def message(rng: random.Random, kind: Any, depth: int = 0) -> Any:
    if isinstance(kind, list):
        return [message(rng, kind[0], depth) for _ in range(rng.randrange(3) if depth < 5 else 0)]
    if kind in ("RequestOp", "WatchRequest"):
        name, inner = rng.choice([*MESSAGES[kind].items()])
        return {name: message(rng, inner, depth + 1)}
    if kind in MESSAGES:
        return {
            name: message(rng, inner, depth + 1)
            for name, inner in MESSAGES[kind].items()
            if name in ("key", "name", "success") or rng.random() < 0.25
        }
    if kind in ENUMS:
        return rng.choice(ENUMS[kind])
    if kind == "bytes":
        return b64encode(rng.choice([*KEYS, "k" * 4097]).encode()).decode()
    return rng.random() < 0.5 if kind == "bool" else rng.choice([0, 1, 2, 3, "9", 60, -1, 2**62])


async def etcd(rng: random.Random, engine: Engine) -> bool:
    node = SimpleNamespace(status=lambda: {"cluster_id": "1"})
    config = SimpleNamespace(
        cluster=SimpleNamespace(node_id=1),
        limits=LIMITS,
        tls=SimpleNamespace(certificate=""),
        etcd=Etcd(),
    )
    admission = Admission(engine, b"", required=False, eventual=False)
    gateway = Gateway(Operations(engine, node, config, admission), 100)  # type: ignore[arg-type]
    kinds = {
        path: f"{call.message}Request"
        for path, call in gateway.calls.items()
        if path.startswith(("kv/", "lease/", "lock/"))
    } | {"watch": "WatchRequest"}
    path = rng.choice([*kinds, *["kv/txn", "kv/txn", "kv/put", "kv/range"] * 5])
    request = Request("POST", f"/v3/{path}", "", {}, body_of(rng, message(rng, kinds[path])))
    gate.begin(request, request.path)
    with suppress(TimeoutError):  # a lock or a watch may wait
        async with asyncio.timeout(0.01 if path in ("watch", "lock/lock") else None):
            return await accepted(await gateway.handler("POST", request.path)(request))
    return True


async def accepted(answer: Response) -> bool:
    if isinstance(answer.body, bytes):
        body = answer.body
    else:
        async with aclosing(answer.body) as pieces:
            body = b"".join([piece async for piece in pieces])
    for line in body.splitlines():
        json.loads(line)
    # Like etcd, the gateway answers 500 with code 2 to a stream whose request it cannot read.
    assert answer.status < 500 or answer.code in ("etcd_2", "etcd_12"), body[:200]
    return answer.status == 200


async def on_node(
    target: Callable[[random.Random, Engine], Awaitable[bool]],
    rng: random.Random,
    tally: Counter[str],
) -> None:
    """Send a round of inputs to a new node, then reopen it and compare the replayed state."""

    async def state(engine: Engine) -> tuple[list[Any], int, int]:
        pin = await engine._pin()
        return ([row for row in pin.scan(part=Part.ROWS) if not row[5]], pin.revision, pin.digest())

    with tempfile.TemporaryDirectory(prefix="dengine-fuzz-") as directory:
        async with Engine.open(directory) as engine:
            await engine.wait_leader(timeout=30)
            for _ in range(INPUTS):
                tally["accepted" if await target(rng, engine) else "refused"] += 1
            await engine.put("last", "")
            before = await state(engine)
        async with Engine.open(directory) as engine:
            await engine.wait_leader(timeout=30)
            after = await state(engine)
    assert after[0] == before[0], "the keys differ after replay"
    # A TTL may have expired in between.
    assert after == before or after[1] > before[1], "the digest differs after replay"


# ---------------------------------------------------------------------------------------- client
def watched(client: Client) -> object:
    with client.watch("k", timeout=0.1) as watch, suppress(TimeoutError):
        return list(islice(watch, 1))
    return None


ITEM = {"key": "k", "value_base64": "/w==", "revision": 3}
PROBLEM = {"code": "conflict", "detail": "No. Nothing was changed.", "revision": 3}
# Each call with the JSON documents of a valid response, as (framing template, document).
CALLS: list[tuple[Callable[[Client], object], list[tuple[bytes, Any]]]] = [
    (lambda c: c.get("k"), [(b"%b", "v")]),
    (lambda c: c.entry("k"), [(b"%b", "v")]),
    (lambda c: c.put("k", "v"), [(b"%b", {"revision": 3})]),
    (lambda c: c.delete("k"), [(b"%b", {"revision": 3, "deleted": 1})]),
    (lambda c: c.delete_range("k"), [(b"%b", {"revision": 3, "deleted": 1})]),
    (lambda c: c.count("k"), [(b"%b", {"revision": 3, "count": 1})]),
    (lambda c: c.add("k"), [(b"%b", {"succeeded": True, "revision": 3, "number": 1})]),
    (lambda c: c.scan("k"), [(b"%b", {"items": [ITEM], "revision": 3, "next": "l"})]),
    (lambda c: list(c.items("k")), [(b"%b\n", ITEM), (b"%b\n", {"revision": 3, "next": None})]),
    (
        lambda c: c.txn(then=[{"get": {"key": "k"}}, {"keys": {}}, {"count": {}}]),
        [
            (
                b"%b",
                {
                    "succeeded": True,
                    "revision": 3,
                    "results": [ITEM, {"items": [ITEM]}, {"count": 1}],
                },
            )
        ],
    ),
    (watched, [(b"id: %b\n\n", 2), (b"id: 3\ndata: %b\n\n", [ITEM])]),
]


def response(rng: random.Random | None, documents: list[tuple[bytes, Any]]) -> bytes:
    """Return a valid response, or with `rng` one that may be damaged anywhere."""
    status, way = 200, -1 if rng is None else rng.randrange(4)
    if rng is not None and rng.random() < 0.15:
        status, documents = rng.choice([204, 302, 404, 412, 413]), [(b"%b", PROBLEM)]
    if rng and way == 0:
        documents = [(frame, perturbed(rng, value, 0.2)) for frame, value in documents]
    body = b"".join(frame % json.dumps(value).encode() for frame, value in documents)
    body = mutated(rng, body) if rng and way == 1 else body
    head = b'HTTP/1.1 %d X\r\nDengine-Revision: 3\r\nETag: "03"\r\nConnection: close\r\n' % status
    data = head + (
        b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n"
        if way % 2
        else b"Content-Length: %d\r\n\r\n%b"
    ) % (len(body), body)
    return mutated(rng, data) if rng and way >= 2 else data


def client(rng: random.Random, tally: Counter[str]) -> None:
    """Call a loopback server that damages its first response to each call."""
    responses: list[bytes] = []

    def serve() -> None:
        while True:
            try:
                connection, _ = server.accept()
            except OSError:
                return
            with connection, suppress(OSError):
                connection.settimeout(5)
                if (received := connection.recv(1 << 16)).startswith(b"GET /limits"):
                    connection.sendall(responses[-1])  # and the write gets the same
                elif received:
                    connection.sendall(responses.pop() if len(responses) > 1 else responses[0])

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            for _ in range(INPUTS // 5):
                call, documents = rng.choice(CALLS)
                responses[:] = response(None, documents), response(rng, documents)
                with Client(f"http://127.0.0.1:{server.getsockname()[1]}", timeout=0.1) as caller:
                    try:
                        call(caller)
                        tally["accepted"] += 1
                    except errors.Error:
                        tally["refused"] += 1
        finally:
            server.shutdown(socket.SHUT_RDWR)
            thread.join()


# ---------------------------------------------------------------------------------------- rounds
TARGETS = {
    "txn": txn,
    "packed": packed,
    "puts": puts,
    "script": script,
    "etcd": etcd,
    "client": None,
}


def run_round(name: str, seed: int, tally: Counter[str]) -> None:
    rng = random.Random(seed)
    if (target := TARGETS[name]) is None:
        client(rng, tally)
    else:
        asyncio.run(on_node(target, rng, tally))


def main() -> int:
    parser = argparse.ArgumentParser(description="Fuzzes the parsers of dengine.")
    parser.add_argument("--seconds", type=float, default=60, help="0: one round of each target")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9))
    parser.add_argument("--only", default=",".join(TARGETS), help="comma-separated targets")
    options = parser.parse_args()
    tallies: dict[str, Counter[str]] = {name: Counter() for name in options.only.split(",")}
    findings: set[tuple[object, ...]] = set()
    end = time.monotonic() + options.seconds
    for seed in count(options.seed):
        for name, tally in tallies.items():
            try:
                run_round(name, seed, tally)
            except Exception as error:
                place = traceback.extract_tb(error.__traceback__)[-1]
                if (finding := (name, type(error), place.filename, place.lineno)) not in findings:
                    findings.add(finding)
                    print(f"python -m tests.campaigns.fuzz --seconds 0 --seed {seed} --only {name}")
                    print(traceback.format_exc(-4)[-1500:], flush=True)
        if time.monotonic() >= end:
            break
    for name, tally in tallies.items():
        print(f"{name}: {tally['accepted']} accepted, {tally['refused']} refused")
    print(f"peak memory: {getrusage(RUSAGE_SELF).ru_maxrss >> 10} MiB")
    print(f"seeds {options.seed} to {seed}: {len(findings)} findings")
    return bool(findings)


if __name__ == "__main__":
    sys.exit(main())
