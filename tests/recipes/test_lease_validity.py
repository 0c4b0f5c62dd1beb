"""For how long a lease counts as held, by a clock that tests set. Each rule is removed once, in a
copy of the module: the checks must notice.
"""
# ruff: noqa: PT012 - the end of a `with` raises, and what comes before must not
from __future__ import annotations

from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from dengine._recipes import leases
from dengine.errors import LeaseLostError

SOURCE = Path(leases.__file__).read_text()
BUGS = {
    "counts from the answer": (
        "self._begin(self._backend._grant(self.ttl, self._timeout), sent)",
        "self._begin(self._backend._grant(self.ttl, self._timeout), now())"),
    "counts all of its time": ("SAFE_FRACTION = 0.8", "SAFE_FRACTION = 1.0"),
    "stands still while the machine sleeps": ("time.CLOCK_BOOTTIME", "time.CLOCK_MONOTONIC"),
    "comes back": (
        'self._lose(f"it was not renewed for {SAFE_FRACTION * self.ttl:g} s")', "return 0.0"),
    "is not looked at when it is used": ("        if self.lost:\n", "        if self._why:\n"),
    "ends without a word": ("        if lost and kind is None:\n", "        if False:\n"),
}


class Clock:
    """Time as the module sees it. `awake`: without that in which the machine slept."""

    CLOCK_BOOTTIME, CLOCK_MONOTONIC = 7, 1

    def __init__(self) -> None:
        self.now = self.awake = 1000.0

    def goes(self, seconds: float, *, asleep: bool = False) -> None:
        self.now += seconds
        self.awake += 0 if asleep else seconds

    def clock_gettime(self, which: int) -> float:
        return self.now if which == self.CLOCK_BOOTTIME else self.awake


def module_of(source: str) -> tuple[ModuleType, Clock]:
    module, clock = ModuleType("dengine.leases"), Clock()
    exec(compile(source, "leases", "exec"), vars(module))
    vars(module)["time"] = clock
    return module, clock


def lease_of(module: ModuleType, clock: Clock, answer_s: float = 0.0) -> Any:
    """One of 10 s, from a node that answers after so long."""
    def grant(ttl: float, timeout: float | None) -> int:
        clock.goes(answer_s)
        return 7

    nobody = SimpleNamespace(hold=lambda *_: None, drop=lambda *_: None)
    return module.Lease(SimpleNamespace(
        _grant=grant, _renewer=nobody, _revoke=lambda *_: True), 10, None)


def check(module: ModuleType, clock: Clock) -> None:
    """All rules."""
    lease = lease_of(module, clock, answer_s=3)
    with pytest.raises(LeaseLostError), lease:
        clock.goes(4.9)                         # 7.9 s after it was asked for
        assert (lease.id, lease.lost) == (7, False)
        clock.goes(0.2)
        with pytest.raises(LeaseLostError):     # a use is a look
            print(lease.id)

    lease = lease_of(module, clock)
    with pytest.raises(LeaseLostError), lease:
        clock.goes(3)
        sent = module.now()
        clock.goes(2)
        lease._confirm(sent)
        clock.goes(5.9)
        lease.check()
        clock.goes(0.2)
        assert lease.lost
        lease._confirm(module.now())             # too late
        assert lease.lost

    lease = lease_of(module, clock)
    with pytest.raises(LeaseLostError), lease:
        clock.goes(9, asleep=True)              # the end is a use, too


def test_a_lease_is_held_for_a_part_of_its_time() -> None:
    check(*module_of(SOURCE))


@pytest.mark.parametrize("bug", BUGS)
def test_a_lease_with_this_bug_is_noticed(bug: str) -> None:
    old, new = BUGS[bug]
    assert SOURCE.count(old) == 1
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check(*module_of(SOURCE.replace(old, new)))


def test_leases_are_renewed_together() -> None:
    """And again soon where that failed."""
    module, clock = module_of(SOURCE)
    renewals = module.Renewals()
    held = {}
    for id in range(1, 4):
        held[id] = module.BaseLease(10)
        held[id]._begin(id, module.now())
        renewals.add(id, held[id])
        clock.goes(1)
    assert renewals.wait() == pytest.approx(10 / 3 - 3)
    clock.goes(0.4)
    assert renewals.wait() == 0
    assert [*renewals.due()] == [1, 2], "the third is new"
    renewals.failed()
    assert renewals.wait() == pytest.approx(module.RETRY_DELAY_S)
    clock.goes(1)
    sent, asked = module.now(), renewals.due()
    clock.goes(1)
    renewals.confirm(asked, [2], sent)
    assert held[2].lost
    assert held[1].remaining == held[3].remaining == pytest.approx(7)
    clock.goes(9)
    assert renewals.due() == {}
    renewals.failed()
    assert renewals.wait() is None
