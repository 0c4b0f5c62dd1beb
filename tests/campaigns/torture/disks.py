"""Makes disks fail, hang or fill up under load, using a library preloaded into each node.

"failed sync": the node exits and restarts as recovering, even if it could not record the failure.
"stalled disk": a leader whose syncs hang is replaced, and a stalled follower has no effect.
"full disk": one full disk fails no write. If a majority is full, writes are rejected until space is
freed, and then resume automatically.

No case may lose data. This tests the node's error handling. The simulator covers what a kernel does
to dirty pages after such errors.
"""

import asyncio
import json
import struct
import subprocess
from enum import IntEnum
from pathlib import Path

from tests.campaigns.chaos.http import Connection
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.torture.cuts import LOSS_WARNING
from tests.campaigns.torture.run import RECOVER_S, DeadlineError, Run
from tests.support.preload import build_library

BETWEEN = 60  # writes acknowledged between faults, and during each
BETWEEN_S = 20.0
ENDS_S = 20.0  # for a node to fail its pending requests and exit
AWAY_S = 10.0  # for another node to become leader
FULL_S = 30.0  # for a full disk to be detected, which takes half a segment of writes
FREE_S = 10.0  # for free space to be detected
REQUEST_S = 6.0  # longer than the nodes' request timeout
STATUS = 1  # exit status after a disk error


class Mode(IntEnum):
    """The modes of disk.c."""

    FINE = 0
    SEGMENTS_FAIL = 1
    ALL_FAIL = 2
    ALL_HANG = 3
    FULL = 4
    SLOW = 5


def library(root: Path) -> Path:
    return build_library(Path(__file__).with_name("disk.c"), root)


class Disks(Run):
    def __init__(
        self, kind: str, seed: int, strategy: str, root: Path, network: Network | None
    ) -> None:
        super().__init__(kind, seed, strategy, root, network)
        preload = str(library(root))
        for node in self.nodes.values():
            self.set(node, Mode.FINE)
            node.environment = {"LD_PRELOAD": preload, "TORTURE_DISK": str(self.switch(node))}

    def switch(self, node: Node) -> Path:
        return node.directory / "disk-mode"

    def set(self, node: Node, mode: Mode) -> None:
        file = self.switch(node)
        with file.open("r+b" if file.exists() else "w+b") as opened:
            opened.write(struct.pack("i", mode))

    async def wait_for_writes(self, what: str) -> None:
        if not await self.load.more(BETWEEN, BETWEEN_S):
            raise DeadlineError(
                f"fewer than {BETWEEN} writes were acknowledged in {BETWEEN_S:g} s {what}"
            )

    async def victim(self) -> Node:
        """Return the leader half of the time, otherwise a random node."""
        leader = await self.leader()
        if leader and self.rng.random() < 0.5:
            return self.nodes[leader]
        return self.rng.choice(list(self.nodes.values()))

    def count(self, what: str) -> None:
        self.verdict.blows += 1
        self.verdict.by[what] = self.verdict.by.get(what, 0) + 1


class FailedSync(Disks):
    async def inject_fault(self) -> None:
        await self.wait_for_writes("before the sync failed")
        node, mode = await self.victim(), self.rng.choice((Mode.SEGMENTS_FAIL, Mode.ALL_FAIL))
        warnings = node.log.read_text().count(LOSS_WARNING)
        assert node.process is not None
        self.set(node, mode)
        try:
            status = await asyncio.to_thread(node.process.wait, ENDS_S)
        except subprocess.TimeoutExpired:
            raise DeadlineError(f"node {node.id} keeps running although its syncs fail") from None
        node.process = None
        node.note("stop")
        if status != STATUS:
            self.verdict.violations.append(f"node {node.id}: exit status {status}:\n{node.tail()}")
        self.count(mode.name.lower().replace("_", " "))
        await self.wait_for_writes("after the sync failed")
        self.set(node, Mode.FINE)
        node.start()
        await self.wait_for_recovery()
        if node.log.read_text().count(LOSS_WARNING) == warnings:
            self.verdict.violations.append(f"node {node.id} is not recovering after a failed sync")
        self.report_losses(await self.verify())


class StalledDisk(Disks):
    async def inject_fault(self) -> None:
        await self.wait_for_writes("before the stall")
        node = await self.victim()
        led = await self.leader() == node.id
        term = (await self.health(node))["term"]
        self.set(node, Mode.ALL_HANG)
        if led:

            async def other_leads() -> bool:
                return await self.leader() not in (0, node.id)

            took = await self.until("another node leads", AWAY_S, other_leads)
            self.verdict.longest_back_ms = max(self.verdict.longest_back_ms, took)
        await self.wait_for_writes("while the disk hangs")  # requests to that node time out
        if not led:
            states = [await self.health(n) for n in self.nodes.values() if n is not node]
            if any(s.get("term") != term for s in states):
                self.verdict.violations.append(f"stalled follower {node.id} caused an election")
        self.count("of the leader" if led else "of a follower")
        self.set(node, Mode.FINE)
        await self.until("the cluster is back", RECOVER_S, self.has_recovered)
        self.report_losses(await self.verify())


class FullDisk(Disks):
    async def inject_fault(self) -> None:
        await self.wait_for_writes("before a disk was full")
        n = self.rng.choice((1, 2, 3))
        full = [await self.victim()]
        full += [node for node in self.nodes.values() if node is not full[0]][: n - 1]
        for node in full:
            self.set(node, Mode.FULL)
        if n == 1:
            await self.until(
                "the full disk is detected", FULL_S, lambda: self.all_report(full, True)
            )
            await self.wait_for_writes("while one disk is full")
            if await self.leader() == full[0].id:
                self.verdict.violations.append(f"node {full[0].id} is leader with a full disk")
        else:  # the third node may never detect its own full disk
            await self.until("writes are refused", FULL_S, self.rejects_writes)
            await self.check_reads()
        self.count(f"{n} of {len(self.nodes)}")
        for node in full:
            self.set(node, Mode.FINE)
        await self.until("free space is detected", FREE_S, lambda: self.all_report(full, False))
        await self.wait_for_writes("after space was freed")
        await self.until("the cluster is back", RECOVER_S, self.has_recovered)
        self.report_losses(await self.verify())

    async def all_report(self, nodes: list[Node], full: bool) -> bool:
        states = [await self.health(node) for node in nodes]
        return all(s.get("disk_full") is full for s in states)

    async def rejects_writes(self) -> bool:
        """Return whether every node rejects a write with 507."""
        for node in self.nodes.values():
            status, body = await self.request(node, "PUT", b"x")
            if status != 507:
                return False
            if json.loads(body)["code"] != "no_space":
                self.verdict.violations.append(f"node {node.id}: {body!r}")
        return True

    async def check_reads(self) -> None:
        """Check that every node still serves reads."""
        for node in self.nodes.values():
            status, body = await self.request(node, "GET")
            if status not in (200, 404):
                self.verdict.violations.append(
                    f"node {node.id}, while disks are full: a read returned {status} {body!r}"
                )

    async def request(self, node: Node, method: str, body: bytes = b"") -> tuple[int, bytes]:
        """Return the status and body, with status 0 if there was no response."""
        connection = Connection(node.host, node.http)
        try:
            response = await connection.request(method, "/kv/refused", body, within_s=REQUEST_S)
            return response.status, response.body
        except (OSError, TimeoutError, asyncio.IncompleteReadError):
            return 0, b""
        finally:
            connection.close()
