"""Starts, stops, pauses and cuts the power of the `dengine serve` processes of a run.

With root, each node has its own namespaces and disk. Without root, nodes run on loopback. Each node
keeps a journal of what was done to its process, which is used to evaluate the run.
"""

import os
import signal
import struct
import subprocess
import sys
import time
import uuid
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.campaigns.chaos.disk import Disk, freeze, stopped
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.plan import Plan
from tests.support.cluster import ROOT, free_ports, shipped_with
from tests.support.preload import COMPILER, build_library

HTTP, HEALTH, RAFT = 8081, 10001, 9081  # in every namespace
BOOT_ID = "/proc/sys/kernel/random/boot_id"
BOOT_OFFSET_S = 10_000_000  # maximum simulated uptime
END_S = 15.0  # SIGTERM to exit: HTTP drain, flush
KILL_S = 5.0
LOG_LINES = 15


@dataclass
class Node:
    """Node `id` at `host`.

    `journal` holds (monotonic ns, "start" | "wait" | "pause" | "go" | "stop" | "wipe").
    """

    id: int
    host: str
    http: int
    health: int
    raft: int
    directory: Path
    network: Network | None = None
    disk: Disk | None = None
    wall_library: Path | None = None
    process: "subprocess.Popen[bytes] | None" = None
    paused: bool = False
    boots: int = 0
    boot_offset_s: int = 0
    tree: Path = ROOT  # the source tree that it runs from
    environment: dict[str, str] = field(default_factory=dict)
    joining: str = ""  # the configuration for rejoining with an empty directory
    may_leave: bool = False  # its removal was requested, so it may exit
    busy: bool = False  # a membership change is in progress, so other faults skip it
    journal: list[tuple[int, str]] = field(default_factory=list)

    @property
    def log(self) -> Path:
        return self.directory / "log"

    @property
    def up(self) -> bool:
        return self.process is not None and not self.paused

    @property
    def runs(self) -> bool:
        return self.process is not None and self.ended() is None

    @property
    def was_paused(self) -> bool:
        """Whether the current process has ever been paused."""
        events = [what for _, what in self.journal]
        return "pause" in events[len(events) - events[::-1].index("start") :]

    def life(self, begin_ns: int, end_ns: int) -> int:
        """Return the number, from 1, of the process that ran throughout the interval, or 0."""
        number = since = 0
        for ns, what in [*self.journal, (end_ns, "stop")]:
            if what == "start":
                number, since = number + 1, ns
            elif what == "stop" and since <= begin_ns and end_ns <= ns and since:
                return number
            elif what == "stop":
                since = 0
        return 0

    def was_wiped(self, begin_ns: int, end_ns: int) -> bool:
        """Return whether the node's directory was wiped during the interval."""
        return any(what == "wipe" and begin_ns < ns < end_ns for ns, what in self.journal)

    def note(self, what: str) -> None:
        self.journal.append((time.monotonic_ns(), what))

    # ---------------------------------------------------------------------------- processes
    def start(self, **more: str) -> None:
        """Start a new process with the additional environment variables `more`."""
        assert self.process is None, f"node {self.id} is already running"
        environment = {
            k: v
            for k, v in os.environ.items()
            if not k.startswith("DENGINE__") or k == "DENGINE__LOG__MMAP"
        }
        environment |= {"PYTHONPATH": str(self.tree), **self.environment, **more}
        if self.wall_library:
            environment |= {
                "LD_PRELOAD": str(self.wall_library),
                "CHAOS_WALL": str(self.directory / "wall"),
            }
        command = [
            sys.executable,
            "-m",
            "dengine",
            "serve",
            "--config-path",
            str(self.directory / "node.toml"),
        ]
        if self.network:
            command = [
                "setpriv",
                "--pdeathsig",
                "KILL",
                *self.network.enter(self.id),
                "unshare",
                "--time",
                "--boottime",
                str(self.boot_offset_s),
                *command,
            ]
        with self.log.open("ab") as log:
            log.write(f"---- start {len(self.journal)}\n".encode())
            log.flush()
            self.process = subprocess.Popen(
                command,
                cwd=self.directory,
                env=environment,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                process_group=0,
            )
        self.note("start")

    def ended(self) -> int | None:
        """Return the exit status if the process has exited on its own."""
        return None if self.process is None else self.process.poll()

    def pause(self) -> None:
        assert self.process is not None
        self.note("pause")
        self.paused = True
        freeze(self.process.pid)

    def resume(self) -> bool:
        """Resume the process. Return whether all its threads were still stopped."""
        assert self.process is not None
        held = stopped(self.process.pid)
        self.process.send_signal(signal.SIGCONT)
        self.paused = False
        self.note("go")
        return held

    def kill(self) -> bool:
        """Send SIGKILL and return whether the process died of it."""
        assert self.process is not None
        self.note("stop")
        self.process.kill()
        status = self.process.wait(KILL_S)
        self.process, self.paused = None, False
        return status == -signal.SIGKILL

    def stop(self) -> int:
        """Send SIGTERM and return the exit status, or -9 if the process had to be killed."""
        assert self.process is not None
        self.note("stop")
        self.process.terminate()
        try:
            return self.process.wait(END_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait(KILL_S)
        finally:
            self.process = None

    # --------------------------------------------------------------------------------- power
    def lose_power(self) -> bool:
        """Freeze the process, drop unsynced data and kill it. Return whether that succeeded."""
        assert self.process is not None
        assert self.disk is not None
        if not self.paused:
            self.pause()
        cut = self.disk.shut_down()
        return self.kill() and cut

    def restore_power(self, rng: Random) -> None:
        """Remount the disk and simulate a reboot with a new boot ID and uptime."""
        assert self.disk is not None
        self.disk.restore_power()
        self.simulate_reboot(rng)

    def simulate_reboot(self, rng: Random) -> None:
        self.boots += 1
        boot_id = uuid.UUID(int=rng.getrandbits(128), version=4)
        (self.directory / "boot_id").write_text(f"{boot_id}\n")
        self.boot_offset_s = rng.randrange(BOOT_OFFSET_S)

    def wipe(self) -> None:
        """Delete the data directory of a stopped node and configure the node to rejoin."""
        assert self.network is not None
        self.network.inside(self.id, "rm", "-rf", str(self.directory / "disk/db"))
        (self.directory / "node.toml").write_text(self.joining)
        self.note("wipe")

    def shift_wall(self, shift_us: int) -> None:
        with (self.directory / "wall").open("r+b") as file:
            file.write(struct.pack("q", shift_us))

    def tail(self) -> str:
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        return "\n".join(f"    {line}" for line in lines[-LOG_LINES:])


def build(plan: Plan, root: Path, network: Network | None) -> dict[int, Node]:
    """Create the nodes of a plan and their disks under `root`, without starting them."""
    rng = Random(f"nodes {plan.seed}")
    source = Path(__file__).with_name("wall.c")  # shifts a node's wall clock
    library = build_library(source, root) if network and COMPILER else None
    ports = free_ports(3 * plan.nodes) if network is None else []
    nodes: dict[int, Node] = {}
    for i in range(1, plan.nodes + 1):
        directory = root / f"n{i}"
        directory.mkdir(parents=True)
        if network is None:
            nodes[i] = Node(i, "127.0.0.1", *ports[3 * i - 3 : 3 * i], directory)
            continue
        node = nodes[i] = Node(
            i, network.address(i), HTTP, HEALTH, RAFT, directory, network, wall_library=library
        )
        node.disk = Disk(network, i, root / f"n{i}.img", directory / "disk")
        (directory / "wall").write_bytes(bytes(8))
        node.simulate_reboot(rng)
        network.inside(i, "mount", "--bind", str(directory / "boot_id"), BOOT_ID)
    members = [
        {"id": n.id, "address": f"{n.host}:{n.raft}", "role": 1, "status": 3}
        for n in nodes.values()
    ]
    for node in nodes.values():
        own: dict[str, object] = {
            "cluster.name": f"chaos-{plan.seed}",
            "cluster.node_id": node.id,
            "cluster.listen_address": f"{node.host}:{node.raft}",
            "cluster.initial_cluster": members,
            "cluster.db_root_dir": str(node.directory / ("disk/db" if node.disk else "db")),
            "http.host": node.host,
            "http.port": node.http,
            "http.health_port": node.health,
        }
        if network is not None:
            own["access.trusted_network"] = True
        if plan.strategy != "MemFirst":
            own["raft.persistence"] = {"strategy": plan.strategy}
        own["log.mmap"] = "Auto" if (plan.seed + node.id) % 3 else "Never"  # both write paths
        (node.directory / "node.toml").write_text(shipped_with(own | plan.settings))
        own["cluster.initial_cluster"] = [
            m | {"role": 4} if m["id"] == node.id else m for m in members
        ]
        node.joining = shipped_with(own | plan.settings)
    return nodes
