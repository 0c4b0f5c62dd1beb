"""The base class of torture runs: three nodes under load, and the checks after each fault.

Every acknowledged write must be present after each fault. At the end, the nodes must hold identical
data, stop cleanly and leave undamaged directories. Subclasses inject the faults and define which
losses are allowed.
"""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from dengine.cli.fsck.scan import scan_directory
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node, build
from tests.campaigns.chaos.plan import Plan
from tests.campaigns.chaos.run import SETTLED_S
from tests.campaigns.chaos.watch import request
from tests.campaigns.torture.load import Load, Loss

NODES = 3
FORM_S = 30.0
RECOVER_S = 30.0  # for all nodes to recover and catch up after a fault
VERIFY_S = 60.0  # to read back the acknowledged writes
AGREE_S = 30.0
AGREED = ("commit", "applied", "last", "revision", "keys", "term")  # the first three are equal
SMALL = {  # forces frequent segment rolls, snapshots and compactions
    "raft.snapshot.entries": 500,
    "raft.snapshot.keep_bytes": 0,
    "log.segment_bytes": 1 << 20,
}


class DeadlineError(Exception):
    """A deadline was missed."""


@dataclass
class Verdict:
    """The result of a run. `blows` counts the faults that took effect, and `void` the others."""

    kind: str
    seed: int
    directory: str
    blows: int = 0
    void: int = 0
    acknowledged: int = 0
    looked: int = 0  # keys that were read back
    lost: int = 0  # keys that lost a write in violation of the guarantees
    given_up: int = 0  # keys that lost a write in a power cut that allows it
    reported: int = 0  # such power cuts that all nodes warned about
    diverged: int = 0
    longest_loss_ms: int = 0  # from the first lost acknowledgement to the last before the cut
    longest_back_ms: int = 0
    by: dict[str, int] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    seconds: float = 0.0


class Run:
    """A torture run. Subclasses implement `inject_fault`."""

    def __init__(
        self, kind: str, seed: int, strategy: str, root: Path, network: Network | None
    ) -> None:
        self.verdict = Verdict(kind, seed, str(root))
        self.rng = Random(f"torture {kind} {seed}")
        self.nodes = build(Plan(seed, NODES, strategy, 0, dict(SMALL)), root, network)
        self.load = Load({i: (n.host, n.http) for i, n in self.nodes.items()}, seed)

    async def inject_fault(self) -> None:
        """Inject one fault, restart the affected nodes, and count it as effective or void."""
        raise NotImplementedError

    async def go(self, blows: int) -> Verdict:
        begun = time.monotonic()
        try:
            for node in self.nodes.values():
                node.start()
            await self.until("the cluster forms", FORM_S, self.has_recovered)
            self.load.start()
            for _ in range(blows):
                await self.inject_fault()
                if self.verdict.violations:
                    break
            await self.end()
        except (DeadlineError, ValueError) as error:
            self.verdict.violations.append(str(error))
        self.verdict.acknowledged = self.load.acknowledged
        self.verdict.seconds = round(time.monotonic() - begun, 1)
        return self.verdict

    async def end(self) -> None:
        """Check that all nodes agree, hold every write, stop cleanly and have undamaged files."""
        await self.load.stop()
        await self.until("all nodes agree", AGREE_S, self.has_converged)
        self.report_losses(await self.losses(list(self.load.keys)))
        digests = {i: await self.load.digest(i, VERIFY_S) for i in self.nodes}
        if len(set(digests.values())) > 1:
            self.verdict.diverged += 1
            self.verdict.violations.append(f"the nodes hold different states: {digests}")
        for node in self.nodes.values():
            if status := await asyncio.to_thread(node.stop):
                self.verdict.violations.append(
                    f"node {node.id}: exit status {status} after SIGTERM:\n{node.tail()}"
                )
            found = scan_directory(self.data(node))
            self.verdict.violations += [
                f"node {node.id}: {f.file}: {f.means}" for f in found.ordered() if f.severity
            ]

    def data(self, node: Node) -> str:
        return f"{node.disk.host_path}/db" if node.disk else str(node.directory / "db")

    def close(self) -> None:
        for node in self.nodes.values():
            if node.process is not None:
                node.kill()

    # ------------------------------------------------------------------------------- waiting
    async def until(self, what: str, seconds: float, probe: Callable[[], Awaitable[bool]]) -> int:
        """Poll until `probe` succeeds and return the elapsed ms. Raise LateError on timeout."""
        begun = time.monotonic()
        while not await probe():
            if time.monotonic() - begun > seconds:
                states = {n.id: await self.health(n) or n.tail() for n in self.nodes.values()}
                raise DeadlineError(f"{what}: not within {seconds:g} s: {json.dumps(states)}")
            await asyncio.sleep(0.02)
        return int((time.monotonic() - begun) * 1000)

    async def health(self, node: Node) -> dict:
        return (await request(node.host, node.health, "/health"))[1]

    async def leader(self) -> int:
        """Return the leader's ID, or 0 if there is none."""
        for node in self.nodes.values():
            if (await request(node.host, node.health, "/primary"))[0] == 200:
                return node.id
        return 0

    async def has_recovered(self) -> bool:
        """Return whether there is a leader, all nodes have caught up, and none is recovering."""
        leader = await self.leader()
        if not leader:
            return False
        committed = (await self.health(self.nodes[leader])).get("commit", 1 << 63)
        states = [await self.health(n) for n in self.nodes.values()]
        return all(s and not s["recovering"] and s["applied"] >= committed for s in states)

    async def has_converged(self) -> bool:
        """Return whether all nodes stay in the same state, with every entry applied."""
        views = []
        for _ in range(2):
            states = [await self.health(n) for n in self.nodes.values()]
            views += [tuple(state.get(name) for name in AGREED) for state in states]
            if len(set(views)) > 1 or None in views[0] or len(set(views[0][:3])) > 1:
                return False
            await asyncio.sleep(SETTLED_S)
        return True

    async def wait_for_recovery(self) -> None:
        took = await self.until("the cluster is back", RECOVER_S, self.has_recovered)
        self.verdict.longest_back_ms = max(self.verdict.longest_back_ms, took)

    # ------------------------------------------------------------------------------- checks
    async def losses(self, names: list[str]) -> list[Loss]:
        self.verdict.looked += len(names)
        try:
            return await self.load.losses(names, VERIFY_S)
        except TimeoutError:
            raise DeadlineError(
                f"{len(names)} keys could not be read within {VERIFY_S:g} s"
            ) from None

    async def verify(self) -> list[Loss]:
        """Verify the keys written since the last call, and return the losses."""
        names, self.load.fresh = sorted(self.load.fresh), set()
        return await self.losses(names)

    def report_losses(self, losses: list[Loss]) -> None:
        self.verdict.lost += len(losses)
        self.verdict.violations += [str(loss) for loss in losses[:5]]
