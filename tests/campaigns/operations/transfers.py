"""Transfers money on a replicated state machine while leaders are killed repeatedly.

    python -m tests.campaigns.operations.transfers [--transfers 100000] [--kills 20]

Each node has its own clients, which move one coin at a time between accounts. The total must be
unchanged, every acknowledged transfer must happen exactly once, and every transfer with an unknown
outcome at most once. The exit status is 1 otherwise.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import uvloop

from dengine import AsyncClient, errors
from tests.support.cluster import Cluster
from tests.support.results import print_result

TASKS = 30  # per node
RISEN_S = 1.0  # minimum time from a restart to the next kill
MACHINES = {"machines": {"ledger": "tests.machines.ledger:Ledger"}}


class Run:
    def __init__(self, cluster: Cluster, transfers: int, kills: int) -> None:
        self.cluster, self.transfers, self.kills = cluster, transfers, kills
        self.begun = self.done = self.due = 0
        self.reached = asyncio.Event()  # set when `done` reaches `due`
        self.moved: Counter[int] = Counter()  # acknowledged transfers by account
        self.unknown: Counter[int] = Counter()
        self.waits: list[float] = []  # latency of each transfer, in seconds

    async def move(self, account: int, client: AsyncClient) -> None:
        ledger = client.machine("ledger")
        await ledger.pay_in(f"from {account}", self.transfers)
        while self.begun < self.transfers:
            self.begun += 1
            at = time.monotonic()
            try:
                await ledger.transfer(f"from {account}", f"to {account}", 1)
                self.moved[account] += 1
            except errors.OutcomeUnknownError:
                self.unknown[account] += 1
            except errors.UnavailableError:
                self.begun -= 1
            self.waits.append(time.monotonic() - at)
            self.done += 1
            if self.done >= self.due:
                self.reached.set()

    async def kill(self) -> None:
        """Kill the leader at evenly spaced transfer counts."""
        for number in range(1, self.kills + 1):
            self.due = number * self.transfers // (self.kills + 1)
            self.reached.clear()
            await self.reached.wait()
            leader = await asyncio.to_thread(self.cluster.wait_leader)
            await asyncio.to_thread(self.cluster.kill, leader)
            await asyncio.to_thread(self.cluster.restart, leader)
            await asyncio.sleep(RISEN_S)

    async def go(self) -> dict[str, Any]:
        urls = [f"http://127.0.0.1:{node.http}" for node in self.cluster.nodes.values()]
        clients = [AsyncClient([*urls[i:], *urls[:i]], timeout=20) for i in range(len(urls))]
        begun = time.monotonic()
        killing = asyncio.create_task(self.kill())
        await asyncio.gather(
            *(self.move(i, clients[i % len(clients)]) for i in range(TASKS * len(clients)))
        )
        await killing
        seconds = time.monotonic() - begun
        wrong = [await self.compare(client) for client in clients]
        for client in clients:
            await client.close()
        return {
            "transfers": self.moved.total(),
            "of unknown outcome": self.unknown.total(),
            "leaders killed": self.kills,
            "seconds": round(seconds, 1),
            "longest ms": round(1e3 * max(self.waits)),
            "p99 ms": round(1e3 * np.quantile(self.waits, 0.99, method="inverted_cdf").item(), 1),
            "wrong": [each for found in wrong for each in found],
        }

    async def compare(self, client: AsyncClient) -> list[str]:
        ledger, wrong = client.machine("ledger"), []
        total, _ = await ledger.total(consistency="linearizable")
        accounts = TASKS * len(self.cluster.nodes)
        if total != accounts * self.transfers:
            wrong.append(f"the total is {total}, expected {accounts * self.transfers}")
        for account in range(accounts):
            there = await ledger.balance(f"to {account}")
            least = self.moved[account]
            if not least <= there <= least + self.unknown[account]:
                wrong.append(f"account {account} received {there} coins, {least} acknowledged")
        return wrong


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--transfers", type=int, default=100_000)
    parser.add_argument("--kills", type=int, default=20)
    options = parser.parse_args()
    root = Path(tempfile.mkdtemp(prefix="dengine-transfers-"))
    try:
        with Cluster(root, 3, settings=MACHINES) as cluster:
            found = uvloop.run(Run(cluster, options.transfers, options.kills).go())
    finally:
        shutil.rmtree(root)
    print_result({"what": "transfers on a state machine", **found})
    return 1 if found["wrong"] else 0


if __name__ == "__main__":
    raise SystemExit(main())
