"""A member that has stopped cleanly does not run acknowledged commands again."""

import builtins

import pytest

from dengine.errors import FormatError
from tests.campaigns.rollouts.changes import ANN, BASE, BOOK, CHANGES
from tests.campaigns.rollouts.nodes import IDS, running
from tests.campaigns.rollouts.test_rollback import call, refusal_of, restart
from tests.support.engines import run, until

pytestmark = pytest.mark.long
TITLED = BASE.edited((BOOK, BOOK + "        booking.who = title() + booking.who\n"))


@pytest.fixture
def set_title(monkeypatch):
    """Edit a function outside the machine's module, which no hash covers."""
    return lambda text: monkeypatch.setattr(builtins, "title", lambda: text, raising=False)


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_members_keep_their_effects_even_if_they_stop_without_a_majority(
    nodes, set_title, has_snapshot
):
    async def main():
        async with running(nodes, TITLED):
            await call(nodes, 1, "book", "A1", ANN)
            for i in IDS:
                await call(nodes, i, "all")
            for i in IDS:
                if has_snapshot:  # like an automatic one, it has commands in place of their state
                    await nodes.handle(i)._node._write_snapshot()
                await nodes.stop(i)
            set_title("prof ")
            for i in IDS:
                await nodes.start(i, TITLED)
            for i in IDS:
                assert await call(nodes, i, "all") == {"A1": {"who": "dr ann"}}
            assert "not saved" not in await nodes.log()

    set_title("dr ")
    run(main())


def test_crash_after_a_clean_stop_repeats_only_the_later_commands(nodes, set_title):
    async def main():
        async with running(nodes, TITLED):
            await call(nodes, 3, "book", "A1", ANN)
            await restart(nodes, 3, TITLED)
            set_title("prof ")
            await call(nodes, 3, "book", "A2", ANN)
            await nodes.kill(3)
            await restart(nodes, 3, TITLED)
            found = await call(nodes, 3, "all")
            assert found == {"A1": {"who": "dr ann"}, "A2": {"who": "prof ann"}}

    set_title("dr ")
    run(main())


def test_member_that_has_saved_still_refuses_an_edit(nodes):
    async def main():
        async with running(nodes, change.old):
            await call(nodes, 3, "book", "A1", ANN)
            assert "the source of seats.book" in await refusal_of(nodes, 3, change.new)
            assert await call(nodes, 1, "book", "A2", ANN) == ANN

    change = CHANGES["edit a body"]
    run(main())


def test_member_that_cannot_save_stops_as_in_a_crash(nodes):
    async def main():
        async with running(nodes, BASE):
            await call(nodes, 3, "book", "A1", ANN)
            nodes.handle(3)._runner.runner.machines["seats"].taken["A2"] = open
            await restart(nodes, 3, BASE)
            assert "could not be saved" in await nodes.log()
            assert await call(nodes, 3, "all") == {"A1": ANN}

    run(main())


def test_crashed_member_refuses_an_initial_value_that_the_others_have_not_taken(nodes):
    async def main():
        async with running(nodes, change.old):
            await until(
                "all have announced", lambda: len(nodes.handle(1)._runner.versions.known) == 3
            )
            await restart(nodes, 1, change.new)
            await nodes.kill(2)
            with pytest.raises(FormatError, match=r"the initial value of seats\.title differs"):
                await restart(nodes, 2, change.new)
            for release in (change.old, change.new):
                await restart(nodes, 2, release)
            assert await call(nodes, 2, "book", "A1", ANN) == {"who": "dr ann"}

    change = CHANGES["change an initial value"]
    run(main())
