"""Cuts the power under load and checks the documented durability guarantees.

DiskFirst loses nothing in any cut. MemFirst loses nothing if one node fails at a time. If all fail
at once, it may lose writes acknowledged in the last `max_unflushed_ms`, and the nodes must warn
about it. A disk may also fail by itself and be remounted without a reboot.
"""

import asyncio
import time

from tests.campaigns.torture.load import Loss
from tests.campaigns.torture.run import DeadlineError, Run

KINDS = {
    "DiskFirst, one": 20,
    "DiskFirst, all": 20,
    "MemFirst, one": 20,
    "MemFirst, all": 10,
    "MemFirst, lost disk": 5,
}
BETWEEN = 60  # writes acknowledged between two cuts
BETWEEN_S = 20.0
MOMENT_S = 0.25
ENDS_S = 5.0  # for a node to exit after its disk has failed
UNFLUSHED_MS = 200  # 10 intervals of 20 ms, as shipped
ARRIVES_MS = 150  # allowance for an acknowledgement to reach a client on a busy machine
LOSS_WARNING = "may have lost acknowledged"


class Cuts(Run):
    async def inject_fault(self) -> None:
        if not await self.load.more(BETWEEN, BETWEEN_S):
            raise DeadlineError(f"fewer than {BETWEEN} writes were acknowledged in {BETWEEN_S:g} s")
        await asyncio.sleep(self.rng.uniform(0.0, MOMENT_S))
        every = self.verdict.kind.endswith("all")
        victims = list(self.nodes) if every else [self.rng.choice(list(self.nodes))]
        if not every and self.rng.random() < 0.4:
            victims = [await self.leader() or victims[0]]
        warnings = {i: self.nodes[i].log.read_text().count(LOSS_WARNING) for i in victims}
        for i in victims:
            await asyncio.to_thread(self.nodes[i].pause)
        frozen_ns = time.monotonic_ns()
        struck = [await asyncio.to_thread(self.nodes[i].lose_power) for i in victims]
        if every:
            await asyncio.sleep(0.05)  # let responses in flight reach the clients
        last_ns = self.load.last_ns
        for i in victims:
            await asyncio.to_thread(self.nodes[i].restore_power, self.rng)
            self.nodes[i].start()
        self.count(all(struck))
        await self.wait_for_recovery()
        losses = await self.verify()
        if self.verdict.kind == "MemFirst, all":
            self.check_allowed_losses(
                losses,
                min(last_ns, frozen_ns),
                sum(
                    self.nodes[i].log.read_text().count(LOSS_WARNING) > warnings[i] for i in victims
                ),
            )
        else:
            self.report_losses(losses)

    def count(self, struck: bool) -> None:
        self.verdict.blows += struck
        self.verdict.void += not struck

    def check_allowed_losses(self, losses: list[Loss], last_ns: int, warnings: int) -> None:
        """Check that only the newest writes were lost, and that every node warned."""
        self.load.forget(losses)
        self.verdict.given_up += len(losses)
        self.verdict.reported += warnings == len(self.nodes)
        if warnings < len(self.nodes):
            self.verdict.violations.append(f"only {warnings} nodes warned of possible data loss")
        if losses:
            lasted = (last_ns - min(loss.first_ns for loss in losses)) // 1_000_000
            self.verdict.longest_loss_ms = max(self.verdict.longest_loss_ms, lasted)
            if lasted > UNFLUSHED_MS + ARRIVES_MS:
                self.report_losses(losses)


class LostDisk(Cuts):
    """Pauses one follower, fails and remounts the other's disk, restarts it, and kills the leader.

    The two followers must not elect a leader on their own, because one never received the newest
    writes and the other has lost them.
    """

    async def inject_fault(self) -> None:
        leader = await self.leader()
        if not leader:
            raise DeadlineError("there is no leader")
        followers = [*self.nodes.keys() - {leader}]
        paused, struck = (self.nodes[i] for i in self.rng.sample(followers, 2))
        await asyncio.to_thread(paused.pause)
        if not await self.load.more(BETWEEN, BETWEEN_S):
            raise DeadlineError(f"fewer than {BETWEEN} writes were acknowledged in {BETWEEN_S:g} s")
        gone = await asyncio.to_thread(struck.disk.shut_down)
        notices = self.rng.random() < 0.5
        if notices:  # it exits on its next write
            await asyncio.to_thread(struck.process.wait, ENDS_S)
        struck.kill()
        await asyncio.to_thread(struck.disk.restore_power)
        struck.start()
        await asyncio.sleep(self.rng.uniform(0.0, MOMENT_S))
        self.nodes[leader].kill()
        paused.resume()
        await asyncio.sleep(self.rng.uniform(0.0, 8 * MOMENT_S))
        self.nodes[leader].start()
        self.count(gone)
        self.verdict.by["it noticed"] = self.verdict.by.get("it noticed", 0) + notices
        await self.wait_for_recovery()
        self.report_losses(await self.verify())
