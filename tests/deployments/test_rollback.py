"""A node whose program was rolled back keeps what the newer release needs."""

import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest

import dengine
from dengine._machines import agreement
from dengine._node import node as node_module
from dengine.errors import FormatError
from tests.deployments.changes import ANN, BASE, CHANGES, Release
from tests.deployments.nodes import IDS, Engines, instances, own_modules, retried, running
from tests.machines.test_outcomes import delayed
from tests.support.engines import run, until

FIELD = CHANGES["add struct field"]
PAID = ANN | {"paid": 90}
OWN_SAVE = """    def save(self):
        return msgspec.json.encode(self.taken)

    def load(self, data):
        self.taken = msgspec.json.decode(data, type=dict[str, Booking])

"""
KEEPS = "this node keeps all commands"


@pytest.fixture
def nodes(tmp_path):
    with own_modules() as messages:
        yield Engines(tmp_path, messages)


async def restart(nodes, i, release):
    await nodes.stop(i)
    await nodes.start(i, release)
    await nodes.wait_until_ready(i)


async def call(nodes, i, name, *args):
    return await retried(lambda: getattr(nodes.handle(i).machine("seats"), name)(*args))


def runner_of(nodes, i):
    return nodes.handle(i)._runner.runner


def snapshots(nodes, i):
    return nodes.handle(i).status()["snapshot"]


async def book_with_the_field(nodes):
    await call(nodes, 1, "all")  # it has read the announcements
    await call(nodes, 1, "book", "A1", PAID)


@asynccontextmanager
async def rolled_back(nodes):
    """Node 3 has the old release again, after a booking with the new field."""
    async with running(nodes, FIELD.new):
        await book_with_the_field(nodes)
        await restart(nodes, 3, FIELD.old)
        yield


def test_commands_are_kept_across_snapshots_and_restarts(nodes):
    async def main():
        async with rolled_back(nodes):
            for seat in ("A2", "A3"):
                await call(nodes, 3, "book", seat, ANN)
                await nodes.snapshot(3)
                await restart(nodes, 3, FIELD.old)
            assert "lacks the field paid of seats.book/1, which other nodes" in await nodes.log()
            await restart(nodes, 3, FIELD.new)
            assert [each["paid"] for each in (await call(nodes, 3, "all")).values()] == [90, 0, 0]

    run(main())


@pytest.mark.long
def test_outcome_that_depends_on_the_field_is_decided_by_nodes_that_have_it(nodes, monkeypatch):
    async def main():
        async with running(nodes, new):
            await book_with_the_field(nodes)
            await restart(nodes, 3, FIELD.old)
            with delayed(nodes.handle(1)) as records, delayed(nodes.handle(2)):
                blocking = asyncio.ensure_future(nodes.handle(3).machine("seats").block("A1"))
                await until(
                    "node 3 has run it", lambda: runner_of(nodes, 3).held or blocking.done()
                )
                await until("node 1 has an outcome", lambda: records or blocking.done())
                await nodes.handle(3).put("after", "any record of node 3")
            with pytest.raises(dengine.Refused):
                await blocking
            await call(nodes, 3, "book", "A2", ANN)
            await restart(nodes, 3, new)
            for i in IDS:
                assert await call(nodes, i, "all") == {"A1": PAID, "A2": ANN | {"paid": 0}}

    block = "        self.taken[seat] = self.taken.pop(seat)\n"
    new = FIELD.new.edited(
        (block, f"        if self.taken[seat].paid:\n            raise dengine.Refused\n{block}")
    )
    monkeypatch.setattr(agreement, "SILENT_S", 60)  # the others do not wait for that
    run(main())


@pytest.mark.long
def test_rolled_back_node_records_outcomes_while_the_newer_one_is_down(nodes, monkeypatch):
    async def main():
        async with rolled_back(nodes):
            await restart(nodes, 2, FIELD.old)
            await nodes.stop(1)
            assert await call(nodes, 3, "book", "A2", ANN) == ANN
            assert runner_of(nodes, 3).keeps_commands()

    monkeypatch.setattr(agreement, "SILENT_S", 60)
    run(main())


@pytest.mark.long
def test_node_that_never_announced_compares_with_its_peers(nodes):
    """The first program of a new member is the old release."""

    async def main():
        async with running(nodes, FIELD.new):
            await book_with_the_field(nodes)
            address = f"127.0.0.1:{nodes.cluster.join(4).raft}"
            leader = await until("a leader", lambda: nodes.handle(1).leader)
            await nodes.handle(leader).change_members("add", 4, address)
            try:
                await restart(nodes, 4, FIELD.old)
                await nodes.snapshot(4)
                await restart(nodes, 4, FIELD.new)
                assert await call(nodes, 4, "all") == {"A1": PAID}
            finally:
                await nodes.stop(4)

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("methods", ["", OWN_SAVE], ids=["automatic", "own save"])
def test_state_of_a_peer_is_kept_although_it_shows_no_earlier_announcement(nodes, methods):
    """Node 3 gets the snapshot of a peer, which has only its announcement of the old release."""

    async def main():
        async with running(nodes, new):
            await book_with_the_field(nodes)
            await restart(nodes, 3, old)
            await call(nodes, 1, "all")
            runner_of(nodes, 1).save()
            state = runner_of(nodes, 1).machine_log
            await call(nodes, 3, "all")
            runner_of(nodes, 3).machine_log.checkpoint(state.state_number, state.state)
            await nodes.snapshot(3)
            await restart(nodes, 3, old)
            await call(nodes, 3, "book", "A2", ANN)
            await nodes.snapshot(3)
            await restart(nodes, 3, new)
            assert (await call(nodes, 3, "all"))["A1"] == PAID

    edit = ("    def describe(", methods + "    def describe(")
    old, new = FIELD.old.edited(edit), FIELD.new.edited(edit)
    run(main())


@pytest.mark.long
@pytest.mark.parametrize("change", ["add struct field", "retire a command", "rename a command"])
def test_rolling_deployment_keeps_no_commands(nodes, change):
    async def main():
        async with running(nodes, CHANGES[change].old):
            await call(nodes, 1, "book", "A1", ANN)
            for i in IDS:
                await restart(nodes, i, CHANGES[change].new)
                if change != "retire a command":
                    await call(nodes, i, "book", "A2", ANN)
                for each in IDS:
                    await call(nodes, each, "all")
                    assert not runner_of(nodes, each).keeps_commands()
            assert "lacks" not in await nodes.log()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("is_restarted", [False, True])
def test_snapshot_is_written_again_when_no_member_has_the_field(nodes, is_restarted):
    async def main():
        async with rolled_back(nodes):
            await nodes.snapshot(3)
            first = snapshots(nodes, 3)
            if is_restarted:
                await restart(nodes, 3, FIELD.old)
            for i in (2, 1):
                assert snapshots(nodes, 3) == first
                await restart(nodes, i, FIELD.old)
            await until("there is a second snapshot", lambda: snapshots(nodes, 3) > first)
            assert snapshots(nodes, 2) == 0
            await restart(nodes, 3, FIELD.new)
            assert await call(nodes, 3, "all") == {"A1": ANN | {"paid": 0}}

    run(main())


@pytest.mark.long
def test_kept_commands_are_bounded(nodes, monkeypatch):
    async def main():
        async with rolled_back(nodes):
            runner_of(nodes, 3).saved_bytes = 10_000
            for _ in range(30):
                await call(nodes, 3, "pad", "x" * 10_000)
                assert runner_of(nodes, 3).machine_log.size < 130_000
                await until("no child process is saving", lambda: not runner_of(nodes, 3).saving)
            log = await nodes.log()
            assert log.count(KEEPS) == log.count("cannot keep more commands") == 1

    monkeypatch.setattr("dengine._machines.runner.UNSAVED_BYTES", 100_000)
    run(main())


@pytest.mark.long
@pytest.mark.parametrize("is_alone", [False, True])
def test_intact_nodes_send_their_state_first(nodes, monkeypatch, is_alone):
    """Node 1 cannot run a command, and node 2 is slow to send its state, or never does."""

    async def main():
        async with rolled_back(nodes):
            intact = nodes.handle(2)._runner.agreement
            send_state = intact.send_state

            async def send_late():
                await asyncio.sleep(60 if is_alone else 0.2)
                await send_state()

            intact.send_state = send_late
            runner_of(nodes, 1).handlers[b"seats.pad/1"] = lambda: 1 / 0, lambda _: ()
            await call(nodes, 2, "pad", "")
            assert await call(nodes, 1, "all") == {"A1": ANN | {"paid": 0} if is_alone else PAID}
            assert ("the nodes that copy it lose those values" in await nodes.log()) == is_alone

    monkeypatch.setattr(agreement, "SILENT_S", 60)  # node 1 does not record its failure
    if is_alone:
        monkeypatch.setattr(agreement, "STUCK_S", 0.1)
    run(main())


# ----------------------------------------------------------------------------------------- /ready
@pytest.mark.long
@pytest.mark.parametrize("wait_s", [60, 0])
def test_node_is_not_ready_until_its_machines_have_caught_up(nodes, monkeypatch, wait_s):
    async def main():
        async with running(nodes, FIELD.new):
            await call(nodes, 1, "pad", "")
            for i in (1, 2):
                nodes.handle(i)._runner.agreement.send_state = asyncio.Event().wait
            await nodes.stop(3)
            await nodes.start(3, FIELD.new.edited(("        pass\n", "        raise KeyError\n")))
            node = nodes.handle(3)._node
            await until("it follows a leader", lambda: node.is_replica() or node.is_primary())
            assert node.is_ready() == (wait_s == 0)
            await restart(nodes, 3, FIELD.new)
            await until("it is ready", nodes.handle(3)._node.is_ready)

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
def test_command_stops_a_node_without_machines_until_it_has_them(nodes):
    async def main():
        async with running(nodes, NO_MACHINES):
            for i in (1, 2):
                await restart(nodes, i, BASE)
            await call(nodes, 1, "book", "A1", ANN)
            await until("node 3 has stopped", lambda: not nodes.handle(3).is_open)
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
