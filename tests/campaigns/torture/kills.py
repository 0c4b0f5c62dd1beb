"""Kills nodes under load, at every failpoint and at random, and checks that no write is lost.

`DENGINE_FAILPOINT` kills the process the nth time it reaches a failpoint. This needs the modules
that `make mutants` builds. A failpoint that is not reached in time counts as void, and the node is
killed anyway, which counts as a random kill.
"""

import asyncio
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.torture.run import DeadlineError, Run
from tests.support.builds import FAILING

BETWEEN = 60  # writes acknowledged between two kills
BETWEEN_S = 20.0
TRIGGER_S = 15.0  # for the failpoint to trigger
AWAY_S = 40.0  # for the entries that a node needs to be compacted
ALL = 0.25  # fraction of random kills that hit all three nodes
RANDOM = "at a random moment"


@dataclass(frozen=True)
class Point:
    """A failpoint. It triggers on the nth hit, with n drawn from 1 to `most`."""

    most: int
    strategies: tuple[str, ...] = ("DiskFirst", "MemFirst")
    needs: str = ""  # what it takes to reach it: "an election" or "a snapshot"


POINTS = {
    "log.write": Point(300, ("MemFirst",)),
    "flush.write": Point(150, ("DiskFirst",)),
    "flush.sync": Point(100),
    "flush.synced": Point(100),
    "meta.slot": Point(2, needs="an election"),
    "flush.name": Point(1),
    "prepare.write": Point(40),
    "prepare.renamed": Point(2),
    "log.remove": Point(2),
    "step.send": Point(300),
    "step.apply": Point(800),
    "step.deliver": Point(300),
    "recovery.tidy": Point(1),
    "snapshot.create": Point(2),
    "snapshot.write": Point(5),
    "snapshot.sync": Point(2),
    "snapshot.read": Point(5),
    "snapshot.rename": Point(2),
    "snapshot.renamed": Point(2),
    "snapshot.named": Point(2),
    "transfer.write": Point(2, needs="a snapshot"),
    "transfer.rename": Point(1, needs="a snapshot"),
    "transfer.renamed": Point(1, needs="a snapshot"),
    "install.log": Point(1, needs="a snapshot"),
    "install.done": Point(1, needs="a snapshot"),
}


class Kills(Run):
    def __init__(
        self, kind: str, seed: int, strategy: str, root: Path, network: Network | None
    ) -> None:
        super().__init__(kind, seed, strategy, root, network)
        self.waiting = [name for name, p in POINTS.items() if strategy in p.strategies]
        self.rng.shuffle(self.waiting)
        for node in self.nodes.values():
            node.tree = FAILING

    async def inject_fault(self) -> None:
        if not await self.load.more(BETWEEN, BETWEEN_S):
            raise DeadlineError(f"fewer than {BETWEEN} writes were acknowledged in {BETWEEN_S:g} s")
        name = self.waiting.pop()
        self.waiting.insert(0, name)
        point, node = POINTS[name], self.rng.choice(list(self.nodes.values()))
        every = point.needs != "a snapshot" and self.rng.random() < ALL
        for other in [n for n in self.nodes.values() if every or n is node]:
            other.kill()
            self.struck(RANDOM)
        for other in [n for n in self.nodes.values() if every and n is not node]:
            other.start()
        if point.needs == "a snapshot":
            await self.wait_for_compaction(node)
        node.start(DENGINE_FAILPOINT=f"{name}:{self.rng.randint(1, point.most)}:kill")
        led = await self.elect(node) if point.needs == "an election" else None
        if await self.wait_for_failpoint(node):
            self.struck(name)
        else:
            node.kill()
            self.struck(RANDOM)
            self.verdict.void += 1
        node.start()
        if led:
            led.start()
        await self.wait_for_recovery()
        self.report_losses(await self.verify())

    def struck(self, name: str) -> None:
        self.verdict.blows += 1
        self.verdict.by[name] = self.verdict.by.get(name, 0) + 1

    async def wait_for_compaction(self, node: Node) -> None:
        """Wait until the other nodes have compacted their logs past this node's last entry."""
        had = (await self.health(self.nodes[await self.await_leader()]))["last"]

        async def gone() -> bool:
            states = [await self.health(n) for n in self.nodes.values() if n is not node]
            return all(s and s["first"] > had for s in states)

        await self.until(f"the log is compacted past entry {had}", AWAY_S, gone)

    async def elect(self, node: Node) -> Node | None:
        """Kill the leader once `node` follows it, forcing a vote. Return the killed node."""
        deadline = time.monotonic() + TRIGGER_S
        while node.ended() is None and time.monotonic() < deadline:
            if await self.has_recovered() and (leader := await self.leader()) != node.id:
                self.nodes[leader].kill()
                self.struck(RANDOM)
                return self.nodes[leader]
            await asyncio.sleep(0.02)
        return None

    async def await_leader(self) -> int:
        async def leads() -> bool:
            return bool(await self.leader())

        await self.until("a leader", BETWEEN_S, leads)
        return await self.leader()

    async def wait_for_failpoint(self, node: Node) -> bool:
        """Wait for the failpoint to kill the node, and return whether it did."""
        assert node.process is not None
        try:
            status = await asyncio.to_thread(node.process.wait, TRIGGER_S)
        except subprocess.TimeoutExpired:
            return False
        node.process = None
        node.note("stop")
        if status != -signal.SIGKILL:
            raise DeadlineError(f"node {node.id} exited with status {status}:\n{node.tail()}")
        return True
