"""State machines in a Store: results, durability and invalid calls."""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Store, errors
from tests.cli.invoke import dengine as cli
from tests.machines.ledger import Ledger
from tests.support.cluster import ROOT
from tests.support.processes import in_fork


def opened(directory: Path, machine: Any = None, **settings: Any) -> Store:
    return dengine.open(
        directory, strategy="MemFirst", machines={"ledger": machine or Ledger()}, **settings
    )


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with opened(tmp_path / "s") as store:
        yield store


def test_command_returns_its_result(store: Store) -> None:
    ledger = store.machine("ledger")
    assert ledger.pay_in("ann", 10) == 10
    assert ledger.transfer(source="ann", target="bob", amount=4) == 6
    assert ledger.balance("bob") == 4
    with pytest.raises(dengine.Refused, match=r"^not enough money$"):
        ledger.transfer("ann", "bob", 7)
    assert ledger.total() == (10, 1)
    assert store.revision == 0  # commands do not change the revision


def test_name_of_a_machine_may_begin_like_an_internal_command(tmp_path: Path) -> None:
    with dengine.open(tmp_path, machines={"@ledger": Ledger()}) as store:
        assert store.machine("@ledger").pay_in("ann", 10) == 10
        with pytest.raises(dengine.Refused):
            store.machine("@ledger").transfer("ann", "bob", 11)
    with dengine.open(tmp_path, machines={"@ledger": Ledger()}) as store:
        assert store.machine("@ledger").balance("ann") == 10


def test_failed_command_is_rolled_back(store: Store, caplog: pytest.LogCaptureFixture) -> None:
    ledger = store.machine("ledger")
    ledger.pay_in("ann", 10)
    with caplog.at_level(logging.ERROR), pytest.raises(errors.RequestError, match="ZeroDivision"):
        ledger.fail(0)
    assert "ledger.fail/1 failed" in caplog.text
    assert (ledger.balance("half"), ledger.total()) == (0, (10, 0))
    assert ledger.fail(1) == 1
    assert ledger.balance("half") == 1


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda m: m.pay_in("ann", "10"), "Expected `int`, got `str`"),
        (lambda m: m.pay_in("ann"), "amount is missing"),
        (lambda m: m.pay_in("ann", 1, 2), "invalid arguments for"),
        (lambda m: m.pay_in("ann", 1, amount=2), "invalid arguments for"),
        (lambda m: m.pay_in("ann", amounts=2), "amount is missing"),
        (lambda m: m.pay_in("ann", 2**70), "invalid arguments for"),
        (lambda m: m.pay_in("ann", object()), "invalid arguments for"),
        (lambda m: m.pay_out("ann", 1), "has no command 'pay_out'"),
        (lambda m: m.pay_in("a" * 2**21, 1), "the limit is"),
    ],
)
def test_invalid_call_is_refused_before_it_is_logged(store: Store, call: Any, message: str) -> None:
    with pytest.raises(errors.RequestError, match=message):
        call(store.machine("ledger"))
    assert store.machine("ledger").total() == (0, 0)


def test_invalid_or_unknown_machine_is_refused(tmp_path: Path) -> None:
    class Forgetful(dengine.Machine):
        def load(self, data: bytes) -> None:
            """There is no matching `save`."""

    for wrong, message in ((Forgetful(), "has no save"), (Ledger, "derived from dengine.Machine")):
        with pytest.raises(errors.ConfigError, match=message):
            opened(tmp_path / "wrong", wrong)
    with (
        opened(tmp_path / "s") as store,
        pytest.raises(errors.RequestError, match="available: ledger"),
    ):
        store.machine("book")


def test_state_survives_a_restart(tmp_path: Path) -> None:
    """From the log alone, and from a snapshot followed by more commands."""
    for name, snapshots in (("log", False), ("snapshot", True)):
        with opened(tmp_path / name) as store:
            store["key"] = b"value"
            ledger = store.machine("ledger")
            for i in range(100):
                ledger.pay_in(f"a{i % 7}", 1)
                if snapshots and i == 50:
                    store.snapshot()
        with opened(tmp_path / name) as store:
            assert store.machine("ledger").total() == (100, 0)
            assert store["key"] == b"value"


def test_restore_and_recover_keep_the_state(tmp_path: Path) -> None:
    with opened(tmp_path / "s") as store:
        store.machine("ledger").pay_in("ann", 10)
        file = store.snapshot()
        store.machine("ledger").pay_in("ann", 5)
    cli("restore", file, tmp_path / "r", status=0)
    cli("recover", tmp_path / "s", tmp_path / "n", "--yes", status=0)
    for copy, sum in (("r", 10), ("n", 15)):
        with opened(tmp_path / copy) as store:
            assert store.machine("ledger").balance("ann") == sum


def test_program_without_the_machine_is_refused_and_changes_nothing(tmp_path: Path) -> None:
    with opened(tmp_path / "s") as store:
        store.machine("ledger").pay_in("ann", 10)
    for _ in range(2):
        with pytest.raises(errors.FormatError, match="this program defines none"):
            dengine.open(tmp_path / "s")
        with pytest.raises(errors.FormatError, match=r"\['ledger'\], which this program lacks"):
            dengine.open(tmp_path / "s", machines={"book": Ledger()})
    with opened(tmp_path / "s") as store:
        assert store.machine("ledger").balance("ann") == 10


@pytest.mark.long
def test_concurrent_commands_from_many_threads(store: Store) -> None:
    ledger = store.machine("ledger")
    ledger.pay_in("ann", 4000)

    def move() -> None:
        for _ in range(500):
            ledger.transfer("ann", "bob", 1)

    threads = [threading.Thread(target=move) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (ledger.balance("ann"), ledger.balance("bob"), ledger.total()) == (0, 4000, (4000, 4000))


def test_commands_get_a_clock_and_random_numbers(store: Store) -> None:
    ledger = store.machine("ledger")
    (one, then), (two, later) = ledger.draw(), ledger.draw()
    assert one != two
    assert then <= later
    alone = Ledger()  # as in an application's unit test
    assert 0 <= alone.draw()[0] < 1
    assert alone.pay_in("ann", 1) == 1


@pytest.mark.long
def test_forked_processes_draw_different_numbers(tmp_path):
    def draw():
        with opened(tmp_path) as store:
            number = store.machine("ledger").draw()[0]
            store.put(str(number), b"", if_revision=0)

    draw()
    in_fork(draw)
    in_fork(draw)
    with opened(tmp_path) as store:
        assert len(store) == 3


@pytest.mark.long
def test_dev_mode_detects_a_state_change_before_a_refusal(tmp_path: Path) -> None:
    program = """
import dengine, sys
from tests.machines.ledger import Ledger

class Late(Ledger):
    REFUSALS_CHANGE_NOTHING = True

    @dengine.command
    def late(self) -> None:
        self.moves += 1
        raise dengine.Refused("too late")

with dengine.open(sys.argv[1], machines={"ledger": Late()}) as s:
    try:
        s.machine("ledger").late()
    except dengine.Refused as refused:
        print(refused)
"""
    done = subprocess.run(
        [sys.executable, "-X", "dev", "-W", "ignore", "-c", program, str(tmp_path / "s")],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )
    assert done.stdout == "too late\n"
    assert "changed the state before" in done.stderr
