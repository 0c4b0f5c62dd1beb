"""Commands round in one way, whichever thread runs or replays them."""

import asyncio
import decimal
from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine._machines.runner import Runner
from tests.support.engines import run


class Roundings(dengine.Machine):
    def __init__(self):
        self.seen = []

    @dengine.command
    def note(self, fails: bool = False) -> list[str]:
        self.seen.append(decimal.getcontext().rounding)
        if fails:
            raise KeyError
        return self.seen

    @dengine.command
    def round_down(self) -> None:
        decimal.setcontext(decimal.Context(rounding=decimal.ROUND_DOWN))

    @dengine.query
    def current(self) -> str:
        return decimal.getcontext().rounding

    def save(self):
        return " ".join([*self.seen, decimal.getcontext().rounding]).encode()

    def load(self, data):
        self.seen = [*data.decode().split(), decimal.getcontext().rounding]


def open_store(path):
    with decimal.localcontext(rounding=decimal.ROUND_UP):
        return dengine.open(path, machines={"m": Roundings()})


def test_commands_rollbacks_saves_and_loads_use_the_context_of_the_opener(tmp_path):
    with open_store(tmp_path) as db, ThreadPoolExecutor(1) as thread:
        machine, callers = db.machine("m"), decimal.getcontext()
        thread.submit(machine.note).result()
        with pytest.raises(dengine.errors.RequestError):
            machine.note(True)
        db.snapshot()
        assert set(machine.note()) == {decimal.ROUND_UP}
        assert machine.current() == callers.rounding != decimal.ROUND_UP
        assert decimal.getcontext() is callers
    with open_store(tmp_path) as db:
        assert set(db.machine("m").note()) == {decimal.ROUND_UP}


def test_change_by_a_command_outlasts_its_batch_and_is_reported_once(tmp_path, caplog):
    with open_store(tmp_path) as db:
        db.machine("m").round_down()
        assert db.machine("m").note()[-1] == decimal.ROUND_DOWN != decimal.getcontext().rounding
    assert caplog.text.count("changed the decimal context") == 1


def test_later_change_of_the_openers_context_has_no_effect(tmp_path):
    with decimal.localcontext() as mine, dengine.open(tmp_path, machines={"m": Roundings()}) as db:
        mine.rounding = decimal.ROUND_UP
        assert db.machine("m").note()[-1] == decimal.ROUND_HALF_EVEN


def test_context_is_copied_before_the_first_command_runs():
    with decimal.localcontext() as mine:
        runner = Runner({"m": Roundings()})
        mine.rounding = decimal.ROUND_UP
        assert runner.copy_decimal_context().rounding == decimal.ROUND_HALF_EVEN


@pytest.mark.parametrize(
    ("loop", "expected"), [("own", decimal.ROUND_HALF_EVEN), ("current", decimal.ROUND_UP)]
)
def test_engine(tmp_path, loop, expected):
    async def main():
        decimal.setcontext(decimal.Context(rounding=decimal.ROUND_UP))
        async with dengine.Engine.open(
            tmp_path / "d", loop=loop, machines={"m": Roundings()}
        ) as db:
            decimal.setcontext(decimal.Context(rounding=decimal.ROUND_DOWN))
            *_, seen = await asyncio.gather(*(db.machine("m").note() for _ in range(3)))
        assert seen[-3:] == [expected] * 3

    run(main())


class Account(dengine.Machine):
    def __init__(self):
        self.total = decimal.Decimal(0)

    @dengine.command
    def deposit(self, amount: decimal.Decimal) -> decimal.Decimal:
        self.total += amount
        return self.total

    @dengine.command
    def set_precision(self, digits: int, replace: bool) -> None:
        if replace:
            decimal.setcontext(decimal.Context(prec=digits))
        decimal.getcontext().prec = digits

    @dengine.command
    def fail(self) -> None:
        decimal.getcontext().prec = 1
        raise KeyError

    @dengine.query
    def balance(self) -> decimal.Decimal:
        return self.total


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("saved_after", ["nothing", "deposit", "set_precision"])
def test_undo_replays_each_command_with_the_precision_that_it_had(tmp_path, saved_after, replace):
    with dengine.open(tmp_path, machines={"m": Account()}) as db:
        account = db.machine("m", Account)
        steps = {
            "deposit": lambda: account.deposit(decimal.Decimal("12345.67")),
            "set_precision": lambda: account.set_precision(4, replace),
        }
        for name, step in steps.items():
            step()
            if name == saved_after:
                db.snapshot()
        for _ in range(2):
            with pytest.raises(dengine.errors.RequestError):
                account.fail()
            assert str(account.balance()) == "12345.67"
        assert str(account.deposit(decimal.Decimal(0))) == "1.235E+4"
    assert decimal.getcontext().prec == 28


def test_restart_after_an_interrupt_replays_with_the_first_precision(tmp_path):
    with dengine.open(tmp_path, machines={"m": Account()}) as db:
        account = db.machine("m", Account)
        account.deposit(decimal.Decimal("12345.67"))
        account.set_precision(4, False)
        db._runner.runner.invalidate()
        assert str(account.balance()) == "12345.67"
