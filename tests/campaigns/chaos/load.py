"""Closed-loop HTTP clients that record every request and its result in a history.

    python -m tests.campaigns.chaos.load SPEC.json        until SIGTERM

A write that may have taken effect is recorded as `unknown`, never as `refused`. The clients are
unaware of faults and leaders, and do not check the results.
"""

import asyncio
import itertools
import json
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from random import Random

import uvloop

from tests.campaigns.chaos.http import Connection, NotSent, Response
from tests.campaigns.histories.history import Operation, Writer

GIVE_UP_S = (0.1, 0.2)
THINK_S = (0.0, 0.03)  # between two operations of a client
BACK_OFF_S = (0.02, 0.08)  # after a failure
AWAY = 0.25  # fraction of operations sent to a random node, not the client's own
HOT_KEYS = 8
ONCE = 0.15  # fraction of puts whose key is never written again
KINDS = {"put": 34, "cas": 12, "delete": 5, "get": 49}
IN_TXN = 0.5  # fraction of linearizable reads that are sent as a read-only transaction
POLICIES = ("linearizable", "lease", "eventual")


class Client:
    """A closed-loop client. It takes a new process number after an unknown outcome."""

    def __init__(self, number: int, spec: dict, out: Writer, numbers: "itertools.count[int]"):
        self.rng = Random(f"client {spec['seed']} {number}")
        self.nodes = {int(i): tuple(at) for i, at in spec["nodes"].items()}
        self.home = sorted(self.nodes)[number % len(self.nodes)]
        self.connections = {i: Connection(*at) for i, at in self.nodes.items()}
        self.numbers, self.out = numbers, out
        self.process = next(numbers)
        self.name, self.written = f"c{number}", 0
        self.revisions: dict[str, int] = {}  # last seen, for compare-and-swap
        self.give_up_s = self.rng.uniform(*GIVE_UP_S)

    async def run(self, end: asyncio.Event) -> None:
        while not end.is_set():
            operation = self.choose()
            in_txn = operation.policy == "linearizable" and self.rng.random() < IN_TXN
            send = read_in_txn if in_txn else perform
            await send(self.connections[operation.node], operation, self.give_up_s)
            self.out.add(operation)
            self.learn(operation)
            if operation.outcome == "unknown":
                self.process = next(self.numbers)
            failed = operation.outcome in ("unknown", "refused")
            await asyncio.sleep(self.rng.uniform(*(BACK_OFF_S if failed else THINK_S)))

    def choose(self) -> Operation:
        rng = self.rng
        kind = rng.choices(list(KINDS), list(KINDS.values()))[0]
        node = rng.choice(sorted(self.nodes)) if rng.random() < AWAY else self.home
        operation = new(self.process, kind, f"k{rng.randrange(HOT_KEYS)}", node)
        if kind == "get":
            operation.policy = rng.choice(POLICIES)
        if kind in ("put", "cas"):
            self.written += 1
            operation.value = f"{self.name}-{self.written}"
        if kind == "put" and rng.random() < ONCE:
            operation.key = f"once-{operation.value}"
        if kind == "cas":
            operation.expect = self.revisions.get(operation.key, 0)
        return operation

    def learn(self, op: Operation) -> None:
        """Remember the key's revision for the next compare-and-swap, which will often conflict."""
        if op.kind == "get" or op.outcome in ("conflict", "missing"):
            self.revisions[op.key] = op.mod
        elif op.outcome == "ok":
            self.revisions[op.key] = 0 if op.kind == "delete" else op.revision


def new(process: int, kind: str, key: str, node: int, **more: object) -> Operation:
    """Return an operation that has not been sent yet."""
    return Operation(
        process=process, kind=kind, key=key, node=node, start=0, end=0, outcome="unknown", **more
    )


async def perform(connection: Connection, op: Operation, within_s: float) -> None:
    """Send the operation and record its timing and outcome in `op`."""
    path = f"/kv/{op.key}" + (f"?consistency={op.policy}" if op.policy else "")
    method = {"put": "PUT", "cas": "PUT", "delete": "DELETE", "get": "GET"}[op.kind]
    headers = {"Accept": "application/octet-stream"} if op.kind == "get" else {}
    if op.kind == "cas":
        headers = {"If-Match": f'"{op.expect}"'} if op.expect else {"If-None-Match": "*"}
    op.start = time.monotonic_ns()
    try:
        response = await connection.request(
            method, path, (op.value or "").encode(), headers, within_s=within_s
        )
    except NotSent:
        op.outcome = "refused"
    except (OSError, TimeoutError):
        pass
    else:
        record_outcome(op, response)
    op.end = time.monotonic_ns()


async def read_in_txn(connection: Connection, op: Operation, within_s: float) -> None:
    """Read the key with another, as `get_many` does, or in a branch of a nested transaction."""
    reads = [{"get": {"key": key}} for key in (op.key, "k0")]
    nested = {"compare": [{"key": "k1", "exists": True}], "then": reads, "otherwise": reads}
    body = {"then": [{"txn": nested}] if op.process % 2 else reads}
    op.start, op.outcome = time.monotonic_ns(), "refused"
    with suppress(NotSent, OSError, TimeoutError):
        response = await connection.request(
            "POST", "/txn", json.dumps(body).encode(), within_s=within_s
        )
        if response.status == 200 and (data := json.loads(response.body))["results"]:
            found = (data["results"][0] if op.process % 2 else data)["results"][0]
            op.outcome, op.revision = "ok" if found else "missing", data["revision"]
            if found:
                op.value, op.mod = found["value"], found["revision"]
    op.end = time.monotonic_ns()


def record_outcome(op: Operation, response: Response) -> None:
    """Set the outcome of `op` from the response. An inconclusive response leaves it unknown."""
    store = int(response.headers.get("dengine-revision", 0))
    if response.status == 412:
        op.outcome, op.mod = "conflict", json.loads(response.body)["revision"]
    elif op.kind == "get":
        op.outcome = {200: "ok", 404: "missing"}.get(response.status, "refused")
        if op.outcome != "refused":
            op.revision = store
        if op.outcome == "ok":
            op.value = response.body.decode()
            op.mod = int(response.headers["etag"].strip('"'))
    elif response.status == 200:
        body = json.loads(response.body)
        op.outcome = "ok" if body.get("deleted", 1) else "missing"
        op.revision = body["revision"]
    elif response.status < 500 or json.loads(response.body)["code"] in (
        "not_proposed",
        "overloaded",
        "no_space",
    ):
        op.outcome = "refused"


async def main(spec: dict, out: Writer) -> None:
    end = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, end.set)
    numbers = itertools.count()
    clients = [Client(n, spec, out, numbers) for n in range(spec["clients"])]
    print("ready", flush=True)
    await asyncio.gather(*(client.run(end) for client in clients))


if __name__ == "__main__":
    spec = json.loads(Path(sys.argv[1]).read_text())
    with Writer(Path(spec["history"])) as history:
        uvloop.run(main(spec, history))
