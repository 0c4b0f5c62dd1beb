"""Polls the health ports of all nodes every few milliseconds during a run.

    python -m tests.campaigns.chaos.watch SPEC.json       until SIGTERM

These must hold under any fault: there is at most one primary, terms never decrease, and `/health`
returns 200. A response describes some moment between request and arrival, so two responses conflict
only if one arrived before the other was requested. All long outages are listed, and the runner
decides which of them the faults explain.
"""

import asyncio
import bisect
import json
import signal
import sys
import time
from pathlib import Path

import uvloop

EVERY_S = 0.005
GIVE_UP_S = 0.5
HEALTH_EVERY = 10  # every nth request goes to /health, the rest to /primary
SILENCE_S = 0.5  # longer outages are listed
PULSE_S = 0.05  # timer interval for detecting stalls of the machine


class Exchange(asyncio.Protocol):
    """One request on its own connection. `done` resolves to the raw response."""

    def __init__(self, path: str) -> None:
        self.path, self.received = path, bytearray()
        self.done: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.write(  # type: ignore[attr-defined]
            f"GET {self.path} HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n".encode()
        )

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, error: Exception | None) -> None:
        if not self.done.done():
            self.done.set_result(bytes(self.received))


async def request(host: str, port: int, path: str, within_s: float = GIVE_UP_S) -> tuple[int, dict]:
    """Return the HTTP status and JSON body, or (0, {}) if the node does not respond."""
    transport = None
    try:
        async with asyncio.timeout(within_s):
            transport, exchange = await asyncio.get_running_loop().create_connection(
                lambda: Exchange(path), host, port
            )
            response = await exchange.done
        head, _, body = response.partition(b"\r\n\r\n")
        return int(head.split()[1]), json.loads(body)
    except (OSError, TimeoutError, ValueError, IndexError):
        return 0, {}
    finally:
        if transport is not None:
            transport.abort()


class Watch:
    """Checks samples for violations, in their order of arrival."""

    def __init__(self) -> None:
        self.samples = 0
        self.stall_s = 0.0  # longest time that this process did not run
        self.violations: list[str] = []
        self.falls: list[tuple[int, int, int, int, int]] = []  # node, old, new term, from, to ns
        self.silences: list[tuple[int, int, int]] = []  # node, from, to in ns
        self.heard: dict[int, int] = {}  # node -> time of its last response
        self.terms: dict[int, int] = {}  # node -> its last term
        self.owners: dict[int, int] = {}  # term -> the node that was primary in it
        self.ends: list[int] = []  # arrival times of the first primary of each new term
        self.highest: list[int] = []  # the corresponding terms

    def take(self, node: int, path: str, status: int, state: dict, sent: int, got: int) -> None:
        self.samples += 1
        before = self.heard.get(node, got)
        self.listen(node, got)
        term = int(state.get("term", 0))
        if term < self.terms.get(node, 0):
            self.falls.append((node, self.terms[node], term, before, got))
        self.terms[node] = term
        if path == "/health" and status != 200:
            self.violations.append(f"/health of node {node} is {status}")
        if path == "/primary" and status == 200:
            self.primary(node, term, sent, got)

    def primary(self, node: int, term: int, sent: int, got: int) -> None:
        if self.owners.setdefault(term, node) != node:
            self.violations.append(
                f"nodes {self.owners[term]} and {node} were both primary in term {term}"
            )
        before = bisect.bisect_left(self.ends, sent) - 1
        if before >= 0 and self.highest[before] > term:
            self.violations.append(
                f"node {node} was primary in term {term} after "
                f"node {self.owners[self.highest[before]]} in term {self.highest[before]}"
            )
        if not self.highest or term > self.highest[-1]:
            self.ends.append(got)
            self.highest.append(term)

    def listen(self, node: int, now: int) -> None:
        since = self.heard.get(node, now)
        if now - since > SILENCE_S * 1e9:
            self.silences.append((node, since, now))
        self.heard[node] = now

    def report(self) -> dict:
        now = time.monotonic_ns()
        for node in self.heard:
            self.listen(node, now)
        return {
            "samples": self.samples,
            "violations": self.violations[:50],
            "falls": self.falls,
            "silences": self.silences,
            "terms": len(self.owners),
            "owners": self.owners,
            "stall_s": self.stall_s,
        }


async def follow(watch: Watch, node: int, host: str, port: int, end: asyncio.Event) -> None:
    watch.heard[node] = time.monotonic_ns()
    asked = 0
    while not end.is_set():
        asked += 1
        path = "/primary" if asked % HEALTH_EVERY else "/health"
        sent = time.monotonic_ns()
        status, state = await request(host, port, path)
        if status:
            watch.take(node, path, status, state, sent, time.monotonic_ns())
        await asyncio.sleep(max(0.001, EVERY_S - (time.monotonic_ns() - sent) / 1e9))


async def pulse(watch: Watch, end: asyncio.Event) -> None:
    while not end.is_set():
        begun = time.monotonic()
        await asyncio.sleep(PULSE_S)
        watch.stall_s = max(watch.stall_s, time.monotonic() - begun - PULSE_S)


async def main(spec: dict) -> dict:
    end, watch = asyncio.Event(), Watch()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, end.set)
    print("ready", flush=True)
    await asyncio.gather(
        pulse(watch, end),
        *(follow(watch, int(i), host, port, end) for i, (host, port) in spec["health"].items()),
    )
    return watch.report()


if __name__ == "__main__":
    spec = json.loads(Path(sys.argv[1]).read_text())
    Path(spec["watched"]).write_text(json.dumps(uvloop.run(main(spec))))
