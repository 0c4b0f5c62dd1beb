"""Deploys one change in one way, and classifies the outcome."""

import asyncio
import itertools
import shutil
import sys
from contextlib import suppress
from enum import StrEnum
from pathlib import Path

import pytest

import dengine
from dengine._shared.machine_code import hash_of
from dengine.errors import ConfigError, FormatError, RequestError, UnavailableError
from tests.campaigns.rollouts.changes import Call, Change, Release
from tests.campaigns.rollouts.nodes import (
    IDS,
    Engines,
    Servers,
    imported,
    instances,
    own_modules,
    retried,
    running,
)

# The nodes that get the new release (+) or the old one (-), in this order.
DEPLOYMENTS = {
    "canary": (+3, -3),
    "rolling": (+1, +2, +3),
    "one back": (+1, +2, +3, -3, +3),
    "all back": (+1, +2, +3, -3, -2, -1, +1, +2, +3),
}
RELOAD = "reload"  # of the workers that share a node
CLOSED, KILLED = "closed store", "killed store"  # it gets the new release, the old, and the new
COLUMNS = [*DEPLOYMENTS, RELOAD, CLOSED, KILLED]


class Outcome(StrEnum):
    AGREE = "ok"  # all nodes have every acknowledged effect
    REFUSED = "refused"  # a node refused a release, and the previous one healed it
    DIFFERENT = "DIFFERENT"  # the hashes of the nodes' states differ
    LOST = "LOST"  # an acknowledged effect is gone or has changed
    OLD_CODE = "OLD CODE"  # a new worker was served by the old release


class Callers:
    """Calls the commands of both releases, and remembers the results."""

    def __init__(self, change: Change) -> None:
        self.calls = change.calls()
        self.seats = (f"seat {number}" for number in itertools.count())
        self.acknowledged: dict[tuple[str, str], dict] = {}  # by machine and seat
        self.rejected: set[tuple[str, str]] = set()

    async def call(self, handle, call: Call) -> None:
        seat = next(self.seats)
        try:
            result = getattr(handle.machine(call.machine), call.command)(seat, *call.args)
            self.acknowledged[call.machine, seat] = await result
        except RequestError:
            self.rejected.add((call.machine, seat))
        except UnavailableError:
            pass

    async def call_all(self, handle) -> None:
        for call in self.calls:
            await self.call(handle, call)

    async def has_all_effects(self, handle, release: Release) -> bool:
        """Compare the fields that the release has, in the machines that it has."""
        expected, rejected = self.acknowledged.copy(), self.rejected.copy()
        found = {}
        for name in release.machines:
            seats = await retried(lambda name=name: handle.machine(name).all())
            found |= {(name, seat): fields for seat, fields in seats.items()}
        return not rejected & found.keys() and all(
            seat in found and all(found[seat].get(name, value) == value for name, value in fields)
            for seat, fields in ((seat, result.items()) for seat, result in expected.items())
            if seat[0] in release.machines
        )


async def deploy(
    nodes: Engines | Servers,
    callers: Callers,
    change: Change,
    steps: tuple[int, ...],
    snapshot: bool,
) -> Outcome:
    """Run the steps on nodes that have the old release. With `snapshot`, take one around each.

    Node 2 is always killed, and the others stop cleanly.
    """
    releases = dict.fromkeys(IDS, change.old)
    is_intact = True
    was_refused = False

    async def restart(i: int, release: Release) -> None:
        await (nodes.kill if i == 2 else nodes.stop)(i)
        await nodes.start(i, release)
        await nodes.wait_until_ready(i)
        releases[i] = release

    async def call_and_check() -> None:
        nonlocal is_intact
        for i in IDS:
            for name in releases[i].machines[:1]:  # a query makes it read the announcements
                await retried(lambda i=i, name=name: nodes.handle(i).machine(name).all())
            await callers.call_all(nodes.handle(i))
        for i in IDS:
            await retried(lambda i=i: nodes.handle(i).put("key", str(i)))
            assert await retried(lambda i=i: nodes.handle(i).get("key")) == b"%d" % i
            is_intact &= await callers.has_all_effects(nodes.handle(i), releases[i])

    await call_and_check()
    for step in steps:
        i = abs(step)
        if snapshot:
            await nodes.snapshot(i)
        try:
            await restart(i, change.new if step > 0 else change.old)
        except FormatError as error:
            assert "data is intact" in str(error)  # noqa: PT017
            was_refused = True
            for each in (i, *(other for other in IDS if releases[other] != releases[i])):
                await restart(each, releases[i])
        await call_and_check()
        if was_refused:
            break
        if snapshot:
            await nodes.snapshot(i)

    if not is_intact:
        return Outcome.LOST
    if all("seats" in each.machines for each in releases.values()) and await nodes.states_differ():
        return Outcome.DIFFERENT
    return Outcome.REFUSED if was_refused else Outcome.AGREE


async def reload(root: Path, change: Change, snapshot: bool) -> Outcome:
    """Replace a worker as uvicorn does on SIGHUP, and then close the store everywhere."""
    callers = Callers(change)

    def worker(release: Release) -> dengine.Engine:
        imported(release, root)
        return dengine.Engine.open(
            root / "data", shared=True, strategy="MemFirst", machines=release.paths() or None
        )

    outcome = Outcome.AGREE
    running = change.old
    async with worker(change.old) as old:
        await callers.call_all(old)
        await old.put("key", "value")
        try:
            async with worker(change.new) as new:
                for name in change.new.machines[:1]:
                    source = await new.machine(name).source()
                    if hash_of([source.encode()]) != hash_of([change.new.source.encode()]):
                        return Outcome.OLD_CODE
                    running = change.new if source != change.old.source else change.old
                await callers.call_all(new)
        except ConfigError as error:
            assert "close it in all" in str(error) or "data is intact" in str(error)  # noqa: PT017
            outcome = Outcome.REFUSED
        assert await old.get("key") == b"value"
        for name in change.old.machines[:1]:
            await old.machine(name).all()
    if snapshot:
        with dengine.open(root / "data", machines=instances(running, root) or None) as store:
            store.snapshot()
    for release in (change.new, change.old):
        with suppress(FormatError):
            async with worker(release) as last:
                await callers.call_all(last)
                return outcome if await callers.has_all_effects(last, release) else Outcome.LOST
        outcome = Outcome.REFUSED
    raise AssertionError("neither release opens the store")


async def restart_store(root: Path, change: Change, is_killed: bool, snapshot: bool) -> Outcome:
    """Deploy to a single node. A copy of its open directory is what a kill would leave."""
    callers = Callers(change)
    data = root / "data"

    async def use(release: Release) -> bool:
        machines = instances(release, root) or None
        async with dengine.Engine.open(data, loop="current", machines=machines) as engine:
            await callers.call_all(engine)
            if snapshot:
                await engine._node.take_snapshot()
            is_intact = await callers.has_all_effects(engine, release)
            if is_killed:
                shutil.copytree(data, root / "killed")
        if is_killed:
            shutil.rmtree(data)
            (root / "killed").rename(data)
        return is_intact

    previous = change.old
    for release in (change.old, change.new, change.old, change.new):
        try:
            if not await use(release):
                return Outcome.LOST
        except FormatError as error:
            assert "data is intact" in str(error)  # noqa: PT017
            return Outcome.REFUSED if await use(previous) else Outcome.LOST
        previous = release
    return Outcome.AGREE


def run_cell(root: Path, change: Change, deployment: str, snapshot: bool) -> Outcome:
    """Return the outcome with engines in this process."""

    async def main() -> Outcome:
        if deployment == RELOAD:
            return await reload(root, change, snapshot)
        if deployment in (CLOSED, KILLED):
            return await restart_store(root, change, deployment == KILLED, snapshot)
        nodes = Engines(root, messages)
        async with running(nodes, change.old):
            return await deploy(nodes, Callers(change), change, DEPLOYMENTS[deployment], snapshot)

    with own_modules() as messages, pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [str(root), *sys.path])  # for the helper
        patch.setattr("dengine._machines.agreement.MIN_COPY_S", 0)
        patch.setattr("dengine._machines.async_runner.ANNOUNCE_WAIT_S", 0.01)
        return asyncio.run(main())
