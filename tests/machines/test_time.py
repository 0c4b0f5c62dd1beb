"""`self.now` is the command's time in a command, and the current time in a query."""

import time
from datetime import UTC, datetime, timedelta

import pytest

import dengine
from tests.contract.blocking import Blocking, loop_in_thread

HOUR = timedelta(hours=1)


class Clock(dengine.Machine):
    proxy = None

    def __init__(self):
        self.seen = []

    @dengine.command
    def note(self) -> datetime:
        self.seen += [self.now, self.current()]
        if Clock.proxy is not None:
            self.seen.append(Clock.proxy.current())
        return self.now

    @dengine.command
    def fail(self) -> None:
        raise KeyError

    @dengine.query
    def current(self) -> datetime:
        return self.now


@pytest.fixture(params=["Store", "Engine"])
def clock(request, tmp_path):
    machines = {"clock": Clock()}
    with (
        loop_in_thread() as loop,
        dengine.open(tmp_path, machines=machines)
        if request.param == "Store"
        else Blocking(dengine.Engine.open(tmp_path, machines=machines), loop) as db,
    ):
        yield db.machine("clock")


def shift_clock(monkeypatch, by):
    """Shift the clock of queries. Commands get their time in compiled code."""
    real = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real() + int(by.total_seconds()) * 10**9)


def test_query_sees_the_time_pass_without_commands(clock, monkeypatch):
    assert datetime.now(UTC) - clock.current() < HOUR
    noted = clock.note()
    shift_clock(monkeypatch, HOUR)
    assert clock.current() >= noted + HOUR


def test_query_is_never_earlier_than_the_last_command(clock, monkeypatch):
    noted = clock.note()
    shift_clock(monkeypatch, -HOUR)
    assert noted <= clock.current() < noted + HOUR


def test_query_within_a_command_has_its_time_also_when_replayed(tmp_path, monkeypatch):
    shift_clock(monkeypatch, HOUR)
    with dengine.open(tmp_path, machines={"clock": (machine := Clock())}) as db:
        monkeypatch.setattr(Clock, "proxy", db.machine("clock"))
        noted = Clock.proxy.note()
        assert machine.seen == [noted] * 3
        with pytest.raises(dengine.errors.RequestError):
            Clock.proxy.fail()
        assert machine.seen == [noted] * 3
        assert machine.now >= noted + HOUR
