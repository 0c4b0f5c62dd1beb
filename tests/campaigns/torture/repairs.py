"""Damages the files of stopped nodes and checks that the nodes recover their data.

"repairs": any node gets any damage that startup or the leader can repair.
"only holder": the newest writes are only on the damaged node and on the leader, which is down. The
two running nodes must wait for the leader rather than continue without those writes.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

from dengine.cli.fsck.scan import scan_directory
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.torture.run import DeadlineError, Run

BETWEEN = 300  # writes acknowledged between two repairs
BETWEEN_S = 20.0
ALONE_S = 2.5  # more than twice the maximum election timeout
GONE_S = 60.0  # enough to fill two segments and take a snapshot after each
BLOCK = 512
PAGE = 4096


def flip(data: bytearray, at: int, rng: Random) -> None:
    data[at] ^= 1 << rng.randrange(8)


def zero(data: bytearray, at: int, _: Random) -> None:
    start = at // BLOCK * BLOCK
    data[start : start + BLOCK] = bytes(len(data[start : start + BLOCK]))


def cut(data: bytearray, at: int, _: Random) -> None:
    del data[at:]


def noise(data: bytearray, at: int, rng: Random) -> None:
    data[at : at + 64] = rng.randbytes(len(data[at : at + 64]))


HOW: tuple[Callable[[bytearray, int, Random], None], ...] = (flip, zero, cut, noise)


def damage_file(
    file: Path, at: int, how: Callable[[bytearray, int, Random], None], rng: Random
) -> None:
    data = bytearray(file.read_bytes())
    how(data, at, rng)
    file.write_bytes(data)


class Repairs(Run):
    async def inject_fault(self) -> None:
        await self.write_more()
        node = self.rng.choice(list(self.nodes.values()))
        if self.rng.random() < 0.5:
            node.kill()
        elif status := await asyncio.to_thread(node.stop):
            raise DeadlineError(f"node {node.id}: exit status {status} after SIGTERM")
        self.damage(node, 0)
        node.start()
        await self.wait_for_recovery()
        self.report_losses(await self.verify())

    async def write_more(self) -> None:
        if not await self.load.more(BETWEEN, BETWEEN_S):
            raise DeadlineError(f"fewer than {BETWEEN} writes were acknowledged in {BETWEEN_S:g} s")

    async def end(self) -> None:
        """Wait for compaction first, since damage that a snapshot covers is not repaired."""
        old = {file for root in self.logs() for file in root.glob("*.seg")}
        deadline = time.monotonic() + GONE_S
        while any(file.exists() for file in old):
            if time.monotonic() > deadline:
                raise DeadlineError(f"a damaged segment still exists after {GONE_S:g} s of writes")
            await asyncio.sleep(0.1)
        await super().end()

    def logs(self) -> list[Path]:
        return [Path(self.data(node)) / "log" for node in self.nodes.values()]

    # ------------------------------------------------------------------------------- damaging
    def damage(self, node: Node, above: int) -> None:
        """Damage a synced record that is still needed and whose index is greater than `above`.

        If `above` is 0, sometimes damage another structure that startup repairs instead.
        """
        root, rng = Path(self.data(node)), self.rng
        if not above and rng.random() < 0.3 and self.damage_other(root):
            return
        found = scan_directory(str(root))
        first, last = max(found.base[0], above) + 1, found.mark["index"]
        segments = [s for s in found.live if max(s.first, first) <= min(s.kept, last)]
        if not segments:
            self.verdict.void += 1
            return
        s = rng.choice(segments)
        index = rng.randint(max(first, s.first), min(last, s.kept))
        record = next(r for r in found.records(s, index, index) if r["type"] == "record")
        how = rng.choice(HOW)
        offset = record["offset"] + rng.randrange(32)
        damage_file(root / s.name, offset, how, rng)
        self.count(f"{how.__name__} in a record")

    def damage_other(self, root: Path) -> bool:
        rng = self.rng
        snapshots = sorted((root / "snapshot").glob("*.snap"))
        what = rng.choice(["snapshot", "header", "meta", "mark"])
        if what == "snapshot" and snapshots:
            file = rng.choice(snapshots)
            damage_file(file, rng.randrange(file.stat().st_size), rng.choice(HOW), rng)
        elif what == "meta":
            damage_file(root / "meta", rng.randrange(2) * PAGE + rng.randrange(64), flip, rng)
        elif what in ("header", "mark"):
            file = rng.choice(sorted((root / "log").glob("*.seg")))
            at = rng.randrange(64) + (0 if what == "header" else rng.choice((1, 2)) * PAGE)
            damage_file(file, at, rng.choice((flip, zero)), rng)
        else:
            return False
        self.count(f"in a {what}")
        return True

    def count(self, what: str) -> None:
        self.verdict.blows += 1
        self.verdict.by[what] = self.verdict.by.get(what, 0) + 1


class OnlyHolder(Repairs):
    async def inject_fault(self) -> None:
        """Commit on the leader and one follower, damage that follower, and start all but the
        leader."""
        await self.write_more()
        first = await self.leader() or self.rng.choice(list(self.nodes))
        holder, third = self.rng.sample([i for i in self.nodes if i != first], 2)
        had = (await self.health(self.nodes[third]))["last"]
        self.nodes[third].kill()
        await self.write_more()
        await self.load.stop()
        if await self.leader() == holder:  # leadership moved
            first, holder = holder, first
        await self.until("both have all entries", BETWEEN_S, self.both_hold(first, holder))
        await asyncio.to_thread(self.nodes[holder].stop)
        self.nodes[first].kill()
        void = self.verdict.void
        self.damage(self.nodes[holder], had)
        for i in (holder, third):
            self.nodes[i].start()
        deadline = time.monotonic() + ALONE_S
        while self.verdict.void == void and time.monotonic() < deadline:
            if leader := await self.leader():
                self.verdict.violations.append(
                    f"node {leader} is leader, but only node {first} has what node {holder} lost"
                )
                break
            await asyncio.sleep(0.05)
        self.nodes[first].start()
        await self.wait_for_recovery()
        self.report_losses(await self.verify())
        self.load.start()

    def both_hold(self, first: int, holder: int) -> Callable[[], Awaitable[bool]]:
        async def probe() -> bool:
            a, b = [await self.health(self.nodes[i]) for i in (first, holder)]
            return bool(a and b and a["last"] == a["commit"] == b["last"])

        return probe
