"""Server CPU time per HTTP request: a transaction against a put, and a range against a get.

One MemFirst server has 64 clients. The transaction has one comparison and one put, the range has
ten keys, and reads are linearizable. With --client, the requests are those of dengine.Client:
writes have an Idempotency-Key, and the range is that of `items`.
"""

import json
import re
from collections.abc import Iterable
from contextlib import ExitStack
from functools import partial
from itertools import cycle
from statistics import median

import uvloop

from benchmarks.harness.load import HOST, Connection, Load, drive, preload
from benchmarks.harness.machine import cpu_seconds
from benchmarks.harness.program import (
    Measurements,
    add_against,
    argument_parser,
    in_turns,
    print_table,
    save,
    scratch,
    trees,
)
from benchmarks.harness.servers import Dengine
from benchmarks.report.figures import amount, number
from dengine.client._commands import kv, ranges, txn

PAIRS = {"transaction": "put", "range": "get"}


def encode_txn(key: str, value: bytes) -> bytes:
    put = {"put": {"key": key, "value": value.decode()}}
    body = json.dumps({"compare": [{"key": key, "exists": True}], "then": [put]})
    head = f"POST /txn HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(body)}\r\n\r\n"
    return (head + body).encode()


def encode_range(key: str) -> bytes:
    """Read the ten keys that differ only in their last digit."""
    path = f"/kv?prefix={key[:-1]}&consistency=linearizable"
    return f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()


def plain_requests(load: Load) -> dict[str, Iterable[bytes]]:
    return {
        "put": cycle([Connection.encode_put(key, load.value) for key in load.keys]),
        "transaction": cycle([encode_txn(key, load.value) for key in load.keys]),
        "get": cycle([Connection.encode_get(key) for key in load.keys]),
        "range": cycle([encode_range(key) for key in load.keys]),
    }


def client_requests(load: Load) -> dict[str, Iterable[bytes]]:
    calls = {
        "put": lambda key: kv.put(key, load.value, None),
        "transaction": lambda key: txn.request(
            [{"key": key, "exists": True}], [{"put": {"key": key, "value": load.value}}], []
        ),
        "get": lambda key: kv.get(key, None, "linearizable"),
        "range": lambda key: ranges.items(
            ranges.bounds(key[:-1], "", None, None, False, "linearizable")
        ),
    }
    return {
        name: with_new_keys([call(key).encode(HOST) for key in load.keys])
        for name, call in calls.items()
    }


def with_new_keys(requests: list[bytes]) -> Iterable[bytes]:
    """Repeat the requests, changing their Idempotency-Keys so that none is taken for a retry."""
    split = [re.split(rb"(?<=Idempotency-Key: )\w{8}", each) for each in requests]
    return ((b"%08x" % number).join(parts) for number, parts in enumerate(cycle(split)))


class ChunkedConnection(Connection):
    """Also reads chunked responses, whose chunks must not contain an empty line."""

    def data_received(self, data: bytes) -> None:
        if b"chunked" not in (self.buffer or data)[:256]:
            super().data_received(data)
        elif (data := self.buffer + data).endswith(b"\r\n0\r\n\r\n"):
            self.buffer = b""
            self.complete(data.startswith(b"HTTP/1.1 2"))
        else:
            self.buffer = data


def measure(server: Dengine, requests: Iterable[bytes], load: Load) -> float:
    port, before = server.leader_port(), cpu_seconds(server.pid(1))
    round = uvloop.run(drive(port, ChunkedConnection, requests, load.clients, load.seconds))
    return (cpu_seconds(server.pid(1)) - before) / len(round.latencies_ns)


def main() -> None:
    parser = argument_parser(__doc__, rounds=5, seconds=2.0, keys=10_000, value_bytes=256)
    add_against(parser)
    parser.add_argument("--client", action="store_true", help="send what dengine.Client sends")
    options = parser.parse_args()
    load = Load("put", 64, options.seconds, options.keys, options.value_bytes)
    requests = (client_requests if options.client else plain_requests)(load)
    systems, turns = trees(options), {}
    with scratch(options) as directory, ExitStack() as stack:
        for i, (system, tree) in enumerate(systems.items()):
            server = stack.enter_context(Dengine(directory / str(i), 1, "MemFirst", tree))
            preload(server.leader_port(), Connection, ((key, load.value) for key in load.keys))
            for name, encoded in requests.items():
                turns[f"{system} {name}"] = partial(measure, server, encoded, load)
        rounds = in_turns("CPU", options.rounds, turns)
    cost = {name: median(values) for name, values in rounds.items()}
    rows = [[name, *(amount(cost[f"{s} {name}"], "s") for s in systems)] for name in requests]
    rows += [
        [f"{a} / {b}", *(number(cost[f"{s} {a}"] / cost[f"{s} {b}"]) for s in systems)]
        for a, b in PAIRS.items()
    ]
    print_table("Server CPU time per request", ["", *systems], rows)
    results: Measurements = {
        f"CPU per {name}": {s: rounds[f"{s} {name}"] for s in systems} for name in requests
    }
    save(options, results)


if __name__ == "__main__":
    main()
