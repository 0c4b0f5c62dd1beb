"""An outcome is recorded before a caller learns it, also when the nodes' programs disagree."""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest

import dengine
from dengine import errors
from dengine._machines import agreement, async_runner
from dengine._model.outcomes import failure
from tests.machines.outcomes import KEY, delayed
from tests.support.engines import run, three, until
from tests.support.processes import in_fork


class Stock(dengine.Machine):
    def __init__(self):
        self.items = 0

    @dengine.command
    def add(self) -> int:
        self.items += 1
        if getattr(self, "broken", False):  # a default in this class would make that an edit
            raise ImportError("no module")
        return self.items

    @dengine.command
    def take(self) -> None:
        if not self.items:
            raise dengine.Refused("empty")
        self.items -= 1

    @dengine.command
    def crash(self) -> None:
        raise ValueError("always")

    @dengine.query
    def count(self) -> int:
        return self.items

    @dengine.query
    def require_empty(self) -> None:
        if self.items:
            raise dengine.Refused("not empty")


class Broken(Stock):
    broken = True


@asynccontextmanager
async def nodes(directory, *kinds):
    """Yield three engines with the given programs, once they have exchanged their announcements."""
    programs = iter(kinds)
    async with three(directory, machines=lambda: {"stock": next(programs)()}) as engines:
        await until(
            "all have announced", lambda: all(each._runner.announcing.done() for each in engines)
        )
        yield engines


def logged(directory, key):
    """Count the commands with this key in the log files of node 3."""
    return sum(path.read_bytes().count(key) for path in directory.glob("n3/db/**/*.seg"))


def test_success_is_durable_once_reported(tmp_path):
    async def add_and_die():
        async with dengine.Engine.open(tmp_path / "engine", machines={"stock": Stock()}) as engine:
            os._exit(await engine.machine("stock").add() - 1)

    def add_to_store_and_die():
        with dengine.open(tmp_path / "store", machines={"stock": Stock()}) as store:
            os._exit(store.machine("stock").add() - 1)

    in_fork(lambda: asyncio.run(add_and_die()))
    in_fork(add_to_store_and_die)
    for directory in (tmp_path / "engine", tmp_path / "store"):
        with pytest.raises(errors.FormatError, match=r"stock\.add/1 has succeeded"):
            dengine.open(directory, machines={"stock": Broken()})
        with dengine.open(directory, machines={"stock": Stock()}) as store:
            assert store.machine("stock").count() == 1


@pytest.mark.long
def test_single_command_costs_two_entries_and_many_share_a_record(tmp_path, monkeypatch):
    async def main():
        async with nodes(tmp_path, Stock, Stock, Stock) as engines:
            for engine in engines:
                stock = engine.machine("stock")
                for command in (stock.add, stock.take, stock.take, stock.crash):
                    await asyncio.gather(command(), return_exceptions=True)
            assert logged(tmp_path, b"@outcomes") == 12
            assert logged(tmp_path, b"@vote") == logged(tmp_path, b"@confirm") == 0
            await asyncio.gather(*[stock.add() for _ in range(1000)])
            assert logged(tmp_path, b"@outcomes") < 500

    monkeypatch.setattr("dengine._machines.async_runner.TICK_S", 60)  # no node seems silent
    run(main())


@pytest.mark.long
def test_late_success_loses_to_a_recorded_failure(tmp_path):
    async def main():
        async with nodes(tmp_path, Stock, Broken, Broken) as engines:
            stock = engines[0].machine("stock")
            with delayed(engines[0]):
                calls = await asyncio.gather(stock.add(), stock.take(), return_exceptions=True)
            assert [*map(type, calls)] == [errors.RequestError, dengine.Refused]
            with pytest.raises(dengine.Refused):
                await stock.take()
            assert [await each.machine("stock").count() for each in engines] == [0, 0, 0]

    run(main())


@pytest.mark.long
def test_late_failure_loses_to_a_recorded_success(tmp_path):
    """The broken node finds the result of its caller's command in the state that it copies."""

    async def main():
        async with nodes(tmp_path, Broken, Stock, Stock) as engines:
            runner = engines[0]._runner
            with delayed(engines[0]):
                call = asyncio.create_task(runner.call("stock", "add", [], {}, None, KEY))
                await until("the others have recorded a success", lambda: runner.runner.stuck)
            assert await call == 1

    run(main())


@pytest.mark.long
def test_query_does_not_report_an_effect_that_is_taken_back(tmp_path):
    """The command runs after the queries have caught up with the log, but before they run."""

    async def main():
        async def in_loop(function):
            waiting.append(function)
            await until("the command has run", lambda: b"@outcomes" in b"".join(records))
            return function()

        async with nodes(tmp_path, Stock, Broken, Broken) as engines:
            stock, waiting = engines[0].machine("stock"), []
            engines[0]._runner.in_loop = in_loop
            with delayed(engines[0]) as records:
                queries = asyncio.gather(stock.count(), stock.require_empty())
                await until("both have caught up", lambda: len(waiting) == 2)
                with pytest.raises(errors.RequestError):
                    await stock.add()
                assert await queries == [0, None]

    run(main())


@pytest.mark.long
def test_broken_node_copies_the_state_rarely_and_recovers(tmp_path, monkeypatch):
    async def main():
        async with nodes(tmp_path, Stock, Stock, Broken) as engines:
            good, _, bad = [each.machine("stock") for each in engines]
            runner = engines[2]._runner
            assert [await good.add(), await bad.count()] == [1, 1]
            await until(
                "the transfers have ended",
                lambda: not any(each._runner.agreement.transfer for each in engines),
            )
            assert [await good.add() for _ in range(3)] == [2, 3, 4]
            for consistency in ("linearizable", "eventual"):
                with pytest.raises(errors.UnavailableError, match="waiting for the other nodes"):
                    await bad.count(consistency=consistency)
            with pytest.raises(errors.NotProposedError):
                await bad.take()
            assert logged(tmp_path, b"@request") == 1
            await engines[2].put("keys", "still work")
            monkeypatch.setattr(agreement, "MIN_COPY_S", 0)
            await until("it has recovered", lambda: not runner.refusing)
            assert await bad.count() == 4

    monkeypatch.setattr(agreement, "SILENT_S", 60)  # the broken node never records first
    monkeypatch.setattr(agreement, "MIN_COPY_S", 60)
    run(main())


@pytest.mark.parametrize(("size", "seconds"), [(0, 1), (64 << 10, 1), (1 << 20, 16), (1 << 30, 60)])
def test_pause_between_copies_grows_with_the_state(size, seconds):
    assert agreement.pause_after_copy(size) == seconds


@pytest.mark.long
def test_program_that_breaks_while_it_runs_copies_the_state(tmp_path):
    """The rollback of the second command cannot replay the first."""

    async def main():
        class Breaking(Stock):
            pass

        async with nodes(tmp_path, Stock, Stock, Breaking) as engines:
            good, _, bad = [each.machine("stock") for each in engines]
            assert await bad.add() == 1
            Breaking.broken = True
            with pytest.raises(errors.RequestError):
                await good.crash()
            assert await bad.count() == 1

    run(main())


def test_announcement_is_repeated_when_there_is_space_again(tmp_path, monkeypatch):
    def refuse_once(*_):
        monkeypatch.setattr(async_runner, "propose_once", propose_once)
        raise failure("DISK_FULL")

    async def main():
        async with dengine.Engine.open(tmp_path, machines={"stock": Stock()}) as engine:
            await engine._runner.announcing
            assert engine._runner.versions.is_announced(1)

    propose_once = async_runner.propose_once
    monkeypatch.setattr(async_runner, "propose_once", refuse_once)
    monkeypatch.setattr("dengine._machines.async_runner.ANNOUNCE_RETRY_S", 0)
    run(main())


@pytest.mark.long
def test_queries_continue_without_space_for_an_outcome(tmp_path, monkeypatch):
    def refuse(*_):
        raise failure("DISK_FULL")

    async def main():
        async with dengine.Engine.open(tmp_path, machines={"stock": Stock()}) as engine:
            stock = engine.machine("stock")
            assert await stock.count() == 1
            with monkeypatch.context() as patch:
                for name in ("append", "append_quietly"):
                    patch.setattr(
                        engine._runner.agreement,
                        name,
                        lambda _: asyncio.get_running_loop().run_in_executor(None, refuse),
                    )
                added = stock.add()
                await until("it is in the log", lambda: engine._runner.results)
                assert await stock.count() == 1
            assert [await added, await stock.count()] == [2, 2]

    with (
        dengine.open(tmp_path, machines={"stock": Stock()}) as store,
        monkeypatch.context() as full,
    ):
        propose = dengine._machines.sync_runner.propose_sync
        full.setattr(
            "dengine._machines.sync_runner.propose_sync",
            lambda to, data: (refuse if b"@outcomes" in data else propose)(to, data),
        )
        with pytest.raises(errors.OutcomeUnknownError):
            store.machine("stock").add()
        assert store.machine("stock").count() == 0
    run(main())
