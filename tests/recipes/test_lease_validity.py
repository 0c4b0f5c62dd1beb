"""How long a holder considers its lease valid, tested with a fake clock.

Each mutant removes one rule from a copy of the module, and the checks must detect it.
"""

# ruff: noqa: PT012 - only leaving the `with` block may raise
from __future__ import annotations

from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from dengine._recipes import leases
from dengine.errors import LeaseLostError

SOURCE = Path(leases.__file__).read_text()
MUTANTS = {
    "counts from the response": (
        "self._begin(self._backend._grant(self.ttl, self._timeout), sent)",
        "self._begin(self._backend._grant(self.ttl, self._timeout), now())",
    ),
    "has no safety margin": ("SAFE_FRACTION = 0.8", "SAFE_FRACTION = 1.0"),
    "ignores time in suspend": ("time.CLOCK_BOOTTIME", "time.CLOCK_MONOTONIC"),
    "can be revived": (
        'self._lose(f"it was not renewed for {SAFE_FRACTION * self.ttl:g} s")',
        "return 0.0",
    ),
    "is not checked on use": ("        if self.lost:\n", "        if self._why:\n"),
    "exits silently": ("        if lost and kind is None:\n", "        if False:\n"),
}


class Clock:
    """A stand-in for the `time` module. `awake` excludes the time spent in suspend."""

    CLOCK_BOOTTIME, CLOCK_MONOTONIC = 7, 1

    def __init__(self) -> None:
        self.now = self.awake = 1000.0

    def advance(self, seconds: float, *, asleep: bool = False) -> None:
        self.now += seconds
        self.awake += 0 if asleep else seconds

    def clock_gettime(self, which: int) -> float:
        return self.now if which == self.CLOCK_BOOTTIME else self.awake


def module_of(source: str) -> tuple[ModuleType, Clock]:
    module, clock = ModuleType("dengine.leases"), Clock()
    exec(compile(source, "leases", "exec"), vars(module))
    vars(module)["time"] = clock
    return module, clock


def lease_of(module: ModuleType, clock: Clock, latency_s: float = 0.0) -> Any:
    """Return a lease with a TTL of 10 s whose grant takes `latency_s`."""

    def grant(ttl: float, timeout: float | None) -> int:
        clock.advance(latency_s)
        return 7

    renewer = SimpleNamespace(hold=lambda *_: None, drop=lambda *_: None)
    return module.Lease(
        SimpleNamespace(_grant=grant, _renewer=renewer, _revoke=lambda *_: True), 10, None
    )


def check(module: ModuleType, clock: Clock) -> None:
    """Check every rule."""
    lease = lease_of(module, clock, latency_s=3)
    with pytest.raises(LeaseLostError), lease:
        clock.advance(4.9)  # 7.9 s after the request was sent
        assert (lease.id, lease.lost) == (7, False)
        clock.advance(0.2)
        with pytest.raises(LeaseLostError):  # every use checks the deadline
            print(lease.id)

    lease = lease_of(module, clock)
    with pytest.raises(LeaseLostError), lease:
        clock.advance(3)
        sent = module.now()
        clock.advance(2)
        lease._confirm(sent)
        clock.advance(5.9)
        lease.check()
        clock.advance(0.2)
        assert lease.lost
        lease._confirm(module.now())  # too late
        assert lease.lost

    lease = lease_of(module, clock)
    with pytest.raises(LeaseLostError), lease:
        clock.advance(9, asleep=True)  # leaving the block checks it too


def test_lease_is_valid_for_a_fraction_of_its_ttl() -> None:
    check(*module_of(SOURCE))


@pytest.mark.parametrize("mutant", MUTANTS)
def test_lease_mutant_is_detected(mutant: str) -> None:
    old, new = MUTANTS[mutant]
    assert SOURCE.count(old) == 1
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check(*module_of(SOURCE.replace(old, new)))


def test_leases_are_renewed_together() -> None:
    """A failed renewal is retried after a short delay."""
    module, clock = module_of(SOURCE)
    renewals = module.Renewals()
    held = {}
    for id in range(1, 4):
        held[id] = module.BaseLease(10)
        held[id]._begin(id, module.now())
        renewals.add(id, held[id])
        clock.advance(1)
    assert renewals.wait() == pytest.approx(10 / 3 - 3)
    clock.advance(0.4)
    assert renewals.wait() == 0
    assert [*renewals.due()] == [1, 2], "the third is not due yet"
    renewals.failed()
    assert renewals.wait() == pytest.approx(module.RETRY_DELAY_S)
    clock.advance(1)
    sent, due_leases = module.now(), renewals.due()
    clock.advance(1)
    renewals.confirm(due_leases, [2], sent)
    assert held[2].lost
    assert held[1].remaining == held[3].remaining == pytest.approx(7)
    clock.advance(9)
    assert renewals.due() == {}
    renewals.failed()
    assert renewals.wait() is None
