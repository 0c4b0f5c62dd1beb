"""Three nodes to which releases can be deployed: engines in this process, or server processes."""

import asyncio
import importlib.util
import logging
import math
import shutil
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from types import ModuleType

import pytest

import dengine
from dengine._machines.state import MachineSet
from dengine._system import logs
from dengine.errors import FormatError, UnavailableError
from tests.campaigns.rollouts.changes import Release
from tests.support.cluster import Cluster, request
from tests.support.engines import WAIT_S, until

IDS = (1, 2, 3)
QUICK_ELECTIONS = {
    "raft.election.election_timeout_min_ms": 150,
    "raft.election.election_timeout_max_ms": 300,
    "raft.replication.heartbeat_ms": 30,
    "raft.replication.reconnect_min_ms": 10,
    "raft.replication.reconnect_max_ms": 20,
    "raft.read_consistency.lease_duration_ms": 100,
    "log.segment_bytes": 1 << 20,
}


def install(release: Release, directory: Path) -> Path:
    shutil.rmtree(directory / "__pycache__", ignore_errors=True)
    (path := directory / "app.py").write_text(release.source)
    return path


def imported(release: Release, directory: Path) -> ModuleType:
    """Install a release, and import it as `app` in place of any other."""
    spec = importlib.util.spec_from_file_location("app", install(release, directory))
    module = sys.modules["app"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    for name in release.machines:
        getattr(module, name.title()).MODULE = module
    return module


def instances(release: Release, directory: Path) -> dict[str, dengine.Machine]:
    module = imported(release, directory)
    return {name: getattr(module, name.title())() for name in release.machines}


@contextmanager
def own_modules() -> Iterator[list[str]]:
    """Let each node of this thread save and load with its own `app`. Yield the logged problems."""

    def with_own_module(method):
        def call(self, *args):
            for machine in self.machines.values():
                sys.modules["app"] = machine.MODULE
            return method(self, *args)

        return call

    class Collector(logging.Handler):
        def emit(self, record):
            messages.append(record.getMessage())

    messages: list[str] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "app", None)
        patch.setattr(logging.getLogger("dengine"), "handlers", [Collector(logging.WARNING)])
        patch.setattr(logs, "BURST", math.inf)  # the nodes of all tests share one rate limit
        for name in ("dump", "load"):
            patch.setattr(MachineSet, name, with_own_module(getattr(MachineSet, name)))
        yield messages


class Engines:
    """Nodes in the current event loop."""

    def __init__(self, root: Path, messages: list[str]) -> None:
        self.cluster = Cluster(root, settings=QUICK_ELECTIONS)
        self.engines: dict[int, dengine.Engine] = {}
        self.messages = messages

    async def start(self, i: int, release: Release) -> None:
        node = self.cluster.nodes[i]
        machines = instances(release, node.directory) or None
        self.engines[i] = dengine.Engine.open(node.config, loop="current", machines=machines)
        await self.engines[i].start()

    async def wait_until_ready(self, i: int) -> None:
        """Raise FormatError if the node stops instead."""
        engine = self.engines[i]
        if engine._runner is not None:
            await until("it has announced its program", engine._runner.announcing.done)
        else:
            await until(
                "it has withdrawn its commands", lambda: engine._node._no_machines.has_caught_up
            )
        for _ in range(2):  # the step that completes the first read may then stop the node
            await retried(lambda: engine.get("key"))

    async def stop(self, i: int) -> None:
        if i in self.engines:
            await self.engines.pop(i).close()

    async def kill(self, i: int) -> None:
        """Stop a node without letting it save its state machines."""
        if (runner := self.engines[i]._runner) is not None:
            runner.end()
        await self.stop(i)

    async def snapshot(self, i: int) -> None:
        await self.engines[i]._node.take_snapshot()

    def handle(self, i: int) -> dengine.Engine:
        return self.engines[i]

    async def log(self) -> str:
        await logs.delivered()
        return "\n".join(self.messages)

    async def states_differ(self) -> bool:
        """Make the nodes compare their states, as they do every minute."""
        detectors = [each._runner.detector for each in self.engines.values()]
        for i in IDS:
            await retried(lambda i=i: self.engines[i].machine("seats").all())
        first = max(each.runner.number for each in detectors)
        for each in detectors:
            each.runner.context.every_bytes = 100_000
        await retried(lambda: self.engines[1].machine("seats").pad("x" * 100_000))

        def compared() -> list[int]:
            states = detectors[0].states
            return [each for each in states if each > first and len(states[each]) == len(IDS)]

        [number, *_] = await until("all have compared their states", compared)
        return detectors[0].differ_at(number)


class Servers:
    """`dengine serve` processes."""

    def __init__(self, root: Path) -> None:
        self.cluster = Cluster(root)
        self.clients = {
            i: dengine.AsyncClient(f"127.0.0.1:{node.http}", timeout=WAIT_S)
            for i, node in self.cluster.nodes.items()
        }

    async def start(self, i: int, release: Release) -> None:
        cluster, node = self.cluster, self.cluster.nodes[i]
        install(release, node.directory)
        cluster.settings["machines"] = release.paths()
        cluster._write_config(node, cluster.nodes.values())
        node.process = cluster.spawn(i)

    async def wait_until_ready(self, i: int) -> None:
        node = self.cluster.nodes[i]
        await until("it is ready", lambda: not node.alive or self.cluster.check(i, "/ready") == 200)
        if not node.alive:
            raise FormatError(node.log.read_text().splitlines()[-1])

    async def stop(self, i: int) -> None:
        if self.cluster.nodes[i].process is not None:
            await asyncio.to_thread(self.cluster.terminate, i)

    async def kill(self, i: int) -> None:
        await asyncio.to_thread(self.cluster.kill, i)

    async def snapshot(self, i: int) -> None:
        port = self.cluster.nodes[i].health
        assert (await asyncio.to_thread(request, port, "POST", "/admin/snapshot")).status == 200

    def handle(self, i: int) -> dengine.AsyncClient:
        return self.clients[i]

    async def log(self) -> str:
        return "\n".join(node.log.read_text() for node in self.cluster.nodes.values())

    async def states_differ(self) -> bool:
        return "the state machines of" in await self.log()


@asynccontextmanager
async def running(nodes: Engines | Servers, release: Release) -> AsyncIterator[None]:
    try:
        for i in IDS:
            await nodes.start(i, release)
        for i in IDS:
            await nodes.wait_until_ready(i)
        yield
    finally:
        for i in IDS:
            await nodes.stop(i)


async def retried(call):
    """Repeat a call that is safe to repeat while the node is unavailable."""
    async with asyncio.timeout(WAIT_S):
        while True:
            try:
                return await call()
            except UnavailableError:
                await asyncio.sleep(0.005)
