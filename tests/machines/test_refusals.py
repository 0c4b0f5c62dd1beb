"""A refused command is undone, unless a program has promised that it changes nothing."""

import asyncio

import pytest

import dengine
from dengine._machines.state import MachineSet
from tests.machines.outcomes import KEY, delayed
from tests.machines.programs import as_if_killed
from tests.support.engines import run, three, until


class NoAccount(dengine.Refused):
    pass


class Bank(dengine.Machine):
    def __init__(self):
        self.accounts = {"ann": 100, "bob": 0}

    @dengine.command
    def transfer(self, target: str, amount: int) -> int:
        self.accounts["ann"] -= amount
        if target not in self.accounts:
            raise NoAccount(f"there is no account {target}")
        self.accounts[target] += amount
        return self.accounts["ann"]

    @dengine.query
    def total(self) -> int:
        return sum(self.accounts.values())


class Promising(Bank):
    REFUSALS_CHANGE_NOTHING = True


def refuse(store, times=1):
    for _ in range(times):
        with pytest.raises(NoAccount, match=r"^there is no account eve$"):
            store.machine("bank").transfer("eve", 30)


@pytest.fixture
def calls(monkeypatch):
    """The names of the methods `load` and `dump`, as they are called."""

    def counted(method):
        return lambda *args: (found.append(method.__name__), method(*args))[1]

    found = []
    for name in ("load", "dump"):
        monkeypatch.setattr(MachineSet, name, counted(getattr(MachineSet, name)))
    return found


@pytest.mark.parametrize(
    ("first", "second", "total"), [(Bank, Promising, 100), (Promising, Bank, 70)]
)
def test_log_replays_a_refusal_as_it_ran(tmp_path, calls, first, second, total):
    with as_if_killed(), dengine.open(tmp_path, machines={"bank": first()}) as store:
        refuse(store)
        assert store.machine("bank").total() == total
    calls.clear()
    with dengine.open(tmp_path, machines={"bank": second()}) as store:
        assert store.machine("bank").total() == total
        assert calls == ["load"]


@pytest.mark.parametrize(("kind", "loads"), [(Bank, 20), (Promising, 0)])
def test_series_of_refusals_costs_one_load_each(tmp_path, calls, kind, loads):
    with dengine.open(tmp_path, strategy="MemFirst", machines={"bank": kind()}) as store:
        store.machine("bank").transfer("bob", 1)
        store._runner.runner.saver.loads_per_save = 1e6  # as for a large state
        calls.clear()
        refuse(store, 20)
        assert calls == ["load"] * loads


def test_costly_undoing_names_the_promise_once(tmp_path, caplog, monkeypatch):
    with dengine.open(tmp_path, strategy="MemFirst", machines={"bank": Bank()}) as store:
        refuse(store, 3)
        assert not caplog.records
        monkeypatch.setattr("dengine._machines.runner.SLOW_S", 0)
        refuse(store, 3)
    assert caplog.text.count("REFUSALS_CHANGE_NOTHING") == 1


async def announced(engines):
    await until("all have announced", lambda: all(e._runner.announcing.done() for e in engines))
    return [await each.machine("bank").total() for each in engines]


@pytest.mark.long
@pytest.mark.parametrize(("last", "total"), [(Bank, 100), (Promising, 10)])
def test_all_nodes_undo_or_none_does(tmp_path, last, total):
    async def main():
        async with three(tmp_path, machines=lambda: {"bank": next(kinds)()}) as engines:
            await announced(engines)
            for engine in engines:
                with pytest.raises(dengine.Refused, match="no account eve"):
                    await engine._runner.call("bank", "transfer", ["eve", 30], {}, None, next(keys))
            assert await announced(engines) == [total] * 3
            runners = [each._runner.runner for each in engines]
            await until("all have run the same", lambda: len({r.number for r in runners}) == 1)
            assert len({each.comparable(each.dump()) for each in runners}) == 1
            assert [each.saver.resets for each in runners] == [1] * 3

    kinds, keys = iter([Bank, Bank, last]), (bytes([n]) + KEY[1:] for n in range(3))
    run(main())


@pytest.mark.long
def test_caller_gets_its_message_if_another_node_has_recorded_the_refusal_first(tmp_path):
    async def main():
        async with three(tmp_path, machines=lambda: {"bank": Bank()}) as engines:
            await announced(engines)
            slow = engines[0]._runner
            with delayed(engines[0]), pytest.MonkeyPatch.context() as patch:
                patch.setattr(slow.runner, "run_commands", lambda *_: None)
                call = asyncio.ensure_future(engines[0].machine("bank").transfer("eve", 30))
                await until("the others have recorded it", lambda: slow.runner.verdicts.failed)
            with pytest.raises(NoAccount, match="no account eve"):
                await call
            assert await announced(engines) == [100] * 3

    run(main())
