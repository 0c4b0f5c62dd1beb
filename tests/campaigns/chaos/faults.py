"""Injects the faults of a plan and records which of them took effect.

A fault counts as triggered only with evidence: packets matched a rule, all threads stopped, the
process died of SIGKILL, or the disk returned errors. A storm is a group of overlapping faults. A
node that one fault has taken down is not a victim of another.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random

from tests.campaigns.chaos import plan as plans
from tests.campaigns.chaos.http import Connection
from tests.campaigns.chaos.load import HOT_KEYS, new, perform
from tests.campaigns.chaos.members import Members
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.chaos.plan import Fault, Plan
from tests.campaigns.histories.history import Operation

WALL_US = (-3_600_000_000, -1_000_000, 1_000_000, 86_400_000_000)  # -1 h, -1 s, +1 s, +1 day
WALL_STEP_S = 0.3
RESPOND_S = 15.0  # how long to wait for restarted nodes before the next storm
LOSS_PERCENT = (3, 40)
QUEUED = 6  # reads queued in a paused node's sockets when it resumes
QUEUED_S = 0.04  # sent this long before it resumes, so they follow the others' writes
READ_TIMEOUT_S = 2.0  # timeout of a queued read
OURS = 2_000_000  # first process number of the queued reads
Requester = Callable[[Node, str], Awaitable[tuple[int, dict]]]


@dataclass
class FaultRecord:
    """The record of one fault: its time span, its victims, and whether it took effect."""

    fault: Fault
    begin_ns: int = 0
    end_ns: int = 0
    on: str = ""
    triggered: bool = False


@dataclass
class Faults:
    plan: Plan
    nodes: dict[int, Node]
    network: Network | None
    request: Requester
    done: list[FaultRecord] = field(default_factory=list)
    trouble: list[str] = field(default_factory=list)  # runner errors, which void the run
    forgetful: set[int] = field(default_factory=set)  # MemFirst: possibly still recovering
    members: Members = field(init=False)
    late: list[str] = field(default_factory=list)  # missed recovery deadlines
    struck: int | None = None  # the node that a fault of the current storm targets
    queued: list[Operation] = field(default_factory=list)  # part of the history

    def __post_init__(self) -> None:
        self.members = Members(self.nodes, self.leader)

    async def run(self, origin_ns: int) -> None:
        """Inject all faults, one storm at a time.

        A storm lasts until its victims respond again. If it overruns, later storms are delayed so
        that the quiet period between them is preserved.
        """
        for storm in self.plan.storms:
            faults = [self.plan.faults[n] for n in storm]
            async with asyncio.TaskGroup() as group:
                for fault in faults:
                    group.create_task(self.one(fault, origin_ns))
            planned = origin_ns + int(max(f.at_s + f.lasts_s for f in faults) * 1e9)
            self.struck = None
            self.late += [f"node {i} is not a voter again" for i in await self.members.restore()]
            await self.wait_until_responsive()
            origin_ns += max(0, time.monotonic_ns() - planned)

    async def one(self, fault: Fault, origin_ns: int) -> None:
        done = FaultRecord(fault)
        self.done.append(done)
        await self.until(origin_ns + int(fault.at_s * 1e9))
        until = origin_ns + int((fault.at_s + fault.lasts_s) * 1e9)
        rng = Random(fault.seed)
        leader = await self.leader()
        if leader and fault.kind in plans.SINGLE_OUT:
            self.struck = leader
        done.begin_ns = time.monotonic_ns()
        try:
            if fault.kind in plans.LINK_KINDS:
                await self.links(done, leader, rng, until)
            elif fault.kind == "wall":
                await self.wall(done, rng, until)
            elif fault.kind in plans.MEMBER_KINDS:
                await self.change(done, leader, rng, until)
            else:
                await self.strike(done, leader, rng, until)
        except OSError as error:
            self.trouble.append(f"{fault.kind}: {error}")
        done.end_ns = time.monotonic_ns()

    async def wait_until_responsive(self) -> None:
        """Wait until all nodes respond, because a fault on a starting node would test nothing."""
        deadline = time.monotonic() + RESPOND_S
        while time.monotonic() < deadline:
            responses = [await self.request(node, "/health") for node in self.nodes.values()]
            if all(status for status, _ in responses):
                return
            await asyncio.sleep(0.02)

    async def until(self, ns: int) -> None:
        await asyncio.sleep(max(0.0, (ns - time.monotonic_ns()) / 1e9))

    async def leader(self) -> int | None:
        up = [n for n in self.nodes.values() if n.up]
        responses = await asyncio.gather(*(self.request(n, "/primary") for n in up))
        return next((n.id for n, a in zip(up, responses, strict=True) if a[0] == 200), None)

    # -------------------------------------------------------------------------------- kinds
    async def links(self, done: FaultRecord, leader: int | None, rng: Random, until: int) -> None:
        assert self.network is not None
        fault = done.fault
        chosen = plans.links(fault.kind, sorted(self.nodes), leader, rng)
        action = {
            "loss": f"numgen random mod 100 < {rng.randint(*LOSS_PERCENT)} drop",
            "reset": "reject with tcp reset",
        }.get(fault.kind, "drop")
        done.on = " ".join(f"{a}>{b}" for a, b in sorted(chosen))
        self.network.begin(fault.number, chosen, action)
        await self.until(until)
        done.triggered = self.network.end(fault.number) > 0

    async def wall(self, done: FaultRecord, rng: Random, until: int) -> None:
        done.on = "each node independently"
        while time.monotonic_ns() < until:
            node = rng.choice(list(self.nodes.values()))
            if node.wall_library:
                node.shift_wall(rng.choice(WALL_US))
                done.triggered = True
            await asyncio.sleep(WALL_STEP_S)

    async def change(self, done: FaultRecord, leader: int | None, rng: Random, until: int) -> None:
        """Change the membership or transfer leadership. Other faults may interrupt the change."""
        if done.fault.kind == "transfer":
            done.on = str(leader)
            done.triggered = await self.members.transfer_leadership()
            return
        up = [i for i in sorted(self.nodes) if self.can_strike(i, False) and i != leader]
        chosen = await self.limit_data_loss([rng.choice(up)]) if up else []
        done.on = " ".join(map(str, chosen))
        act = {"replace": self.members.replace, "move": self.members.move}[done.fault.kind]
        for i in [i for i in chosen if self.can_strike(i, False)]:  # recheck after the await
            self.nodes[i].busy = True
            try:
                done.triggered = await act(i, until)
            finally:
                self.nodes[i].busy = False

    async def strike(self, done: FaultRecord, leader: int | None, rng: Random, until: int) -> None:
        """Pause, kill or cut the power of nodes, skipping those that another fault took down."""
        kind = done.fault.kind
        every = kind.endswith("-all")  # includes paused nodes
        up = [i for i in sorted(self.nodes) if self.can_strike(i, every)]
        chosen = plans.victims(kind, up, len(self.nodes), leader, self.struck, rng)
        what = kind.partition("-")[0]
        if what == "cut" and self.plan.strategy == "MemFirst":
            chosen = await self.limit_data_loss(chosen)
        act = {"pause": self.pause, "kill": self.kill, "cut": self.cut}[what]
        waiting: list[tuple[Connection, Operation]] = []
        if what == "pause":
            for i in chosen:
                waiting += await self.connect(self.nodes[i])
            chosen = [i for i in chosen if self.can_strike(i, every)]  # recheck after the await
        done.on = " ".join(map(str, chosen))
        held = [act(self.nodes[i]) for i in chosen]
        await self.until(until - int(QUEUED_S * 1e9))
        reads = [asyncio.create_task(self.read(c, op)) for c, op in waiting]
        await self.until(until)
        for i, process in zip(chosen, held, strict=True):
            node = self.nodes[i]
            if what == "pause":  # the node may have been killed in the meantime
                same = node.process is process and node.paused
                done.triggered |= not same or node.resume()
            else:
                done.triggered |= bool(process)
                if what == "cut":
                    node.restore_power(rng)
                node.start()
        await asyncio.gather(*reads)

    async def connect(self, node: Node) -> list[tuple[Connection, Operation]]:
        """Open connections and prepare reads for the node to find when it resumes.

        At that point its view of its lease and its leadership is stale.
        """
        found = []
        for n in range(QUEUED):
            connection = Connection(node.host, node.http)
            warm = new(0, "get", "k0", node.id, policy="eventual")
            await perform(connection, warm, READ_TIMEOUT_S)
            read = new(
                OURS + len(self.queued) + n,
                "get",
                f"k{n % HOT_KEYS}",
                node.id,
                policy=("lease", "lease", "linearizable")[n % 3],
            )
            found.append((connection, read))
        self.queued += [op for _, op in found]
        return found

    async def read(self, connection: Connection, op: Operation) -> None:
        await perform(connection, op, READ_TIMEOUT_S)
        connection.close()

    def can_strike(self, i: int, paused_too: bool) -> bool:
        node = self.nodes[i]
        return node.runs and (paused_too or not node.paused) and not node.busy

    def pause(self, node: Node) -> object:
        node.pause()
        return node.process

    def kill(self, node: Node) -> object:
        return node.kill()

    def cut(self, node: Node) -> object:
        return node.lose_power()

    async def limit_data_loss(self, chosen: list[int]) -> list[int]:
        """Trim `chosen` so that only a minority of nodes can have lost data at the same time.

        Durability is guaranteed only up to that limit, whether the loss comes from a power cut
        under MemFirst or from a wiped directory.
        """
        for i in list(self.forgetful):
            _, state = await self.request(self.nodes[i], "/health")
            if state.get("recovering") is False:
                self.forgetful.discard(i)
        room = (len(self.nodes) - 1) // 2 - len((self.forgetful | self.members.away) - set(chosen))
        chosen = chosen[: max(0, room)]
        if self.plan.strategy == "MemFirst":
            self.forgetful |= set(chosen)
        return chosen
