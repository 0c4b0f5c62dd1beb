"""A command is rejected until every member has it, unless the cluster has already run it."""

import asyncio

import pytest

from dengine._machines import async_runner
from dengine._machines.method import ENCODER
from dengine._machines.state import NOTES, MachineSet, SavedState
from dengine.errors import RequestError
from tests.campaigns.rollouts.changes import ANN, BASE, CHANGES, PAD, Release
from tests.campaigns.rollouts.nodes import IDS, instances, own_modules, retried, running
from tests.campaigns.rollouts.test_rollback import NO_MACHINES, call, restart
from tests.support.engines import run, until

CLEAR = "@dengine.command\n    def clear(self) -> None:\n        self.taken.clear()\n\n    "
CLEARING = BASE.edited((PAD, CLEAR + PAD))


async def assert_rejected(nodes, i, name, *args):
    await call(nodes, i, "all")  # it has read the announcements
    with pytest.raises(RequestError, match="not all nodes have"):
        await call(nodes, i, name, *args)
    for each in IDS:
        await retried(lambda each=each: nodes.handle(each).put("key", "value"))


@pytest.mark.long
def test_first_machine_is_rejected_until_every_member_has_it(nodes, monkeypatch):
    async def main():
        async with running(nodes, NO_MACHINES):
            for i, release in ((1, BASE), (3, BASE), (3, NO_MACHINES), (2, BASE)):
                await restart(nodes, i, release)
                await assert_rejected(nodes, 1, "pad", "")
            await restart(nodes, 3, BASE)
            await call(nodes, 3, "book", "A1", ANN)

    monkeypatch.setattr(async_runner, "ANNOUNCE_WAIT_S", 0.01)
    run(main())


@pytest.mark.long
def test_last_machine_is_removed_one_node_at_a_time(nodes):
    async def main():
        async with running(nodes, CLEARING):
            await call(nodes, 1, "book", "A1", ANN)
            await call(nodes, 1, "clear")
            for i in (3, 2):
                await call(nodes, i, "all")
                await restart(nodes, i, NO_MACHINES)
                await assert_rejected(nodes, 1, "book", "A2", ANN)
            await restart(nodes, 1, NO_MACHINES)

    run(main())


@pytest.mark.long
def test_first_calls_wait_for_the_announcements_and_keep_their_order(nodes):
    async def main():
        try:
            for i in IDS:
                await nodes.start(i, BASE)
            seats, booking, calls = nodes.handle(1).machine("seats"), {}, []
            while len(calls) < 2000 and not (calls and calls[0].done()):
                booking["who"] = str(len(calls))
                calls.append(asyncio.ensure_future(seats.book(len(calls) * "x", booking)))
                await asyncio.sleep(0.002)
            results = await asyncio.gather(*calls)
            assert results == [{"who": str(each)} for each in range(len(calls))]
            assert [*(await call(nodes, 2, "all")).values()] == results
        finally:
            for i in IDS:
                await nodes.stop(i)

    run(main())


@pytest.mark.long
def test_silent_member_blocks_only_commands_that_have_never_run(nodes, monkeypatch):
    async def main():
        async with running(nodes, CHANGES["add a version"].new):
            await call(nodes, 1, "book", "A1", ANN)
            await call(nodes, 2, "all")
            await restart(nodes, 2, CHANGES["add a version"].new)  # from a saved state
            leader = await until("one leads", lambda: [e for e in engines if e.is_leader])
            await leader[0].change_members("add", 4, f"127.0.0.1:{nodes.cluster.join(4).raft}")
            await nodes.stop(3)
            await nodes.start(3, CHANGES["add a version"].new)  # it is still catching up
            for i in (3, 2, 1):
                assert await call(nodes, i, "book", f"B{i}", ANN) == {"who": "Ann"}
                await assert_rejected(nodes, i, "pad", "")

    engines = nodes.engines.values()
    monkeypatch.setattr(async_runner, "ANNOUNCE_WAIT_S", 0.01)
    run(main())


def test_state_of_an_earlier_release_counts_the_commands_of_its_machines_as_run(tmp_path):
    with own_modules():
        release = Release(machines=("seats", "standing"))
        old, new = (MachineSet(instances(release, tmp_path)) for _ in range(2))
        old.record(1, old.versions.announcement())
        old.machines["seats"].taken["A1"] = 1
        saved = SavedState.decode(old.dump())
        new.load(ENCODER.encode(saved))
        assert new.used == set()
        del saved.machines[NOTES]
        new.load(ENCODER.encode(saved))
        assert new.used == {b"seats.book/1", b"seats.block/1", b"seats.pad/1"}
