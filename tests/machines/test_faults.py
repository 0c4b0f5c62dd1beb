"""What programs do wrong, and what goes wrong around them: nothing is lost, and nobody waits for
good."""
from __future__ import annotations

import asyncio
import logging
import signal
from pathlib import Path
from typing import Any

import msgspec
import pytest

import dengine
from dengine import Engine, errors
from dengine._machines.results import outcome_unknown
from dengine._machines.runner import Runner
from dengine._server.http.handler import error_response
from tests.machines.ledger import Ledger
from tests.support.cluster import eventually
from tests.support.engines import run

WAIT_S = 10.0
CYCLE: list[Any] = []
CYCLE.append(CYCLE)
ODD = {"long": [2**70], "half": ["\ud800"], "deep": CYCLE, "object": object()}


class Poor(dengine.Refused):
    """A reason of the program's own."""


class Notes(dengine.Machine):
    """Notes what its commands drew, and can be told to be difficult."""

    other: Any = None               # another machine, as its callers have it
    unsaved = interrupted = False

    def __init__(self) -> None:
        self.lines: list[float] = []

    @dengine.command
    def draw(self, padding: str = "") -> float:
        self.lines.append(self.random.random())
        return self.lines[-1]

    @dengine.command
    def stop(self) -> int:
        """The first time somebody presses Ctrl+C."""
        self.lines.append(0)
        if Notes.interrupted:
            Notes.interrupted = False
            signal.raise_signal(signal.SIGINT)
        return len(self.lines)

    @dengine.command
    def fail(self) -> None:
        self.lines.append(-1)
        raise ValueError("always")

    @dengine.command
    def break_down(self) -> None:
        raise MemoryError

    @dengine.command
    def give(self, what: str) -> Any:
        return ODD[what]

    @dengine.command
    def refuse(self) -> None:
        raise Poor("no money")

    @dengine.command
    def ask(self, name: str) -> Any:
        return getattr(self.other, name)()

    @dengine.query
    def count(self) -> int:
        return len(self.lines)

    @dengine.query
    def all(self) -> list[float]:
        return self.lines

    def save(self) -> bytes:
        if self.unsaved:
            raise OSError("it is not to be saved")
        return msgspec.msgpack.encode(self.lines)

    def load(self, data: bytes) -> None:
        self.lines = msgspec.msgpack.decode(data)


def opened(directory: Path, **machines: dengine.Machine) -> dengine.Store:
    return dengine.open(directory, strategy="MemFirst", machines=machines)


def test_random_numbers_are_the_same_when_a_command_is_repeated(tmp_path: Path) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        notes = store.machine("notes")
        drawn = [notes.draw()]
        with pytest.raises(errors.RequestError, match="ValueError: always: nothing was changed"):
            notes.fail()
        assert notes.all() == drawn
        drawn.append(notes.draw())
    with opened(tmp_path / "s", notes=Notes()) as store:
        assert store.machine("notes").all() == drawn


@pytest.mark.parametrize("what", ["long", "half", "deep", "object"])
def test_a_result_that_is_no_data_is_told_to_its_caller_only(tmp_path: Path, what: str) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        with pytest.raises(errors.RequestError, match="returned is no plain data"):
            store.machine("notes").give(what)
        assert store.machine("notes").count() == 0


def test_a_reason_of_the_programs_own_is_a_refusal(tmp_path: Path,
                                                   caplog: pytest.LogCaptureFixture) -> None:
    with (opened(tmp_path / "s", notes=Notes()) as store,
          pytest.raises(dengine.Refused, match=r"^no money$")):
        store.machine("notes").refuse()
    assert not caplog.records


def test_a_command_may_look_at_another_machine_and_give_it_no_command(tmp_path: Path) -> None:
    notes = Notes()
    with opened(tmp_path / "s", notes=notes, other=Notes()) as store:
        notes.other = store.machine("other")
        notes.other.draw()
        assert store.machine("notes").ask("count") == 1
        with pytest.raises(errors.RequestError, match="cannot submit another command"):
            store.machine("notes").ask("draw")
        assert notes.other.count() == 1


def test_an_object_begins_anew_with_each_store(tmp_path: Path) -> None:
    ledger = Ledger()
    for i in range(1, 4):
        with opened(tmp_path / "s", ledger=ledger) as store:
            assert store.machine("ledger").pay_in("ann", 1) == i
            with pytest.raises(errors.ConfigError, match="in use by another engine or store"):
                opened(tmp_path / "other", ledger=ledger)
    with pytest.raises(errors.ConfigError, match="registered under two names"):
        opened(tmp_path / "other", one=ledger, two=ledger)


def test_a_machine_that_a_saved_state_lacks(tmp_path: Path) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        store.machine("notes").draw()
        store._runner.runner.save()
        store.snapshot()
    with opened(tmp_path / "s", notes=Notes(), ledger=Ledger()) as store:
        assert [store.machine("ledger").pay_in("ann", 1) for _ in range(3)] == [1, 2, 3]
        with pytest.raises(errors.RequestError, match="always"):
            store.machine("notes").fail()
        assert store.machine("ledger").balance("ann") == 3


def test_more_orders_in_the_log_than_may_wait(tmp_path: Path) -> None:
    padding = "x" * 1_000_000
    with opened(tmp_path / "s", notes=Notes()) as store:
        for _ in range(70):
            last = store.machine("notes").draw(padding)
    with opened(tmp_path / "s", notes=Notes()) as store:
        assert (store.machine("notes").count(), store.machine("notes").all()[-1]) == (70, last)


def test_a_state_that_comes_while_a_command_fails(tmp_path: Path) -> None:
    """Of a child: it takes its place between two orders, not in the middle of one."""
    with opened(tmp_path / "s", notes=Notes()) as store:
        notes, runner = store.machine("notes"), store._runner.runner
        runner.quick, runner.saved_bytes = False, 1
        for _ in range(5):
            notes.draw()
        eventually("a child has saved the state", lambda: runner.finished_saves, WAIT_S)
        for _ in range(2):
            with pytest.raises(errors.RequestError, match="always"):
                notes.fail()
        assert notes.count() == 5


@pytest.mark.parametrize("quick", [True, False])
def test_a_state_that_cannot_be_saved(tmp_path: Path, quick: bool,
                                      caplog: pytest.LogCaptureFixture) -> None:
    """By a child or here: it is said once in a while, and the machine goes on."""
    notes = Notes()
    with opened(tmp_path / "s", notes=notes) as store:
        runner = store._runner.runner
        runner.quick, runner.saved_bytes, notes.unsaved = quick, 1, True
        called = store.machine("notes")
        called.draw()
        eventually("it was tried", lambda: runner.finished_saves or caplog.records, WAIT_S)
        for _ in range(50):
            called.draw()
        with pytest.raises(errors.RequestError, match="always"):
            called.fail()
        assert called.count() == 51
    said = [each.message for each in caplog.records if "could not be saved" in each.message]
    assert len(said) == 2                       # of 51 commands: the first, and the one that failed
    assert all("it is not to be saved" in each for each in said)
    with opened(tmp_path / "s", notes=Notes()) as store:
        assert store.machine("notes").count() == 51


def test_ctrl_c_in_a_command(tmp_path: Path) -> None:
    """The order stands in the log: it is done once, whenever somebody calls next."""
    with opened(tmp_path / "s", notes=Notes()) as store:
        notes = store.machine("notes")
        assert notes.stop() == 1
        Notes.interrupted = True
        with pytest.raises(KeyboardInterrupt):
            notes.stop()
        assert notes.stop() == 3
        store["key"] = b"value"
        assert notes.count() == 3


def test_a_lost_result_is_no_promise_that_nothing_happened() -> None:
    answer = error_response(outcome_unknown("was done"), "bad_call")
    assert (answer.status, answer.code) == (504, "outcome_unknown")


def test_commands_behind_a_failure_get_their_results(tmp_path: Path) -> None:
    async def ask() -> None:
        async with Engine.open(tmp_path / "e", machines={"notes": Notes()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            notes = engine.machine("notes")
            calls = [notes.draw(), notes.break_down(), notes.refuse(), notes.draw()]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(each) for each in results] == [float, errors.RequestError, Poor, float]
            assert await notes.all() == [results[0], results[3]]

    run(ask())


def test_who_waits_is_told_when_the_machines_stop_the_node(tmp_path: Path) -> None:
    async def ask() -> None:
        async with Engine.open(tmp_path / "e", machines={"notes": Notes()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            notes = engine.machine("notes")
            del engine._runner.runner.handlers[b"notes.break_down/1"]
            calls = [notes.draw(), notes.break_down(), notes.draw(), notes.count()]
            async with asyncio.timeout(WAIT_S):
                first, *outcome_unknown, _ = await asyncio.gather(*calls, return_exceptions=True)
            assert isinstance(first, float)
            assert [type(each) for each in outcome_unknown] == [errors.OutcomeUnknownError] * 2
            assert not engine.is_open

    logging.disable(logging.CRITICAL)
    try:
        run(ask())
    finally:
        logging.disable(logging.NOTSET)


def test_commands_are_refused_while_too_many_cannot_be_saved(tmp_path: Path,
                                                             monkeypatch: Any) -> None:
    monkeypatch.setattr("dengine._machines.runner.UNSAVED_BYTES", 10_000)
    notes = Notes()
    with opened(tmp_path / "s", notes=notes) as store:
        store._runner.runner.saved_bytes, notes.unsaved = 1, True
        for _ in range(10):
            store.machine("notes").draw("x" * 1000)
        with pytest.raises(errors.RequestError, match=r"cannot be saved \(OSError: it is not"):
            store.machine("notes").draw()
        notes.unsaved, store._runner.runner.next_save_at = False, 0
        assert store.machine("notes").count() == 10
        store.machine("notes").draw()


def test_the_order_in_which_machines_are_named_is_no_difference() -> None:
    assert (Runner({"a": Notes(), "b": Ledger()}).dump()
            == Runner({"b": Ledger(), "a": Notes()}).dump())


def test_arguments_that_each_call_has_already() -> None:
    class Wrong(Ledger):
        @dengine.command
        def wait(self, timeout: int) -> None:
            """It would never be given."""

    with pytest.raises(errors.ConfigError, match="a parameter timeout, which is reserved"):
        Runner({"wrong": Wrong()})


def test_which_version_all_members_have() -> None:
    """Node 1 runs this program; the others have told, or not."""
    class New(Ledger):
        @dengine.command(version=3)
        def draw(self) -> int:
            return 3

        @draw.was(2)
        def draw_2(self) -> int:
            return 2

        @dengine.command
        def extra(self) -> None:
            """It is new."""

    runner = Runner({"new": New()})
    versions = runner.versions.announcement()

    def agreed() -> tuple[int, int, int]:
        found = runner.versions.agree(1, [1, 2, 3])
        return found["new.draw"], found["new.extra"], found["new.pay_in"]

    assert agreed() == (2, 1, 1)                # nobody has told: the oldest of all
    runner.versions.record(2, versions)
    assert runner.versions.agreed == {}
    runner.versions.record(3, {"new.draw": [1, 2], "new.pay_in": [1]})
    assert agreed() == (2, 0, 1)
    runner.versions.record(3, versions)
    assert agreed() == (3, 1, 1)
