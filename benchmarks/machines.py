"""What a command of a state machine costs beside a put, beside PySyncObj, and while it is saved.

The command is a put into a dict of its own, so that both do the same; rates are measured in turns,
in the process that leads. The pause is the longest that a loop stands still while a machine of 100
MB is saved by a child.
What limits it: all three nodes run each command, and share this machine's cores.
"""

import asyncio
import sys
import time
from importlib import metadata
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
import dengine
from benchmarks.children import Children
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import arguments, console, machine, report, scratch, table
from benchmarks.goals import spread
from tests.support.cluster import free_ports

TASKS = 100
LOOK_S = 0.001


class Large(dengine.Machine):
    """A state of so many bytes, in many objects."""

    def __init__(self, megabytes: int = 0) -> None:
        self.rows = {f"{i:08}": "x" * 992 for i in range(megabytes * 1000)}

    @dengine.command
    def put(self, key: str, value: str) -> None:
        self.rows[key] = value

    def save(self) -> bytes:
        return "\n".join(f"{key} {value}" for key, value in sorted(self.rows.items())).encode()

    def load(self, data: bytes) -> None:
        self.rows = dict(line.split(" ", 1) for line in data.decode().splitlines())


def rates(directory: Path, rounds: int, seconds: float) -> dict[str, list[float]]:
    found: dict[str, list[float]] = {"put": [], "command": [], "command 1": []}
    with Embedded(directory / "ours", machines=True) as ours:
        for _ in range(rounds):
            for name, op, tasks in (("put", "put", TASKS), ("command", "command", TASKS),
                                    ("command 1", "command", 1)):
                found[name].append(ours.measure(Load(op, tasks, seconds, 1000, 64)).rate)
    return found


def pysyncobj(directory: Path, rounds: int, seconds: float) -> list[float]:
    """Its rate one at a time."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    script = str(Path(__file__).with_name("pysyncobj_node.py"))
    with Children({i: [sys.executable, script, str(i), *addresses] for i in range(3)},
                  directory) as theirs:
        return [theirs.measure(Load("put", 1, seconds, 100, 64)).rate for _ in range(rounds)]


async def pauses(directory: Path, megabytes: int, rounds: int) -> list[float]:
    """Milliseconds that the loop of the machine stood still while its state was saved."""
    found = []
    async with dengine.Engine.open(directory / "large",
                                   machines={"large": Large(megabytes)}) as engine:
        await engine.wait_leader(timeout=10)
        assert engine._runner is not None
        runner = engine._runner.runner
        runner.quick = False
        put = engine.machine("large").put
        await put("first", "x")
        for i in range(rounds):
            longest, before = 0.0, time.perf_counter()
            runner.save()
            while runner.saving:
                await put("key", str(i))
                await asyncio.sleep(LOOK_S)
                now = time.perf_counter()
                longest, before = max(longest, now - before), now
            found.append(1e3 * longest)
    return found


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--megabytes", type=int, default=100)
    options = parser.parse_args()
    with scratch(options) as directory:
        with console.status("commands and puts"):
            found = rates(directory, options.rounds, options.seconds)
        goals = {"command": [a / b for a, b in zip(found["command"], found["put"], strict=True)]}
        try:
            peer = f"PySyncObj {metadata.version('pysyncobj')}"
        except metadata.PackageNotFoundError:
            peer = ""
        if peer:
            with console.status(peer):
                found[peer] = pysyncobj(directory, options.rounds, options.seconds)
            goals["command 1"] = [a / b for a, b in zip(found["command 1"], found[peer],
                                                        strict=True)]
        with console.status("a large machine is saved"):
            goals["saved"] = asyncio.run(pauses(directory, options.megabytes, options.rounds))
    shown = table("State machines on three embedded nodes", "-work", "a second")
    for name, work in (("put", f"put, {TASKS} tasks"), ("command", f"a command, {TASKS} tasks"),
                       ("command 1", "a command, one at a time"), (peer, f"{peer}, one at a time")):
        if name in found:
            shown.add_row(work, spread(found[name]))
    console.print(shown, machine(), sep="\n")
    report(options, [{"name": name, "rounds": rounds} for name, rounds in found.items()], goals,
           peer, shown)


if __name__ == "__main__":
    main()
