"""Faulty state machines and failures around them lose no data and leave no caller hanging."""

from __future__ import annotations

import asyncio
import logging
import math
import signal
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

import dengine
from dengine import Engine, errors
from dengine._machines.command_results import outcome_unknown
from dengine._machines.runner import Runner
from dengine._server.http.handler import error_response
from tests.machines.ledger import Ledger
from tests.support.cluster import eventually
from tests.support.engines import run

WAIT_S = 10.0
CYCLE: list[Any] = []
CYCLE.append(CYCLE)
UNSERIALIZABLE = {"long": [2**70], "half": ["\ud800"], "deep": CYCLE, "object": object()}


class InsufficientFunds(dengine.Refused):
    """An application-defined refusal."""


class Notes(dengine.Machine):
    """Records the random numbers that its commands draw, and can be made to fail."""

    other: Any = None  # a proxy for another machine
    save_fails = interrupted = False

    def __init__(self) -> None:
        self.lines: list[float] = []

    @dengine.command
    def draw(self, padding: str = "") -> float:
        self.lines.append(self.random.random())
        return self.lines[-1]

    @dengine.command
    def stop(self) -> int:
        """Simulate Ctrl-C once if `interrupted` is set."""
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
        return UNSERIALIZABLE[what]

    @dengine.command
    def refuse(self) -> None:
        raise InsufficientFunds("no money")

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
        if self.save_fails:
            raise OSError("saving is disabled")
        return msgspec.msgpack.encode(self.lines)

    def load(self, data: bytes) -> None:
        self.lines = msgspec.msgpack.decode(data)


def opened(directory: Path, **machines: dengine.Machine) -> dengine.Store:
    return dengine.open(directory, strategy="MemFirst", machines=machines)


def test_replay_draws_the_same_random_numbers(tmp_path: Path) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        notes = store.machine("notes")
        drawn = [notes.draw()]
        with pytest.raises(errors.RequestError, match="ValueError: always: nothing was changed"):
            notes.fail()
        assert notes.all() == drawn
        drawn.append(notes.draw())
    with opened(tmp_path / "s", notes=Notes()) as store:
        assert store.machine("notes").all() == drawn


def test_only_the_stored_error_has_the_arguments(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        with pytest.raises(errors.RequestError, match=r"^the command notes\.give/1 failed with"):
            store.machine("notes").give("unknown")
        assert "notes.give/1 failed and was rolled back" in caplog.text
        # Nodes compare the stored message with that of earlier releases.
        monkeypatch.setattr("dengine._machines.runner.without_arguments", str)
        with pytest.raises(errors.RequestError, match=r"give/1 \['unknown'\] failed with"):
            store.machine("notes").give("unknown")


@pytest.mark.parametrize("what", ["long", "half", "deep", "object"])
def test_unserializable_result_fails_only_its_caller(tmp_path: Path, what: str) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        with pytest.raises(errors.ResultError, match="returned is no plain data"):
            store.machine("notes").give(what)
        assert store.machine("notes").count() == 0


def test_subclass_of_refused_is_a_refusal(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with (
        opened(tmp_path / "s", notes=Notes()) as store,
        pytest.raises(dengine.Refused, match=r"^no money$"),
    ):
        store.machine("notes").refuse()
    assert not caplog.records


def test_command_may_query_another_machine_but_not_submit_commands(tmp_path: Path) -> None:
    notes = Notes()
    with opened(tmp_path / "s", notes=notes, other=Notes()) as store:
        notes.other = store.machine("other")
        notes.other.draw()
        assert store.machine("notes").ask("count") == 1
        with pytest.raises(errors.RequestError, match="cannot submit another command"):
            store.machine("notes").ask("draw")
        assert notes.other.count() == 1


def test_machine_object_is_reset_for_each_store_and_never_shared(tmp_path: Path) -> None:
    ledger = Ledger()
    for i in range(1, 4):
        with opened(tmp_path / "s", ledger=ledger) as store:
            assert store.machine("ledger").pay_in("ann", 1) == i
            with pytest.raises(errors.ConfigError, match="in use by another engine or store"):
                opened(tmp_path / "other", ledger=ledger)
    with pytest.raises(errors.ConfigError, match="registered under two names"):
        opened(tmp_path / "other", one=ledger, two=ledger)


def test_machine_missing_from_the_saved_state_can_be_added(tmp_path: Path) -> None:
    with opened(tmp_path / "s", notes=Notes()) as store:
        store.machine("notes").draw()
        store._runner.runner.save()
        store.snapshot()
    with opened(tmp_path / "s", notes=Notes(), ledger=Ledger()) as store:
        assert [store.machine("ledger").pay_in("ann", 1) for _ in range(3)] == [1, 2, 3]
        with pytest.raises(errors.RequestError, match="always"):
            store.machine("notes").fail()
        assert store.machine("ledger").balance("ann") == 3


@pytest.mark.long
def test_replay_of_more_commands_than_the_queue_holds(tmp_path: Path) -> None:
    padding = "x" * 1_000_000
    with opened(tmp_path / "s", notes=Notes()) as store:
        for _ in range(70):
            last = store.machine("notes").draw(padding)
    with opened(tmp_path / "s", notes=Notes()) as store:
        assert (store.machine("notes").count(), store.machine("notes").all()[-1]) == (70, last)


def test_forked_save_finishes_while_a_command_fails(tmp_path: Path) -> None:
    """The child's state is adopted between two commands, never in the middle of one."""
    with opened(tmp_path / "s", notes=Notes()) as store:
        notes, runner = store.machine("notes"), store._runner.runner
        runner.saver.quick, runner.saver.saved_bytes = False, 1
        for _ in range(5):
            notes.draw()
        eventually("a child has saved the state", lambda: runner.saver.finished, WAIT_S)
        for _ in range(2):
            with pytest.raises(errors.RequestError, match="always"):
                notes.fail()
        assert notes.count() == 5


@pytest.mark.parametrize("quick", [True, False])
def test_failing_save_is_logged_rarely_and_commands_continue(
    tmp_path: Path, quick: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Saving fails in this process or in a forked child."""
    notes = Notes()
    with opened(tmp_path / "s", notes=notes) as store:
        runner = store._runner.runner
        called = store.machine("notes")
        store._runner.announce(store)
        runner.saver.quick, runner.saver.saved_bytes, notes.save_fails = quick, 1, True
        runner.saver.loads_per_save = 0
        called.draw()
        eventually("a save was attempted", lambda: runner.saver.finished or caplog.records, WAIT_S)
        for _ in range(50):
            called.draw()
        with pytest.raises(errors.RequestError, match="always"):
            called.fail()
        assert called.count() == 51
    lines = [each.message for each in caplog.records if "could not be saved" in each.message]
    assert len(lines) == 3  # after the first command and the failed one, and when it closes
    assert all("saving is disabled" in each for each in lines)
    with opened(tmp_path / "s", notes=Notes()) as store:
        assert store.machine("notes").count() == 51


def test_ctrl_c_in_a_command(tmp_path: Path) -> None:
    """The command is already in the log, so the next call applies it exactly once."""
    with opened(tmp_path / "s", notes=Notes()) as store:
        notes = store.machine("notes")
        assert notes.stop() == 1
        Notes.interrupted = True
        with pytest.raises(KeyboardInterrupt):
            notes.stop()
        assert notes.stop() == 3
        store["key"] = b"value"
        assert notes.count() == 3


def test_lost_result_is_reported_as_an_unknown_outcome() -> None:
    response = error_response(outcome_unknown("was done"), "bad_call")
    assert (response.status, response.code) == (504, "outcome_unknown")


def test_commands_after_a_failed_one_get_their_results(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", machines={"notes": Notes()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            notes = engine.machine("notes")
            calls = [notes.draw(), notes.break_down(), notes.refuse(), notes.draw()]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(each) for each in results] == [
                float,
                errors.RequestError,
                InsufficientFunds,
                float,
            ]
            assert await notes.all() == [results[0], results[3]]

    run(main())


def test_waiting_callers_fail_when_the_runner_stops_the_node(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", machines={"notes": Notes()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            notes = engine.machine("notes")
            del engine._runner.runner.handlers[b"notes.break_down/1"]
            calls = [notes.draw(), notes.break_down(), notes.draw(), notes.count()]
            async with asyncio.timeout(WAIT_S):
                first, *unknown, _ = await asyncio.gather(*calls, return_exceptions=True)
            assert isinstance(first, float)
            assert [type(each) for each in unknown] == [errors.OutcomeUnknownError] * 2
            assert not engine.is_open

    logging.disable(logging.CRITICAL)
    try:
        run(main())
    finally:
        logging.disable(logging.NOTSET)


def test_commands_are_refused_while_too_many_cannot_be_saved(
    tmp_path: Path, monkeypatch: Any
) -> None:
    monkeypatch.setattr("dengine._machines.runner.UNSAVED_BYTES", 10_000)
    # Always save in this process. If the failed attempt were slow, the retry would fork, and the
    # last command would race with the child.
    monkeypatch.setattr("dengine._machines.saving.QUICK_S", math.inf)
    notes = Notes()
    with opened(tmp_path / "s", notes=notes) as store:
        store._runner.is_announced = True  # so that the log has only these commands
        store._runner.runner.saver.saved_bytes, notes.save_fails = 1, True
        for _ in range(10):
            store.machine("notes").draw("x" * 1000)
        with pytest.raises(errors.RequestError, match=r"cannot be saved \(OSError: saving is"):
            store.machine("notes").draw()
        notes.save_fails, store._runner.runner.saver.retry_at = False, 0
        assert store.machine("notes").count() == 10
        store.machine("notes").draw()


def test_order_of_machines_does_not_affect_the_saved_state() -> None:
    assert (
        Runner({"a": Notes(), "b": Ledger()}).dump() == Runner({"b": Ledger(), "a": Notes()}).dump()
    )


def test_reserved_parameter_names_are_refused() -> None:
    class Wrong(Ledger):
        @dengine.command
        def wait(self, timeout: int) -> None:
            """Callers could never pass this argument."""

    with pytest.raises(errors.ConfigError, match="a parameter timeout, which is reserved"):
        Runner({"wrong": Wrong()})


def test_members_agree_on_the_newest_common_command_version() -> None:
    """Node 1 runs this program, and the others announce their versions one by one."""

    class New(Ledger):
        @dengine.command(version=3)
        def draw(self) -> int:
            return 3

        @draw.was(2)
        def draw_2(self) -> int:
            return 2

        @dengine.command
        def extra(self) -> None:
            """Exists only in the new program."""

    runner = Runner({"new": New()})
    versions = runner.versions.announcement()

    def agreed(*used: bytes) -> tuple[int, int, int]:
        found = runner.versions.agree(1, [1, 2, 3], used)
        return found["new.draw"], found["new.extra"], found["new.pay_in"]

    assert agreed() == (0, 0, 0)  # no announcements: only what the cluster has run
    assert agreed(b"new.draw/2", b"new.pay_in/1") == (2, 0, 1)
    assert agreed(b"new.draw/2", b"new.draw/3") == (3, 0, 0)
    runner.record(2, versions)
    assert runner.versions.agreed == {}
    runner.record(3, {"new.draw": [1, 2], "new.pay_in": [1]})
    assert agreed() == (2, 0, 1)
    runner.record(3, versions)
    assert agreed() == (3, 1, 1)


def test_exit_of_a_signal_handler_is_not_taken_for_a_failed_save(tmp_path, monkeypatch):
    previous = signal.signal(signal.SIGUSR1, lambda *_: sys.exit(3))
    try:
        with dengine.open(tmp_path, machines={"ledger": Ledger()}) as store:
            store.machine("ledger").pay_in("ann", 1)
            with monkeypatch.context() as patch:
                patch.setattr(Runner, "dump", lambda _: signal.raise_signal(signal.SIGUSR1))
                with pytest.raises(SystemExit):
                    store.snapshot()
    finally:
        signal.signal(signal.SIGUSR1, previous)
