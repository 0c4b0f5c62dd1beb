"""A node that refuses a release announces nothing, and its message says how to go on."""

import asyncio
import re
import shutil

import pytest

import dengine
from dengine._node import node as node_module
from dengine.errors import FormatError
from tests.campaigns.rollouts.changes import ANN, ARGUMENT, BASE, CHANGES, Release
from tests.campaigns.rollouts.nodes import IDS, instances, own_modules, retried, running
from tests.support.engines import run, until

FIELD = CHANGES["add struct field"]
PAID = ANN | {"paid": 90}


async def restart(nodes, i, release):
    await nodes.stop(i)
    await nodes.start(i, release)
    await nodes.wait_until_ready(i)


async def call(nodes, i, name, *args):
    return await retried(lambda: getattr(nodes.handle(i).machine("seats"), name)(*args))


async def refusal_of(nodes, i, release):
    with pytest.raises(FormatError, match="the data is intact") as raised:
        await restart(nodes, i, release)
    return str(raised.value)


async def book_with_the_field(nodes):
    await call(nodes, 1, "all")  # it has read the announcements
    await call(nodes, 1, "book", "A1", PAID)


@pytest.mark.parametrize("is_used", [False, True])
def test_canary_with_an_edit_stops_until_it_is_declared(nodes, is_used):
    async def main():
        async with running(nodes, ARGUMENT.old):
            if is_used:
                await call(nodes, 1, "book", "A1", ANN)
            known = dict(nodes.handle(1)._runner.versions.known)
            message = await refusal_of(nodes, 3, ARGUMENT.new)
            await call(nodes, 1, "book", "A1", ANN)
            assert nodes.handle(1)._runner.versions.known == known
            assert "waiting for the state" not in await nodes.log()
            [declaration] = re.findall('same_effect="[^"]+"', message)
            marked = f"command({declaration})\n    def book("
            await restart(nodes, 3, ARGUMENT.new.edited(("command\n    def book(", marked)))
            await call(nodes, 3, "book", "A2", ANN)
            await restart(nodes, 1, ARGUMENT.old)
            assert await call(nodes, 1, "all") == {"A1": ANN, "A2": ANN}

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("is_used", [False, True])
def test_all_nodes_restart_with_another_initial_value(nodes, is_used):
    async def main():
        async with running(nodes, change.old):
            booked = {"A1": await call(nodes, 1, "book", "A1", ANN)} if is_used else {}
            await call(nodes, 1, "all")
            for i in IDS:
                await nodes.kill(i)
            for i in IDS:
                await nodes.start(i, change.new)
            await until("one has stopped", lambda: not all(nodes.handle(i).is_open for i in IDS))
            assert "the initial value of seats.title differs" in await nodes.log()
            for i in IDS:
                await nodes.stop(i)
            for i in IDS:
                await nodes.start(i, change.old)
            for i in IDS:
                assert await call(nodes, i, "all") == booked
                await nodes.snapshot(i)
            for i in IDS:
                await restart(nodes, i, change.new)
                assert await call(nodes, i, "book", "A2", ANN) == {"who": "dr ann"}

    change = CHANGES["change an initial value"]
    run(main())


@pytest.mark.long
@pytest.mark.parametrize("snapshot", [False, True])
def test_all_nodes_go_back_once_the_environment_drops_the_field(nodes, monkeypatch, snapshot):
    async def main():
        async with running(nodes, FIELD.new):
            await book_with_the_field(nodes)
            for i in IDS * snapshot:
                await call(nodes, i, "all")
                await nodes.snapshot(i)
            assert "DENGINE_REMOVED_FIELDS=paid" in await refusal_of(nodes, 3, FIELD.old)
            monkeypatch.setenv("DENGINE_REMOVED_FIELDS", "paid")
            for i in (3, 2, 1):
                await restart(nodes, i, FIELD.old)
                assert await call(nodes, i, "all") == {"A1": ANN}
            assert not await nodes.states_differ()

    run(main())


@pytest.mark.long
def test_node_that_has_dropped_a_field_gets_it_back_from_the_others(nodes, monkeypatch):
    async def main():
        async with running(nodes, FIELD.new):
            await book_with_the_field(nodes)
            monkeypatch.setenv("DENGINE_REMOVED_FIELDS", "paid")
            await restart(nodes, 3, FIELD.old)
            await nodes.snapshot(3)
            await restart(nodes, 3, FIELD.new)
            assert await nodes.states_differ()
            await until("it has a copy", lambda: nodes.handle(3)._runner.runner.copied)
            assert await call(nodes, 3, "all") == {"A1": PAID}

    run(main())


# ----------------------------------------------------------------------------------------- /ready
@pytest.mark.long
@pytest.mark.parametrize("wait_s", [60, 0])
def test_node_is_not_ready_until_its_machines_have_caught_up(nodes, monkeypatch, wait_s):
    async def main():
        async with running(nodes, padding):
            await call(nodes, 1, "pad", "")
            for i in (1, 2):
                nodes.handle(i)._runner.agreement.send_state = asyncio.Event().wait
            # A node that closes saves its state, and would not have to run the command again.
            await nodes.kill(3)
            await nodes.start(3, padding.edited(("WIDTH = 1", "WIDTH = 0")))
            node, agreement = nodes.handle(3)._node, nodes.handle(3)._runner.agreement
            await until("it has asked for another node's state", lambda: agreement.requested_for)
            await until("it follows a leader", lambda: node.is_replica() or node.is_primary())
            assert node.is_ready() == (wait_s == 0)
            await restart(nodes, 3, padding)
            await until("it is ready", nodes.handle(3)._node.is_ready)

    padding = BASE.edited(
        ("        pass\n", "        1 / (f'WIDTH = {1}' in SOURCE)\n"),  # which no hash covers
        ("SOURCE =", "WIDTH = 1\nSOURCE ="),
    )
    monkeypatch.setattr(node_module, "CATCH_UP_S", wait_s)
    run(main())


# ------------------------------------------------------------------------------ the first machine
NO_MACHINES = Release(machines=())


@pytest.mark.long
@pytest.mark.parametrize("snapshot", [False, True])
def test_first_machine_is_deployed_and_rolled_back_one_node_at_a_time(nodes, snapshot):
    async def main():
        async with running(nodes, NO_MACHINES):
            for i, release in ((3, BASE), (3, NO_MACHINES), (1, BASE), (2, BASE), (3, BASE)):
                if snapshot:
                    await nodes.snapshot(i)
                await restart(nodes, i, release)
                for each in IDS:
                    await retried(lambda each=each: nodes.handle(each).put("key", "value"))
            await call(nodes, 1, "book", "A1", ANN)
            assert await call(nodes, 3, "all") == {"A1": ANN}

    run(main())


@pytest.mark.long
def test_node_needs_the_first_machine_once_it_is_used(nodes):
    async def main():
        async with running(nodes, BASE):
            await call(nodes, 1, "book", "A1", ANN)
            with pytest.raises(FormatError, match="this program defines none; the data is intact"):
                await restart(nodes, 3, NO_MACHINES)
            await restart(nodes, 3, BASE)
            assert await call(nodes, 3, "all") == {"A1": ANN}

    run(main())


@pytest.mark.parametrize("is_used", [False, True])
def test_single_node_needs_its_first_machine_only_once_it_is_used(tmp_path, is_used):
    async def register():
        machines = instances(BASE, tmp_path)
        async with dengine.Engine.open(data, loop="current", machines=machines) as engine:
            await engine._runner.announcing
            if is_used:
                await engine.machine("seats").book("A1", ANN)
            shutil.copytree(data, tmp_path / "without snapshot")
            await engine._node.take_snapshot()

    data = tmp_path / "data"
    with own_modules():
        run(register())
    for directory in (data, tmp_path / "without snapshot"):
        if is_used:
            with pytest.raises(FormatError, match="this program defines none"):
                dengine.open(directory)
        else:
            with dengine.open(directory) as store:
                assert store.put("key", "value") == 1
