"""Opens the same watches on two gateways, makes the same changes, and compares the events.

The last watch of each stream is on the sentinel key END, which is written after all other changes;
its events mark the end and are not compared. Events may be split into messages differently than in
etcd, but those of one revision must stay together, and a message's revision must not be lower than
that of its events. Each message must be one chunk that ends with a newline, because some clients
rely on that.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

from tests.etcd.compare import Comparison, Difference, Response, Side
from tests.etcd.grpc_side import GrpcSide, GrpcWatch
from tests.etcd.oracle import HOST
from tests.etcd.requests import (
    LEASES,
    LONG_TTL_S,
    Generator,
    Lease,
    Message,
    Request,
    Revision,
)

END, END_WATCH = b"end of it", 1000
EVENT_S = 10.0  # timeout for the next message
LATE_S = 0.5  # wait for messages that the sentinel overtook
TIMED_OUT = "timed out waiting for a message"
STREAMS = 6
HISTORY, CHANGES = 80, 40  # requests before and after the watches begin
COMPACTED = 15  # compact this many revisions back
Received = dict[str, list[Any]]  # messages and events by watch ID


class Stream:
    """An open watch stream. `received` holds the normalized messages received so far."""

    def __init__(self, side: Side, request: Request) -> None:
        self.side = side
        self.received: Received = defaultdict(list)
        self.last: dict[str, int] = {}  # the revision of each watch's last event
        self.source = (GrpcWatch if isinstance(side, GrpcSide) else JsonWatch)(side, request)

    def close(self) -> None:
        self.source.close()

    def until(self, last: Callable[[str, Message], bool]) -> None:
        """Read until an event satisfies `last`. Errors are recorded in `received`."""
        try:
            while not any([last(*event) for event in self.message()]):
                pass
        except TimeoutError:
            self.received["trouble"].append(TIMED_OUT)
        except (OSError, HTTPException, ValueError, KeyError) as error:
            self.received["trouble"].append(repr(error))

    def drain(self) -> None:
        """Read any messages that are still in flight."""
        if self.source.socket and "trouble" not in self.received:
            self.source.socket.settimeout(LATE_S)
            self.until(lambda watch, event: False)
            if self.received["trouble"] == [TIMED_OUT]:
                del self.received["trouble"]

    def message(self) -> list[tuple[str, Message]]:
        """Read one message and return its (watch ID, event) pairs."""
        result = self.source.next()
        watch, revision = result.get("watch_id", "0"), int(result["header"].get("revision", 0))
        events = result.pop("events", [])
        if not events:
            if not result.get("created"):  # etcd omits it for a canceled watch
                result["header"].pop("revision", None)
            self.received[watch].append(self.side.normalize(result))
        for event in events:
            if event["kv"]["key"] != b64encode(END).decode():
                self.received[watch].append(self.side.normalize(event))
        if events:
            first, last = (int(events[i]["kv"]["mod_revision"]) for i in (0, -1))
            if first <= self.last.get(watch, 0) or revision < last:
                self.received[watch].append(
                    f"events up to {last} in a message of {revision}, "
                    f"after one with events up to {self.last.get(watch)}"
                )
            self.last[watch] = last
        return [(watch, event) for event in events]


class JsonWatch:
    """The messages of a watch stream over HTTP/1.1."""

    def __init__(self, side: Side, request: Request) -> None:
        self.response: HTTPResponse | None = None
        self.connection = HTTPConnection(HOST, side.connection.port, timeout=EVENT_S)
        self.connection.request("POST", "/v3/watch", side.body(request))
        self.socket = self.connection.sock

    def close(self) -> None:
        if self.response:
            self.response.close()
        self.connection.close()

    def next(self) -> Any:
        """Read one message. For long messages, etcd sends the newline as a separate chunk."""
        if self.response is None:
            self.response = self.connection.getresponse()
            if self.response.status != 200:
                raise ValueError(f"{self.response.status} {self.response.read().decode()}")
        data = b""
        while not data.endswith(b"\n"):
            size = int(self.response.fp.readline(), 16)
            data += self.response.fp.read(size)
            self.response.fp.readline()
            if not size:
                raise ValueError("the stream has ended")
        return json.loads(data)["result"]


def end(number: int) -> Callable[[str, Message], bool]:
    """Return a predicate that matches the sentinel event with this number."""
    value = b64encode(b"%d" % number).decode()
    return lambda watch, event: watch == str(END_WATCH) and event["kv"].get("value") == value


def compare(comparison: Comparison, generator: Generator) -> Difference | None:
    """Run one round of watches. Both sides must hold the same data."""

    def write(requests: list[Request], number: int) -> Difference | None:
        last = generator.request("kv/put", {"key": END, "value": b"%d" % number})
        return comparison.run([*requests, last])

    compacting = generator.request(
        "kv/compaction", {"revision": Revision(1 - COMPACTED), "physical": True}
    )
    leases = [
        generator.request("lease/grant", {"ID": lease, "TTL": LONG_TTL_S}) for lease in LEASES
    ]
    if difference := write([*leases, *generator.changes(HISTORY), compacting], 0):
        return difference
    sentinel_watch = {
        "create_request": {"key": END, "watch_id": END_WATCH, "start_revision": Revision(0)}
    }
    requests = [
        generator.request(
            "watch",
            [
                *(generator.watch(COMPACTED) for _ in range(generator.random.randrange(1, 4))),
                sentinel_watch,
            ],
        )
        for _ in range(STREAMS)
    ]
    with ExitStack() as stack:
        pairs = [
            tuple(
                stack.enter_context(closing(Stream(side, request)))
                for side in (comparison.tested, comparison.oracle)
            )
            for request in requests
        ]
        for number in range(3):
            if number and (difference := write(generator.changes(CHANGES), number)):
                return difference
            for stream in (stream for pair in pairs for stream in pair):
                stream.until(end(number))
        for request, (tested, oracle) in zip(requests, pairs, strict=True):
            if difference := first_difference(comparison, request, tested, oracle):
                return difference
    comparison.counts["watches"] += sum(len(oracle.received) for _, oracle in pairs)
    comparison.counts["events"] += sum(
        len(t) for _, oracle in pairs for t in oracle.received.values()
    )
    # Later sorted ranges must not see a thirteenth key; see requests.py.
    return comparison.run([generator.request("kv/deleterange", {"key": END})])


def first_difference(
    comparison: Comparison, request: Request, tested: Stream, oracle: Stream
) -> Difference | None:
    """Return the difference for the first watch whose messages differ, if any."""
    assert "trouble" not in oracle.received, f"etcd: {oracle.received}"
    if tested.received != oracle.received:
        tested.drain()
        oracle.drain()
    for watch in {**oracle.received, **tested.received}:
        if tested.received.get(watch) != oracle.received.get(watch):
            return Difference(
                comparison.seed,
                request,
                oracle.side.body(request),
                *(
                    Response(200, [f"watch {watch}:", *stream.received.get(watch, [])])
                    for stream in (tested, oracle)
                ),
            )
    return None


def compare_expiry(comparison: Comparison, generator: Generator) -> Difference | None:
    """Compare the expiry of a minimum-TTL lease with two keys."""
    granted = generator.request("lease/grant", {"TTL": 1})
    lease = Lease(granted.number)
    puts = [
        generator.request("kv/put", {"key": key, "value": b"", "lease": lease})
        for key in (b"e2", b"e1")
    ]
    request = generator.request(
        "watch",
        [{"create_request": {"key": b"e", "range_end": b"f", "start_revision": Revision(0)}}],
    )
    if difference := comparison.run([granted, *puts]):
        return difference
    with (
        closing(Stream(comparison.tested, request)) as tested,
        closing(Stream(comparison.oracle, request)) as oracle,
    ):
        for stream in (tested, oracle):
            stream.until(lambda watch, event: event.get("type") == "DELETE")
        return first_difference(comparison, request, tested, oracle) or comparison.run(
            [
                generator.request("lease/timetolive", {"ID": lease, "keys": True}),
                generator.request("lease/keepalive", {"ID": lease}),
                generator.request("kv/range", {"key": b"e", "range_end": b"f"}),
            ]
        )
