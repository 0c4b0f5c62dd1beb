"""Closed-loop writers that record the outcome and time of every write."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.campaigns.chaos.http import Connection, NotSent, Response

HOST = "127.0.0.1"
DEADLINE_S = 7.0  # longer than the nodes' 5 s timeout, so that their response comes first


@dataclass
class Results:
    """The outcomes of all writes."""

    revisions: list[int] = field(default_factory=list)  # of acknowledged writes
    times: list[float] = field(default_factory=list)  # when each was acknowledged
    unknown: list[str] = field(default_factory=list)  # keys whose connection broke mid-request
    failed: Counter[str] = field(default_factory=Counter)
    retries: int = 0


class Clients:
    """Runs `count` writers against the ports that `ports()` currently returns.

    With `keyed`, a write with an unknown outcome is retried under the same Idempotency-Key.
    Otherwise only writes that were not proposed are retried. Every write uses a new key, unless
    `keys` sets the number of keys that each writer cycles through.
    """

    def __init__(
        self,
        count: int,
        ports: Callable[[], list[int]],
        *,
        keyed: bool = False,
        keys: int | None = None,
    ) -> None:
        self.count, self.ports, self.keyed, self.keys = count, ports, keyed, keys
        self.results = Results()
        self.stopping = asyncio.Event()
        self.tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self.tasks = [asyncio.create_task(self.client(i)) for i in range(self.count)]

    async def stop(self) -> Results:
        self.stopping.set()
        await asyncio.gather(*self.tasks)
        return self.results

    async def client(self, number: int) -> None:
        connections: dict[int, Connection] = {}
        n = 0
        while not self.stopping.is_set():
            n += 1
            await self.write(f"{number}-{n % (self.keys or n + 1)}", connections, number + n)
        for connection in connections.values():
            connection.close()

    async def write(self, key: str, connections: dict[int, Connection], attempt: int) -> None:
        headers = {"Idempotency-Key": key} if self.keyed else {}
        end = time.monotonic() + 4 * DEADLINE_S
        while time.monotonic() < end:
            if not (ports := self.ports()):
                await asyncio.sleep(0.01)
                continue
            attempt += 1
            port = ports[attempt % len(ports)]
            connection = connections.setdefault(port, Connection(HOST, port))
            try:
                response = await connection.request(
                    "PUT", f"/kv/{key}", b"v", headers, within_s=DEADLINE_S
                )
            except NotSent:
                await asyncio.sleep(0.01)
                continue
            except (OSError, TimeoutError):
                if self.keyed:
                    self.results.retries += 1
                    continue
                self.results.unknown.append(key)
                return
            if not self.should_retry(response):
                self.take(key, response)
                return
        self.results.failed["no response in time"] += 1

    def should_retry(self, response: Response) -> bool:
        code = code_of(response)
        again = code == "not_proposed" or (  # stopped: removed with writes in flight
            self.keyed and (response.status in (502, 504) or code == "stopped")
        )
        self.results.retries += again
        return again

    def take(self, key: str, response: Response) -> None:
        if response.status == 200:
            self.results.revisions.append(int(json.loads(response.body)["revision"]))
            self.results.times.append(time.monotonic())
        else:
            self.results.failed[f"{response.status} {code_of(response)}"] += 1


def code_of(response: Response) -> str:
    if response.headers.get("content-type") != "application/problem+json":
        return ""
    return str(json.loads(response.body)["code"])
